//! Operator requests to a cluster: the shard map, leaders and shard moves.

use crate::{Cluster, TEST_TIMEOUT, eventually, http, poll};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// A leader waits for seconds before it hands its group to the preferred node, so eager polls would only burn CPU.
const LEADERS_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Cluster {
    /// Sends an admin change, retrying until it succeeds.
    ///
    /// # Panics
    /// If the change is invalid or times out.
    pub async fn change(&self, method: Method, path: &str, body: &str) {
        eventually(path, async || {
            let status = self.ask(method.clone(), path, body).await?;
            assert!(status == 200 || status.as_u16() >= 409, "{path}: {status}");
            (status == 200).then_some(())
        })
        .await;
    }

    /// Moves a shard to a group. Success is judged by the map, not the response: the cluster rejects the retry of a move
    /// whose response was lost.
    ///
    /// # Panics
    /// If the move is invalid, or the map does not show it in time.
    pub async fn move_shard(&self, shard: u64, to: u64) {
        let path = format!("/v1/cluster/shards/{shard}/move");
        eventually(&format!("shard {shard} is to be served by g{to}"), async || {
            let status = self.ask(Method::POST, &path, &format!(r#"{{"to":{to}}}"#)).await;
            let makes_sense = status.is_none_or(|status| status == 200 || status.as_u16() >= 409);
            assert!(makes_sense, "{path}: {status:?}");
            self.place(shard).await.filter(|place| place.target == to).map(drop)
        })
        .await;
    }

    /// Sends a change to a running node once; returns the status if the node responds.
    pub async fn ask(&self, method: Method, path: &str, body: &str) -> Option<StatusCode> {
        let node = self.nodes().iter().find(|node| node.is_running())?;
        let url = format!("http://{}{path}", node.http());
        let answer = http().request(method, url).body(body.to_owned()).send().await.ok()?;
        Some(answer.status())
    }

    /// The map of a node that runs.
    pub async fn map(&self) -> Option<Value> {
        self.nodes().iter().find(|node| node.is_running())?.get_json("/v1/cluster/map").await
    }

    /// The shard of a key, as reported by a running node.
    ///
    /// # Panics
    /// If no node reports it in time, or the key is absent.
    pub async fn shard_of(&self, key: &str) -> u64 {
        eventually(&format!("the shard of {key} is told"), async || {
            let node = self.nodes().iter().find(|node| node.is_running())?;
            let answer = http().get(format!("http://{}/v1/kv/{key}", node.http())).send().await.ok()?;
            answer.headers().get("flotilla-shard")?.to_str().ok()?.parse().ok()
        })
        .await
    }

    /// The map that all running nodes report; `None` while their epochs differ.
    async fn agreed_map(&self) -> Option<Value> {
        let mut agreed: Option<Value> = None;
        for node in self.nodes().iter().filter(|node| node.is_running()) {
            let map = node.get_json("/v1/cluster/map").await?;
            agreed.as_ref().is_none_or(|agreed| agreed["epoch"] == map["epoch"]).then_some(())?;
            agreed = Some(map);
        }
        agreed
    }

    /// The group that serves a shard and the one that will, by a node's map; and whether a move of it is
    /// listed.
    pub async fn place(&self, shard: u64) -> Option<ShardView> {
        ShardView::of(shard, &self.map().await?)
    }

    /// The group that serves a shard, once all nodes that run agree on it and no move of it is pending. One
    /// node's map would not do: a node that was down has an old one.
    ///
    /// # Panics
    /// If it does not come to rest in time.
    pub async fn owner(&self, shard: u64) -> u64 {
        eventually(&format!("no move of shard {shard} pending"), async || {
            let place = ShardView::of(shard, &self.agreed_map().await?)?;
            (!place.moves && place.owner == place.target).then_some(place.owner)
        })
        .await
    }

    /// The leader of each group of data, once the preferred node leads each.
    ///
    /// # Panics
    /// If that does not come to be in time.
    pub async fn leaders(&self) -> BTreeMap<u64, u64> {
        poll(TEST_TIMEOUT, LEADERS_POLL_INTERVAL, async || {
            let map = self.map().await?;
            let mut leaders = BTreeMap::new();
            for group in map["groups"].as_array()?.iter().filter(|group| group["id"] != 0) {
                let (id, preferred) = (group["id"].as_u64()?, group["preferred"].as_u64()?);
                let node = self.nodes().iter().find(|node| node.id() == preferred)?;
                (node.replica(id).await?["role"] == "leader").then_some(())?;
                leaders.insert(id, preferred);
            }
            Some(leaders)
        })
        .await
        .expect("the preferred node leads every group in time")
    }
}

/// A shard as a map has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardView {
    /// The group that serves it.
    pub owner: u64,
    /// The group that will serve it.
    pub target: u64,
    /// Whether a move of it is listed.
    pub moves: bool,
}

impl ShardView {
    fn of(shard: u64, map: &Value) -> Option<Self> {
        let (owner, target) = owner_and_target(shard, map)?;
        let moves = map["moves"].as_array()?.iter().any(|moving| moving["shard"] == shard);
        Some(Self { owner, target, moves })
    }
}

/// The owner and target group of a shard in a current or past JSON map; `None` if the map lacks the shard.
pub fn owner_and_target(shard: u64, map: &Value) -> Option<(u64, u64)> {
    let runs = map["shard_runs"].as_array()?;
    let run = runs.iter().find(|run| run[0].as_u64() <= Some(shard) && Some(shard) <= run[1].as_u64())?;
    Some((run[2].as_u64()?, run[3].as_u64()?))
}
