//! `flotilla node drain --wait`: polls until a node holds no replica and no file depends on it, and reports what blocks the drain.

use crate::admin::{self, AdminConnectionArgs, AdminRequest};
use kvserver::service::{ControllerMapJson, GroupJson};
use serde::Deserialize;
use serde_json::json;
use service_cli::Failure;
use service_cli::arguments::to_millis;
use service_cli::terminal::{format_duration_ms, print_note};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The most groups whose state one message explains.
const GROUPS_SHOWN_MAX: usize = 5;

/// Each check of chunks involves every node, so it is rarer than a poll of the map.
const CHUNK_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The response to `GET /v1/services/chunks/nodes/{id}`.
#[derive(Deserialize)]
struct NodeRemovability {
    /// What is still to be copied; `None` if the node is removable.
    reason: Option<String>,
}

/// Waits until `node`, which drains since `epoch`, is a member of no group and other nodes have its chunks. Progress goes to stderr.
pub(crate) async fn wait_until_drained(
    admin: &AdminConnectionArgs,
    node: u64,
    epoch: u64,
    timeout: Duration,
) -> Result<(), Failure> {
    let (shown, until) = (Cell::new(0), Instant::now() + timeout);
    let pending = |map: &ControllerMapJson| {
        if map.shard_map.epoch < epoch {
            return Some("the node that replied has not applied the drain yet".to_owned());
        }
        let left = remaining_groups(map, node).len();
        if left == 0 || node_state(map, node) == Some("up") {
            return None;
        }
        let progress = format_progress(map, node);
        if shown.replace(left) != left {
            print_note(&progress);
        }
        Some(progress)
    };
    let timed_out = |why: String| {
        let waited = format_duration_ms(to_millis(timeout));
        format!(
            "n{node} is not drained after {waited}: {why}. The drain continues; `flotilla node undrain n{node}` cancels it"
        )
    };
    let (reader, mut shown_chunks) = (admin.without_expect_flag(), String::new());
    let epoch = loop {
        let left = until.saturating_duration_since(Instant::now());
        let map = admin::wait_for_map_or(&reader, left, &pending, timed_out).await?;
        if node_state(&map, node) == Some("up") {
            let why = format!("the drain of n{node} was cancelled by `flotilla node undrain`");
            return Err(Failure::Failed(why));
        }
        let Some(why) = pending_chunks(&reader, node).await? else { break map.shard_map.epoch };
        if Instant::now() >= until {
            return Err(Failure::Failed(timed_out(why)));
        }
        if why != shown_chunks {
            print_note(&why);
            shown_chunks = why;
        }
        sleep(CHUNK_POLL_INTERVAL).await;
    };
    let text = format!("n{node} is drained; `flotilla node remove n{node}` removes it (epoch {epoch})\n");
    admin::print_response(admin, &json!({ "epoch": epoch }).to_string(), || Ok(text))
}

/// Why files still depend on `node`, or why that is not known; `None` if they do not.
async fn pending_chunks(admin: &AdminConnectionArgs, node: u64) -> Result<Option<String>, Failure> {
    let asking = AdminRequest::new_get(format!("/v1/services/chunks/nodes/{node}"));
    match admin::get_if_served::<NodeRemovability>(admin, asking).await {
        Ok(removal) => Ok(removal.and_then(|removal| removal.reason)),
        Err(Failure::Failed(why)) => Ok(Some(why)),
        Err(failure) => Err(failure),
    }
}

fn node_state(map: &ControllerMapJson, node: u64) -> Option<&str> {
    map.nodes.iter().find(|view| view.id == node).map(|view| view.state.as_str())
}

/// The groups that keep `flotilla node remove` from succeeding, the controller's among them.
fn remaining_groups(map: &ControllerMapJson, node: u64) -> Vec<&GroupJson> {
    let involves = |group: &&GroupJson| {
        [&group.replicas, &group.voters, &group.learners].iter().any(|nodes| nodes.contains(&node))
    };
    map.controller.iter().chain(&map.groups).filter(involves).collect()
}

fn format_progress(map: &ControllerMapJson, node: u64) -> String {
    let groups = remaining_groups(map, node);
    let shown = groups.iter().take(GROUPS_SHOWN_MAX);
    let states: Vec<String> =
        shown.map(|group| format!("g{} {}", group.id, describe_next_step(map, group, node))).collect();
    let more = if groups.len() > GROUPS_SHOWN_MAX { "; …" } else { "" };
    let noun = if groups.len() == 1 { "replica" } else { "replicas" };
    format!("{} {noun} left on n{node}: {}{more}", groups.len(), states.join("; "))
}

/// Describes what blocks the removal of `node` from `group`.
fn describe_next_step(map: &ControllerMapJson, group: &GroupJson, node: u64) -> String {
    let dead: Vec<&u64> =
        group.voters.iter().filter(|voter| node_state(map, **voter) == Some("dead")).collect();
    let newcomer = group.replicas.iter().find(|replica| !group.voters.contains(replica));
    if 2 * dead.len() >= group.voters.len() {
        let dead: Vec<String> = dead.iter().map(|voter| format!("n{voter}")).collect();
        return format!("has no quorum: start {}", dead.join(" or "));
    }
    match newcomer {
        _ if group.replicas.contains(&node) => "has no other node to move to: start or join one".to_owned(),
        _ if group.leader.is_none() => "has no leader: see `flotilla status`".to_owned(),
        Some(newcomer) if group.learners.contains(newcomer) => format!("waits for n{newcomer} to catch up"),
        Some(newcomer) => format!("waits for n{newcomer} to answer and open a replica"),
        None => format!("waits for its leader to remove n{node}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The progress line says for each group what it waits for, and leaves out groups that are done.
    #[test]
    fn progress_names_the_obstacles() {
        let group = |id: u64, replicas: [u64; 3], voters: [u64; 3], learners: &[u64], leader: Option<u64>| {
            json!({"id": id, "state": "serving", "weight": 1, "replicas": replicas, "voters": voters,
                "learners": learners, "leader": leader})
        };
        let dead =
            |id: u64| json!({"id": id, "peer": "", "http": "", "state": "dead", "zone": "", "weight": 1});
        let map = json!({"epoch": 7, "shards": 4, "shard_runs": [], "moves": [], "setbacks": [],
            "settings": {"moves_paused": false, "moves_max": 2, "replicas": 3, "dead_after_ms": 90_000},
            "nodes": [dead(5), dead(6)],
            "controller": group(0, [1, 2, 4], [1, 2, 3], &[4], Some(1)),
            "groups": [group(1, [1, 2, 3], [1, 2, 3], &[], Some(1)), group(2, [1, 2, 4], [1, 2, 4], &[], Some(1)),
                group(3, [4, 5, 6], [3, 5, 6], &[], None), group(4, [1, 2, 4], [1, 2, 3], &[], None)]});
        assert_eq!(
            format_progress(&serde_json::from_value(map).expect("a map"), 3),
            "4 replicas left on n3: g0 waits for n4 to catch up; g1 has no other node to move to: start or join one; \
             g3 has no quorum: start n5 or n6; g4 has no leader: see `flotilla status`"
        );
    }
}
