//! What the operator learns before a group is given up.

use super::source::ShardSource;
use crate::backup::last_write::{fetch_last_write_ms, format_write_time};
use crate::error::{Error, Result};
use client::Client;
use kvserver::service::ControllerMapJson;
use proto::{GroupId, NodeId};
use service_host::LostShards;
use std::collections::BTreeMap;
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a replica that is left may take to answer.
const SURVIVOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Warns of a name in `--tree-above` that may be misspelt. Only the lost shards could tell for sure.
pub(super) fn describe_unknown_tree(
    name: &str,
    saved_trees: Option<&BTreeMap<String, u64>>,
) -> Option<String> {
    let is_known = ["etcd", "etcd-events", "zookeeper"].contains(&name)
        || saved_trees.is_some_and(|saved| saved.contains_key(name));
    (!is_known).then(|| {
        format!("--tree-above names the UNKNOWN tree {name}: check its spelling, or revisions may repeat.\n")
    })
}

/// Spares the operator the question about a group that works. The cluster makes the check that counts.
pub(super) async fn check_not_served(
    client: &Client,
    group: GroupId,
    lost: &LostShards,
    is_given_up: bool,
) -> Result<()> {
    if is_given_up || lost.shards.is_empty() {
        return Ok(());
    }
    let keys = proto::keys_of_shards(lost.shard_count).into_iter().filter(|key| lost.contain(key));
    let replies =
        client.with_deadline(PROBE_TIMEOUT)?.batch(Vec::from_iter(keys.map(client::Operation::get))).await;
    match replies.iter().all(Result::is_ok) {
        true => Err(Error::Failed(format!(
            "{group} has a quorum, and is not given up: `flotilla group delete` keeps its data"
        ))),
        false => Ok(()),
    }
}

/// The groups whose voters are mostly dead.
pub(super) fn groups_without_quorum(map: &ControllerMapJson) -> Vec<GroupId> {
    let is_dead = |id: &&u64| map.nodes.iter().any(|node| node.id == **id && node.is_dead());
    let groups =
        map.groups.iter().filter(|it| 2 * it.voters.iter().filter(is_dead).count() >= it.voters.len().max(1));
    groups.map(|group| GroupId(group.id)).collect()
}

/// What will be lost, in lines.
pub(super) async fn describe(
    client: &Client,
    map: &ControllerMapJson,
    group: GroupId,
    lost: &LostShards,
    source: &ShardSource,
) -> Result<String> {
    let (shards, count) = (&lost.shards, lost.shards.iter().count());
    let mut lines = vec![format!("{group} has {count} of {} shards: {shards}", lost.shard_count)];
    lines.push("They hold that share of the keys, files and partitions.".to_owned());
    lines.extend(source.central_keys(lost).iter().map(|(_, key)| format!("They hold {}.", key.description)));
    match source.backup() {
        None => lines.push(
            "They will be EMPTY, and no backup can fill them afterwards: --from BACKUP does it now."
                .to_owned(),
        ),
        Some(backup) => {
            let time = match backup.manifest.last_write_ms(shards).map(format_write_time) {
                Some(time) => format!("{time}, their last write by the group's own clock"),
                None => format!("{} or earlier", backup.manifest.taken),
            };
            lines.push(format!("They go back to {time}, and lose all later writes. The backup has:"));
            lines.extend(
                source
                    .count_keys(lost)
                    .await?
                    .iter()
                    .map(|(space, keys)| format!("  {keys} keys in the space {space}")),
            );
            let empty: proto::ShardSet =
                backup.manifest.missing_shard_set().iter().filter(|it| shards.contains(*it)).collect();
            lines.extend(
                (!empty.is_empty()).then(|| format!("It lacks these shards, which will be EMPTY: {empty}")),
            );
        }
    }
    lines.push(
        "Their leases end, and the chunks of files and records that do not come back are deleted.".to_owned(),
    );
    let members =
        map.groups.iter().filter(|it| it.id == group.0).flat_map(|it| it.voters.iter().chain(&it.learners));
    let client = client.with_deadline(SURVIVOR_TIMEOUT)?;
    let backup_ms = source.backup().map_or(Some(0), |backup| backup.manifest.last_write_ms(shards));
    let running =
        Vec::from_iter(members.filter(|id| map.nodes.iter().any(|node| node.id == **id && !node.is_dead())));
    for node in running {
        let survivor_ms = fetch_last_write_ms(&client, (NodeId(*node), group)).await;
        let state = compare_survivor(survivor_ms, backup_ms);
        lines.push(format!("n{node} {state}: stop it, and `flotilla recover` turns that into a backup."));
    }
    Ok(lines.join("\n") + "\n")
}

/// What a running node has, by the group's time at its last write and at the backup's, as far as those are known.
fn compare_survivor(survivor_ms: Option<u64>, backup_ms: Option<u64>) -> String {
    let Some(survivor_ms) = survivor_ms else { return "may still have a replica".to_owned() };
    let time = format_write_time(survivor_ms);
    match backup_ms {
        Some(backup_ms) if survivor_ms > backup_ms => {
            format!("has a NEWER replica, with writes up to {time}")
        }
        // Without a quorum it cannot apply the end of its log.
        _ => format!("has a replica with writes up to {time}, and perhaps later ones in its log"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A tree is known if an endpoint serves it or the backup lists it.
    #[test]
    fn a_misspelt_tree_is_pointed_out() {
        let saved = BTreeMap::from([("own".to_owned(), 7)]);
        assert!(describe_unknown_tree("etdc", Some(&saved)).is_some());
        assert_eq!(describe_unknown_tree("own", Some(&saved)), None);
        assert_eq!(describe_unknown_tree("etcd", None), None);
    }

    /// A survivor is called newer only if both times show it.
    #[test]
    fn a_survivor_is_compared_with_the_backup() {
        assert!(compare_survivor(Some(8), Some(7)).contains("NEWER"));
        for (survivor_ms, backup_ms) in [(Some(7), Some(7)), (Some(8), None), (None, Some(0))] {
            assert!(!compare_survivor(survivor_ms, backup_ms).contains("NEWER"));
        }
    }
}
