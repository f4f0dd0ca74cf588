//! Clients roam between nodes that are killed, paused, cut off and slowed down, while the tree moves between groups.
//!
//! They send random pipelines of reads and writes.
//! The checker judges the history of the znodes. Each client checks that its zxids never go back and its session never ends, and that
//! no read shows a change before the event of a watch on it. `FLOTILLA_TEST_FAULT_SECONDS` adds rounds.

use super::cluster::ZooKeeperCluster;
use crate::support::zookeeper::*;
use crate::support::{ClusterExt, ShapeExt, until};
use checker::{Answer, Limits, Operation, Recorder, Verdict, check};
use futures_util::future::join_all;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;
use tests::{Dice, Fault, Shape, rounds};
use tokio::time::{Instant, sleep, timeout};
use zookeeper_wire::create_mode::PERSISTENT;
use zookeeper_wire::{ConnectRequest, ErrorCode, Reply, Request, Response};

const KEYS: u64 = 8;

/// After this a client gives up on a node.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Values leave memory all the time, a node that is a few hundred writes behind needs a snapshot, and no test is as long as a session.
const SETTINGS: [&str; 4] = [
    "value_memory_bytes_max=16384",
    "raft.snapshot_log_bytes_min=65536",
    "raft.log_bytes_kept=0",
    "services.zookeeper.session_timeout_ms_max=600000",
];

#[derive(Default)]
struct Workload {
    addresses: Vec<String>,
    recorder: Recorder,
    calls: Cell<u64>,
    successes: Cell<usize>,
    events: Cell<usize>,
    is_over: Cell<bool>,
}

/// A session that changes its node after any failure, and now and then without one.
struct RoamingClient<'a> {
    load: &'a Workload,
    dice: Dice,
    connection: Option<ZooKeeperConnection>,
    resumption: ConnectRequest,
    /// Whether its watch on `/watched` has yet to fire.
    is_watching: bool,
    /// The versions of `/watched` at its last watch, and after its last write.
    watched_version: i32,
    written_version: i32,
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_linearizable_and_no_watch_is_lost() {
    let mut dice = Dice::roll("writes_are_linearizable_and_no_watch_is_lost");
    let mut nodes = ZooKeeperCluster::start(
        Shape { groups: 2, ..Shape::default() }.with_fast_elections().with(&SETTINGS),
    )
    .await;
    nodes.open(1).await.succeed(create("/watched", "", PERSISTENT)).await;
    let load = Workload { addresses: nodes.addresses.clone(), ..Workload::default() };
    let mut roam = || RoamingClient::new(&load, Dice::from_seed(dice.draw()));
    let (writers, watchers) =
        (join_all((0..5).map(|_| roam().write())), join_all((0..3).map(|_| roam().watch())));
    let faults = async {
        inject_faults(&mut nodes, &load, &mut dice).await;
        load.is_over.set(true);
    };
    tokio::join!(writers, watchers, faults);
    assert_eq!(check(&load.recorder.history(), &Limits::default()), Verdict::Linearizable);
}

async fn inject_faults(nodes: &mut ZooKeeperCluster, load: &Workload, dice: &mut Dice) {
    let topology = nodes.cluster.patient_client().await.cluster().await.expect("it answers");
    let (end, shard) =
        (Instant::now() + Fault::test_duration(0), u64::from(topology.shard_of(b"{zookeeper}").0));
    for round in 0.. {
        for fault in Fault::ALL {
            load.await_progress().await;
            let group = nodes.cluster.owner(shard).await;
            let victim = if round % 2 == 0 { nodes.cluster.leader(group).await } else { dice.within(1..4) };
            fault
                .inject(&BTreeSet::from([victim]), &mut nodes.cluster, &nodes.network, async || {
                    load.await_progress().await
                })
                .await;
            nodes.cluster.move_shard(shard, 3 - group).await;
        }
        nodes.network.slow_down(Duration::from_millis(15));
        load.await_progress().await;
        nodes.network.slow_down(Duration::ZERO);
        if round + 1 >= rounds(6, 1) && Instant::now() >= end {
            break;
        }
    }
    nodes.cluster.kill_all().await;
    nodes.cluster.start_all().await;
    load.await_progress().await;
}

impl Workload {
    async fn await_progress(&self) {
        let (successes, events) = (self.successes.get() + rounds(150, 30), self.events.get() + 3);
        until("requests succeed and watches fire", async || {
            self.successes.get() >= successes && self.events.get() >= events
        })
        .await;
    }
}

impl<'a> RoamingClient<'a> {
    fn new(load: &'a Workload, dice: Dice) -> Self {
        Self {
            load,
            dice,
            connection: None,
            resumption: new_session(600_000),
            is_watching: false,
            watched_version: -1,
            written_version: 0,
        }
    }

    async fn write(mut self) {
        let load = self.load;
        while self.pause().await {
            let (mut pipeline, mut tickets) = (Vec::new(), Vec::new());
            for _ in 0..self.dice.within(1..4) {
                let id = load.calls.replace(load.calls.get() + 1);
                let (operation, request) = self.next_operation(id);
                // An earlier write or `sync` of its pipeline makes a read linearizable too.
                if pipeline.is_empty() && matches!(request, Request::GetData { .. }) {
                    pipeline.push(sync());
                }
                tickets.push((pipeline.len(), load.recorder.invoke(id, operation)));
                pipeline.push(request);
            }
            pipeline.push(set("/watched", "", -1));
            let Some(results) = self.call(&pipeline).await else { continue };
            for (index, ticket) in tickets {
                ticket.ok(to_answer(&pipeline[index], results[index].clone()));
                load.successes.update(|count| count + 1);
            }
        }
    }

