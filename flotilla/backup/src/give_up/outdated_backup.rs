//! Warns of the data that a backup cannot refill, because a later restore has given it new ids.
//!
//! The cluster keeps no list of its restores. So the rule is always stated, and names are added as far as the ids can be read.

use super::source::ShardSource;
use crate::automation::rules::all_automations;
use crate::cluster::connector::Context;
use crate::cluster::last_point::fetch_later_point;
use crate::datasets::kinds::TOPIC;
use crate::datasets::space_roles::SpaceRoles;
use crate::error::Result;
use client::Client;
use futures_util::future::try_join_all;
use service_host::{LostShards, chunks};
use std::time::Duration;

/// The list of topics may be in another group without a quorum.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const READS_IN_FLIGHT_MAX: usize = 256;

const NEW_IDS_NOTE: &str = "This backup cannot refill topics and files that were restored after it, because they have new ids. For those, \
    pass a later backup or restore point to --from, or afterwards `flotilla restore` the topics that this command names and the \
    files in `flotilla damage list`.\n";

/// Lines for the preview; none without a backup.
pub(super) async fn describe_outdated_data(
    client: &Client,
    context: &Context,
    source: &ShardSource,
    lost: &LostShards,
) -> Result<String> {
    let Some(backup) = source.backup() else { return Ok(String::new()) };
    let mut text = String::new();
    for space in &backup.manifest.spaces {
        if source.space_id(&space.name).is_some_and(|id| id.0 != space.id) {
            text.push_str(&describe_recreated("space", &space.name));
        }
    }
    let roles = SpaceRoles::all();
    // A topic's entry in the list of topics is its rule of retention.
    let topic_list = all_automations().into_iter().find(|it| {
        it.deletes_in == Some(it.space)
            && roles.find_owner(it.space) == Some(TOPIC)
            && source.space_id(it.space).is_some()
    });
    if topic_list.is_some() || source.space_id(chunks::SPACE).is_some() {
        text.push_str(NEW_IDS_NOTE);
    }
    if let Some(list) = topic_list.filter(|list| !lost.contain(list.prefix)) {
        let saved = source.read_tagged_keys(list.space, list.prefix, lost.shard_count).await?;
        let keys = client.space(list.space).with_deadline(READ_TIMEOUT)?;
        let topics = describe_recreated_topics(&keys, list.prefix, &saved).await;
        text.push_str(
            &topics
                .unwrap_or_else(|error| format!("The list of topics cannot be read to name them: {error}\n")),
        );
    }
    if let Some((point, location)) = fetch_later_point(context, backup.manifest.taken_ms).await? {
        text.push_str(&format!(
            "There is a LATER restore point, of {}: --from {location}\n",
            point.key.format_time()
        ));
    }
    Ok(text)
}

/// `saved` has the backup's keys under `prefix`, with their values.
async fn describe_recreated_topics(
    keys: &Client,
    prefix: &str,
    saved: &[(Vec<u8>, Vec<u8>)],
) -> Result<String, client::Error> {
    let mut text = String::new();
    for batch in saved.chunks(READS_IN_FLIGHT_MAX) {
        let found = try_join_all(batch.iter().map(|(key, _)| keys.get(key))).await?;
        for ((key, old), current) in batch.iter().zip(found) {
            if current.is_some_and(|current| parse_topic_id(&current.bytes) != parse_topic_id(old)) {
                text.push_str(&describe_recreated(TOPIC, &key[prefix.len()..].escape_ascii().to_string()));
            }
        }
    }
    Ok(text)
}

fn parse_topic_id(entry: &[u8]) -> Option<serde_json::Value> {
    serde_json::from_slice::<serde_json::Value>(entry).ok()?.get("id").cloned()
}

fn describe_recreated(kind: &str, name: &str) -> String {
    format!(
        "The {kind} {name} was restored or created again after this backup: its part in these shards will be EMPTY, unless --from names a later one.\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};

    /// A topic is named if its id has changed, but not if its settings have or it is gone.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_topic_with_a_new_id_is_named() {
        let service = service_catalog::all_services().into_iter().find(|it| it.name() == "etcd").unwrap();
        let node = EmbeddedNode::start(service, EmbeddedNodeOptions::default()).await;
        let keys = node.client.space("default");
        keys.put("t/restored", r#"{"id":2}"#).await.unwrap();
        keys.put("t/grown", r#"{"id":1,"partitions":2}"#).await.unwrap();
        let saved =
            ["t/gone", "t/grown", "t/restored"].map(|key| (key.as_bytes().to_vec(), br#"{"id":1}"#.to_vec()));
        let text = describe_recreated_topics(&keys, "t/", &saved).await.unwrap();
        assert_eq!(text, describe_recreated("topic", "restored"));
    }
}
