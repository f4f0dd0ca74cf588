//! Scans the groups that answer, for maintenance that must not wait for one without a quorum.

use crate::footprint::group_of_key;
use client::{Client, ClusterTopology, Error, Page, Range, ShardSet};
use common::btree::CollectBTree;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proto::{GroupId, ShardId};
use std::collections::BTreeMap;
use std::future::pending;

/// Reads the first page of `range`, and returns the shards that it lacks. It takes about 3 s to find that a group is down; later
/// calls leave the group out at once, until it answers again.
pub(crate) async fn scan_available(keys: &Client, range: Range) -> Result<(Option<Page>, ShardSet), Error> {
    loop {
        let cluster = keys.cached_cluster();
        let mut answering = key_of_each_group(&cluster);
        answering.retain(|_, key| keys.check_group(key).is_ok());
        let shards = (0..cluster.shards).map(ShardId);
        let lost: ShardSet =
            shards.filter(|shard| !answering.contains_key(&cluster.group_of(*shard))).collect();
        let scan = keys.scan(range.clone());
        let mut scan = if lost.is_empty() { scan } else { scan.skip_shards(&lost) };
        let mut outages = FuturesUnordered::new();
        for key in answering.values() {
            outages.push(keys.unless_group_is_down(key, pending::<()>()));
        }
        tokio::select! {
            biased;
            page = scan.next_page() => return Ok((page?, scan.missing_shards())),
            Some(_) = outages.next() => {}
        }
    }
}

/// Leaves out the groups that have no shard.
fn key_of_each_group(cluster: &ClusterTopology) -> BTreeMap<GroupId, String> {
    let groups = cluster.shard_groups.iter().collect_set().len();
    let (mut found, mut keys) = (BTreeMap::new(), (0_u64..).map(|number| number.to_string()));
    while found.len() < groups
        && let Some(key) = keys.next()
    {
        found.entry(group_of_key(cluster, key.as_bytes())).or_insert(key);
    }
    found
}
