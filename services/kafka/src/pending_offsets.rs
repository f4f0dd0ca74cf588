//! The partitions for which a consumer group has offsets in an open transaction. A consumer that took over such a partition
//! must wait for the outcome, or it would process the transaction's input a second time.
//!
//! The transaction coordinator keeps one key per group and transactional id, in the shard of the group's offsets.

use client::log::group_offsets_prefix;
use client::{Client, Error};
use service_recipes::{from_json, scan_prefix, to_json};
use std::collections::{BTreeMap, BTreeSet};

/// The topics and partitions whose offsets a transaction may still change. Call it before reading the offsets: in the other
/// order, both reads would miss a commit between them.
pub(crate) async fn unstable_partitions(
    client: &Client,
    group: &str,
) -> Result<BTreeSet<(String, u32)>, Error> {
    let mut unstable = BTreeSet::new();
    for record in scan_prefix(&client.space(crate::SPACE), &prefix(group)).await? {
        for (topic, indexes) in from_json::<BTreeMap<String, Vec<u32>>>(&record.value).unwrap_or_default() {
            unstable.extend(indexes.into_iter().map(|index| (topic.clone(), index)));
        }
    }
    Ok(unstable)
}

/// The key and value that mark `partitions`, by topic, as unstable.
pub(crate) fn entry(
    group: &str,
    transactional_id: &str,
    partitions: &BTreeMap<&str, Vec<u32>>,
) -> (String, String) {
    (prefix(group) + transactional_id, to_json(partitions))
}

fn prefix(group: &str) -> String {
    format!("pending/{}", group_offsets_prefix(group))
}
