//! Three nodes with three groups, each group led by a node of its own, clients on all shards, and a gate at
//! which moves can be held.

use super::clients::Clients;
use super::sentinel::Sentinel;
use crate::fleet::{Fleet, eventually};
use crate::hooks::set_own_hook;
use crate::settings::{SHARDS, Settings};
use common::btree::CollectBTree;
use futures_util::future::FutureExt;
use kvserver::machine::ShardSummary;
use kvserver::moves::failpoint::{Failpoint, FailpointHook};
use kvserver::moves::progress::{EndedMove, MoveProgress};
use kvserver::moves::watch::TestReplicaInspector;
use proto::{GroupId, NodeId, ShardId};
use reqwest::Method;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

/// A test that waits longer hangs: it fails here instead.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// How many data groups there are: one for each node to lead.
pub(crate) const GROUPS: u32 = 3;

/// How many clients there are.
const CLIENTS: usize = 4;

/// Whose leader a test kills.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Destination,
    Source,
    Controller,
}

/// A shard that is to move, between groups whose leaders are two nodes, neither of which leads the
/// controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) shard: u32,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) source_leader: u64,
    pub(crate) destination_leader: u64,
    pub(crate) controller_leader: u64,
}

impl Route {
    pub(crate) fn node(&self, role: Role) -> u64 {
        match role {
            Role::Destination => self.destination_leader,
            Role::Source => self.source_leader,
            Role::Controller => self.controller_leader,
        }
    }
}

/// See the module.
pub(crate) struct World {
    pub(crate) fleet: Arc<Fleet>,
    clients: Clients,
    sentinel: Sentinel,
}

/// A gate that holds the first node that comes.
pub(crate) struct Gate {
    reached: oneshot::Receiver<NodeId>,
    open: watch::Sender<bool>,
}

impl Gate {
    /// Waits until a node is held, and returns it.
    pub(crate) async fn reached(&mut self) -> u64 {
        timeout(TEST_TIMEOUT, &mut self.reached).await.expect("no node comes to the gate").unwrap().0
    }

    /// Lets the held node through.
    pub(crate) fn open(self) {
        self.open.send_replace(true);
    }
}

/// A key for each place in `0..count` of each shard.
pub(crate) fn keys(count: usize) -> Vec<String> {
    let mut keys: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for number in 0.. {
        let key = format!("key{number:04}");
        let of = keys.entry(proto::shard_of(key.as_bytes(), SHARDS).0).or_default();
        if of.len() < count {
            of.push(key);
        }
        if keys.len() == SHARDS as usize && keys.values().all(|of| of.len() == count) {
            break;
        }
    }
    keys.into_values().flatten().collect()
}

/// The keys that [`World::fill`] writes, in order.
pub(crate) fn filler_keys(shard: u32) -> impl Iterator<Item = String> {
    let keys = (0..).map(|number| format!("big{number:05}"));
    keys.filter(move |key| proto::shard_of(key.as_bytes(), SHARDS) == ShardId(shard))
}

/// The owner and the target of a shard, by a map that lists no move of it.
pub(crate) fn at_rest(map: &Value, shard: u32) -> Option<(u64, u64)> {
    let moves = map["moves"].as_array()?;
    if moves.iter().any(|moving| moving["shard"] == shard) {
        return None;
    }
    let within = |run: &&Value| {
        run[0].as_u64().unwrap() <= u64::from(shard) && u64::from(shard) <= run[1].as_u64().unwrap()
    };
    let run = map["shard_runs"].as_array()?.iter().find(within)?;
    Some((run[2].as_u64()?, run[3].as_u64()?))
}

impl World {
    /// Everything runs, and every group is led by a node of its own.
    pub(crate) async fn start(seed: u64) -> Self {
        Self::start_with(Settings::groups(GROUPS), seed).await
    }

    /// The same, with other node settings.
    pub(crate) async fn start_with(settings: Settings, seed: u64) -> Self {
        Self::start_at(settings, seed, "/v1/kv", async |_| {}).await
    }