    fn next_operation(&mut self, id: u64) -> (Operation, Request) {
        let (path, value) = (format!("/k{}", self.dice.within(0..KEYS)), format!("v{id:0200}"));
        match self.dice.within(0..8) {
            1 => (Operation::delete(&path), delete(&path)),
            2 => (Operation::compare_and_set(&path, 0, &value), create(&path, &value, PERSISTENT)),
            version @ 3..6 => (
                Operation::compare_and_set(&path, version - 2, &value),
                set(&path, &value, version as i32 - 3),
            ),
            _ => (Operation::get(&path), get(&path, false)),
        }
    }

    /// Reads between its own writes, or from replicas that may be behind.
    async fn watch(mut self) {
        while self.pause().await {
            let length = self.dice.within(1..8);
            let next = |_| match self.dice.within(0..10) {
                0 | 1 => set("/watched", "", -1),
                2 => delete("/absent"),
                3 => create("/watched", "", PERSISTENT),
                choice => get("/watched", choice % 2 == 0),
            };
            let pipeline = Vec::from_iter((0..length).map(next));
            self.call(&pipeline).await;
        }
    }

    fn check_reply(&mut self, request: &Request, reply: &Reply) {
        assert!(reply.zxid >= self.resumption.last_zxid, "the zxid has gone back");
        let before = std::mem::replace(&mut self.resumption.last_zxid, reply.zxid);
        let Some(stat) = reply.result.clone().ok().and_then(|it| it.stat()) else { return };
        assert!(stat.mzxid <= reply.zxid, "a reply shows a later write");
        match request {
            Request::SetData { path, .. } => {
                assert!(stat.mzxid > before, "a write has overtaken an earlier request");
                assert!(!self.is_watching, "a write's reply came before its event");
                if path == "/watched" {
                    self.written_version = stat.version;
                }
            }
            Request::GetData { path, watch } if path == "/watched" => {
                assert!(stat.version >= self.written_version.max(self.watched_version), "a read is too old");
                assert_eq!(self.is_watching, stat.version == self.watched_version, "at {stat:?}");
                if *watch {
                    (self.is_watching, self.watched_version) = (true, stat.version);
                }
            }
            _ => {}
        }
    }

    async fn pause(&mut self) -> bool {
        sleep(Duration::from_millis(rounds(5, 30))).await;
        if self.dice.within(0..20) == 0 {
            self.connection = None;
        }
        !self.load.is_over.get()
    }

    /// The results; `None` if any is unknown.
    async fn call(&mut self, requests: &[Request]) -> Option<Vec<Result<Response, ErrorCode>>> {
        let result = timeout(CALL_TIMEOUT, self.try_call(requests)).await.ok().flatten();
        self.connection.take_if(|_| result.is_none());
        result
    }

    async fn try_call(&mut self, requests: &[Request]) -> Option<Vec<Result<Response, ErrorCode>>> {
        let (mut requests, count) = (requests.to_vec(), requests.len());
        if self.connection.is_none() {
            let address = &self.load.addresses[self.dice.within(0..3) as usize];
            let connection = self
                .connection
                .insert(ZooKeeperConnection::try_connect(address, &self.resumption).await.ok()?);
            assert!(connection.session.timeout_ms > 0, "a session has ended");
            self.resumption = connection.resumption(self.resumption.last_zxid);
            let data = Vec::from_iter(self.is_watching.then(|| "/watched".into()));
            requests.insert(
                0,
                Request::SetWatches {
                    relative_zxid: self.resumption.last_zxid,
                    data,
                    exist: Vec::new(),
                    child: Vec::new(),
                },
            );
        }
        let (connection, mut results) = (self.connection.as_mut()?, Vec::new());
        requests.iter().for_each(|request| connection.send(request));
        while results.len() < requests.len() {
            let received = self.connection.as_mut()?.receive_any().await.ok()?;
            if let Some(reply) = received {
                self.check_reply(&requests[results.len()], &reply);
                results.push(reply.result);
            } else {
                assert!(std::mem::take(&mut self.is_watching), "an event has no watch");
                self.load.events.update(|count| count + 1);
            }
        }
        Some(results.split_off(requests.len() - count))
    }
}

fn to_answer(request: &Request, result: Result<Response, ErrorCode>) -> Answer {
    match (request, result) {
        (_, Ok(Response::Data(data, stat))) => {
            Answer::value(data.unwrap_or_default(), stat.version as u64 + 1)
        }
        (Request::GetData { .. }, Err(ErrorCode::NO_NODE)) => Answer::Absent,
        (Request::Delete { .. }, result @ (Ok(_) | Err(ErrorCode::NO_NODE))) => {
            Answer::Deleted { found: Some(result.is_ok()) }
        }
        (_, Ok(written)) => Answer::written(written.stat().map_or(1, |stat| stat.version as u64 + 1)),
        (_, Err(ErrorCode::NO_NODE)) => Answer::Mismatch { actual: Some(0) },
        (_, Err(BAD_VERSION | NODE_EXISTS)) => Answer::Mismatch { actual: None },
        (_, Err(code)) => panic!("{request:?}: {code}"),
    }
}
