//! Moves a shard, and reads its location and the result of its last move from the cluster.

use crate::connection::{build_http_client, credentials};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How often the bench looks for the end of a move.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long the bench waits after a move for its report, and for a write that follows its cutover.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A move's cutover, as seen by the node that drove the move.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShardCutover {
    /// When the destination asked the source to stop serving the shard.
    pub(super) freeze_requested_at: Instant,
    /// When the destination began serving it.
    pub(super) served_at: Instant,
}

/// A shard as the controller's map has it.
pub(super) struct ShardMapEntry {
    /// The version of the map.
    pub(super) epoch: u64,
    pub(super) owner: u64,
    /// The group that will serve it.
    pub(super) target: u64,
    /// A group that serves and is not the owner.
    pub(super) other: Option<u64>,
    pub(super) moving: bool,
}

impl ShardMapEntry {
    /// Whether the move requested at `epoch` has finished; a node may briefly have an older map.
    fn has_arrived(&self, to: u64, epoch: u64) -> Result<bool> {
        if self.epoch < epoch {
            return Ok(false);
        }
        if self.target != to {
            bail!("the shard was sent to g{} meanwhile", self.target);
        }
        Ok(self.owner == to && !self.moving)
    }
}

/// The shard that moves, and the way to its cluster.
pub(super) struct MovingShard<'a> {
    pub(super) id: u32,
    http: reqwest::Client,
    /// At least one. The first is asked for the map and for moves.
    nodes: &'a [String],
}

impl<'a> MovingShard<'a> {
    pub(super) fn new(id: u32, nodes: &'a [String]) -> Result<Self> {
        ensure!(!nodes.is_empty(), "no node is given");
        Ok(Self { id, http: build_http_client(&credentials())?, nodes })
    }

    pub(super) async fn map_entry(&self) -> Result<ShardMapEntry> {
        let map = self.get_json(&self.nodes[0], "/v1/cluster/map").await?;
        parse_map_entry(&map, self.id).with_context(|| format!("the map does not know shard {}", self.id))
    }

    /// Starts a move and returns the epoch of the map that records it.
    pub(super) async fn start_move(&self, to: u64) -> Result<u64> {
        let asking = self.http.post(format!("{}/v1/cluster/shards/{}/move", self.nodes[0], self.id));
        let body = json!({ "to": to }).to_string();
        let answer = asking.header("content-type", "application/json").body(body).send().await?;
        let (status, text) = (answer.status(), answer.text().await?);
        ensure!(status.is_success(), "the move was refused: {status}: {text}");
        let changed: Value = serde_json::from_str(&text)?;
        changed["epoch"].as_u64().context("the answer to the move has no epoch")
    }

    /// Waits until the map says that the move that began at `epoch` has ended; an error where another command has
    /// sent the shard elsewhere.
    pub(super) async fn wait_for_move(&self, to: u64, epoch: u64) -> Result<()> {
        while !self.map_entry().await?.has_arrived(to, epoch)? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The cutover of the move requested at `epoch` or later, from the node that drove it; `None` if no node reports it
    /// because the driver changed.
    pub(super) async fn cutover(&self, epoch: u64) -> Result<Option<ShardCutover>> {
        let looking = async {
            loop {
                for node in self.nodes {
                    let (status, now) = (self.get_json(node, "/v1/status").await?, Instant::now());
                    let Some((paused, ago)) = parse_cutover(&status, self.id, epoch) else { continue };
                    let at = |ago| now.checked_sub(ago).context("it lies before the clock's beginning");
                    return Ok(ShardCutover { freeze_requested_at: at(ago + paused)?, served_at: at(ago)? });
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(REPORT_TIMEOUT, looking).await.ok().transpose()
    }

    async fn get_json(&self, node: &str, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.http.get(format!("{node}{path}")).send().await?.text().await?)?)
    }
}

fn parse_map_entry(map: &Value, shard: u32) -> Option<ShardMapEntry> {
    let runs = map["shard_runs"].as_array()?;
    let run = runs
        .iter()
        .find(|run| run[0].as_u64() <= Some(shard.into()) && Some(shard.into()) <= run[1].as_u64())?;
    let owner = run[2].as_u64()?;
    let groups = map["groups"].as_array()?;
    let mut serving =
        groups.iter().filter(|group| group["state"] == "serving").filter_map(|group| group["id"].as_u64());
    let moving = map["moves"].as_array()?.iter().any(|of| of["shard"].as_u64() == Some(shard.into()));
    let (epoch, target) = (map["epoch"].as_u64()?, run[3].as_u64()?);
    Some(ShardMapEntry { epoch, owner, target, other: serving.find(|group| *group != owner), moving })
}

/// How long a move's cutover took and how long ago it was, if the node's status reports it.
fn parse_cutover(status: &Value, shard: u32, epoch: u64) -> Option<(Duration, Duration)> {
    let ended = status["ended_moves"].as_array()?.iter().rev();
    let ended = ended
        .filter(|of| of["shard"].as_u64() == Some(shard.into()) && of["id"].as_u64() >= Some(epoch))
        .find(|of| of["aborted"].is_null())?;
    let time = |name: &str| ended[name].as_u64().map(Duration::from_micros);
    Some((time("freeze_pause_us")?, time("served_us_ago")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Where a shard is and where it could go is read off the map.
    #[test]
    fn places() {
        let map = json!({
            "epoch": 7,
            "shard_runs": [[0, 3, 1, 1], [4, 4, 2, 1], [5, 7, 2, 2]],
            "groups": [{"id": 1, "state": "leaving"}, {"id": 2, "state": "serving"}, {"id": 3, "state": "serving"}],
            "moves": [{"shard": 4}],
        });
        let at = |shard| parse_map_entry(&map, shard).map(|at| (at.owner, at.other, at.moving));
        assert_eq!(at(3), Some((1, Some(2), false)));
        assert_eq!(at(4), Some((2, Some(3), true)));
        assert_eq!(at(8), None);
    }

    /// A switch is found in the status of the node that drove the move, and not taken for that of an earlier one.
    #[test]
    fn switches() {
        let ended = |id: u64, aborted: Option<&str>| {
            let pause = id * 1_000;
            json!({"shard": 4, "id": id, "aborted": aborted, "freeze_pause_us": pause, "served_us_ago": 7})
        };
        let status =
            json!({"ended_moves": [ended(3, None), ended(5, None), ended(6, Some("it was cancelled"))]});
        let found = Some((Duration::from_millis(5), Duration::from_micros(7)));
        assert_eq!(parse_cutover(&status, 4, 4), found);
        assert_eq!(parse_cutover(&status, 4, 5), found);
        assert_eq!(parse_cutover(&status, 4, 6), None, "given up");
        assert_eq!(parse_cutover(&status, 3, 1), None);
        assert_eq!(parse_cutover(&json!({}), 4, 1), None);
    }

    /// A move has ended where the shard is where it was sent and nothing moves, by a map that knows of it; a
    /// shard that another command sent elsewhere ends the wait.
    #[test]
    fn arrivals() {
        let at = |epoch, owner, target, moving| ShardMapEntry { epoch, owner, target, other: None, moving };
        let ended = |entry: ShardMapEntry| entry.has_arrived(2, 7).ok();
        assert_eq!(ended(at(6, 1, 1, false)), Some(false), "the map is older");
        assert_eq!(ended(at(7, 1, 2, true)), Some(false));
        assert_eq!(ended(at(8, 2, 2, false)), Some(true));
        assert_eq!(ended(at(8, 1, 1, true)), None);
    }
}