    /// The same, with clients on keys whose paths begin with `root`, once the fleet was made ready for them.
    pub(crate) async fn start_at(
        settings: Settings,
        seed: u64,
        root: &str,
        prepare: impl AsyncFnOnce(&Fleet),
    ) -> Self {
        let fleet = Arc::new(Fleet::start(Settings { seed, ..settings }).await);
        prepare(&fleet).await;
        let clients = Clients::start(&fleet, root, &keys(2), CLIENTS);
        Self { clients, sentinel: Sentinel::start(fleet.clone()), fleet }
    }

    /// Holds the first driver that comes to `point` with `shard`, instead of at the gate before.
    pub(crate) fn gate(&self, point: Failpoint, shard: u32) -> Gate {
        let (reach, reached) = oneshot::channel();
        let (open, opened) = watch::channel(false);
        let reach = Mutex::new(Some(reach));
        let hook: FailpointHook = Arc::new(move |node, of: ShardId, at| {
            let first = (of == ShardId(shard) && at == point).then(|| reach.lock().unwrap().take()).flatten();
            let mut opened = opened.clone();
            async move {
                if let Some(first) = first {
                    first.send(node).unwrap();
                    // A gate that is gone is open.
                    while !*opened.borrow() && opened.changed().await.is_ok() {}
                }
            }
            .boxed()
        });
        set_own_hook(hook);
        Gate { reached, open }
    }

    pub(crate) fn watch(&self, node: u64) -> Option<TestReplicaInspector> {
        self.fleet.watches().remove(&node)
    }

    /// The map as a node that lives knows it.
    pub(crate) async fn map(&self) -> Value {
        self.fleet.http_client(self.fleet.up()[0]).map().await
    }

    /// Sends a change to the controller, through any node that succeeds.
    pub(crate) async fn change(&self, method: Method, path: &str, body: &str) {
        eventually(path, async || {
            let client = self.fleet.http_client(self.fleet.up()[0]);
            let answer = client.ask(method.clone(), path, &[], body.to_owned()).await;
            assert!(answer.status == 200 || answer.status >= 409, "{}", answer.text());
            (answer.status == 200).then_some(())
        })
        .await;
    }

