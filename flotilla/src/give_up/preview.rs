//! What the operator learns before a group is given up.

use super::source::ShardSource;
use client::Client;
use kvserver::service::ControllerMapJson;
use proto::GroupId;
use service_cli::Failure;
use service_host::LostShards;
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Spares the operator the question about a group that works. The cluster makes the check that counts.
pub(super) async fn check_not_served(
    client: &Client,
    group: GroupId,
    lost: &LostShards,
    is_given_up: bool,
) -> Result<(), Failure> {
    if is_given_up || lost.shards.is_empty() {
        return Ok(());
    }
    let keys = proto::keys_of_shards(lost.shard_count).into_iter().filter(|key| lost.contain(key));
    let replies =
        client.with_deadline(PROBE_TIMEOUT)?.batch(Vec::from_iter(keys.map(client::Operation::get))).await;
    match replies.iter().all(Result::is_ok) {
        true => Err(Failure::Failed(format!(
            "{group} has a quorum, and is not given up: `flotilla group delete` keeps its data"
        ))),
        false => Ok(()),
    }
}

/// The groups whose voters are mostly dead.
pub(super) fn groups_without_quorum(map: &ControllerMapJson) -> Vec<GroupId> {
    let is_dead = |id: &&u64| map.nodes.iter().any(|node| node.id == **id && node.state == "dead");
    let groups =
        map.groups.iter().filter(|it| 2 * it.voters.iter().filter(is_dead).count() >= it.voters.len().max(1));
    groups.map(|group| GroupId(group.id)).collect()
}

/// What will be lost, in lines.
pub(super) async fn describe(
    map: &ControllerMapJson,
    group: GroupId,
    lost: &LostShards,
    source: &ShardSource,
) -> Result<String, Failure> {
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
            let time = match backup.manifest.last_write(shards) {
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
    for node in members.filter(|id| map.nodes.iter().any(|node| node.id == **id && node.state != "dead")) {
        lines.push(format!(
            "n{node} may still have a replica: stop it, and `flotilla recover` turns that into a backup."
        ));
    }
    Ok(lines.join("\n") + "\n")
}