    pub(crate) async fn move_shard(&self, shard: u32, to: u64) {
        self.change(Method::POST, &format!("/v1/cluster/shards/{shard}/move"), &format!(r#"{{"to":{to}}}"#))
            .await;
    }

    pub(crate) async fn cancel(&self, shard: u32) {
        self.change(Method::DELETE, &format!("/v1/cluster/moves/{shard}"), "").await;
    }

    /// Waits until all live nodes know that the shard's move is cancelled.
    pub(crate) async fn all_know_of_the_cancel(&self, shard: u32) {
        eventually("all know of the cancel", async || {
            for node in self.fleet.up() {
                let map = self.fleet.http_client(node).map().await;
                let is_it = |moving: &&Value| moving["shard"] == shard && moving["state"] == "cancelling";
                map["moves"].as_array()?.iter().find(is_it)?;
            }
            Some(())
        })
        .await;
    }

    /// What the replicas of a group hold of a shard, by node.
    pub(crate) fn views(&self, group: u64, shard: u32) -> BTreeMap<u64, ShardSummary> {
        let watches = self.fleet.watches();
        let view = |watch: &TestReplicaInspector| {
            let seen = watch.replicas().into_iter().find(|seen| seen.group == GroupId(group))?;
            seen.shards.into_iter().find(|view| view.shard == ShardId(shard))
        };
        watches.iter().filter_map(|(node, watch)| Some((*node, view(watch)?))).collect_map()
    }

    /// Waits until all replicas of a group hold a shard in a state that is as wanted.
    pub(crate) async fn all_hold(
        &self,
        group: u64,
        shard: u32,
        what: &str,
        is: impl Fn(&ShardSummary) -> bool,
    ) {
        eventually(what, async || {
            let views = self.views(group, shard);
            (views.len() == self.fleet.up().len() && views.values().all(&is)).then_some(())
        })
        .await;
    }

    /// Puts `count` values of `bytes` each into a shard.
    pub(crate) async fn fill(&self, shard: u32, count: usize, bytes: usize) {
        for key in filler_keys(shard).take(count) {
            assert!(self.fleet.http_client(self.fleet.up()[0]).put(&key, vec![b'v'; bytes]).await.is_done());
        }
    }

    /// The results of a route's moves at live nodes, unordered, once its shard has arrived: the last move's driver records
    /// its result slightly after the map does.
    pub(crate) async fn ends(&self, route: Route) -> Vec<EndedMove> {
        eventually("the arrival is noted", async || {
            let ended = self.fleet.up().into_iter().flat_map(|node| self.fleet.node(node).moves().ended());
            let is_it = |of: &EndedMove| of.shard == ShardId(route.shard) && of.to == GroupId(route.to);
            let ends: Vec<EndedMove> = ended.filter(is_it).collect();
            ends.iter().any(|end| end.aborted.is_none()).then_some(ends)
        })
        .await
    }

    /// The same of a route's only move.
    pub(crate) async fn end(&self, route: Route) -> EndedMove {
        let ends = self.ends(route).await;
        let [end] = &ends[..] else { panic!("it ends once: {ends:?}") };
        end.clone()
    }

    /// What the node that drives the move of a shard shows of it.
    pub(crate) fn progress(&self, shard: u32) -> Option<MoveProgress> {
        let moves = self.fleet.up().into_iter().flat_map(|node| self.fleet.node(node).moves().under_way());
        moves.into_iter().find(|moving| moving.shard == ShardId(shard))
    }

    /// Makes the preferred nodes lead all groups, and finds a shard to move.
    pub(crate) async fn route(&self) -> Route {
        eventually("leaders that are spread", async || {
            let map = self.map().await;
            if map["moves"] != serde_json::json!([]) {
                return None;
            }
            let (controller_leader, _) =
                self.fleet.watches().into_iter().find(|(_, watch)| watch.leads_controller())?;
            let mut leaders = BTreeMap::new();
            for group in map["groups"].as_array()?.iter().filter(|group| group["id"] != 0) {
                let (id, preferred) = (group["id"].as_u64()?, group["preferred"].as_u64()?);
                let leader = self.fleet.claimed_leader(GroupId(id))?;
                if leader != preferred {
                    let watch = self.watch(leader)?;
                    drop(watch.hand_over(GroupId(id), NodeId(preferred), Duration::from_secs(2)).await);
                    return None;
                }
                leaders.insert(id, leader);
            }
            let of = |group: &u64| leaders.get(group).copied().filter(|leader| *leader != controller_leader);
            let runs = map["shard_runs"].as_array()?;
            let (shard, from) = runs.iter().rev().find_map(|run| {
                let from = run[2].as_u64()?;
                of(&from).and(Some((run[1].as_u64()? as u32, from)))
            })?;
            let source_leader = of(&from)?;
            let (to, destination_leader) = leaders.keys().find_map(|to| {
                of(to).filter(|leader| *leader != source_leader).map(|leader| (*to, leader))
            })?;
            Some(Route { shard, from, to, source_leader, destination_leader, controller_leader })
        })
        .await
    }

    /// The owner and the target of a shard, once no move of it is listed.
    pub(crate) async fn settled(&self, shard: u32) -> (u64, u64) {
        eventually("the shard does not move any more", async || at_rest(&self.map().await, shard)).await
    }

    /// Waits until `at` serves a shard and no move of it is pending.
    pub(crate) async fn arrived(&self, shard: u32, at: u64) {
        eventually("the shard has arrived", async || (self.settled(shard).await == (at, at)).then_some(()))
            .await;
    }

    /// Waits until clients were answered `count` times more.
    pub(crate) async fn served(&self, count: usize) {
        let before = self.clients.count();
        eventually("clients are answered", async || (self.clients.count() >= before + count).then_some(()))
            .await;
    }

    /// Nothing was lost, nothing doubled, nothing served twice.
    pub(crate) async fn finish(self) {
        self.clients.finish().await;
        self.sentinel.finish().await;
        self.fleet.stop_all().await;
    }
}
