//! Clients roam between nodes that are killed, paused, cut off and slowed down, while the tree moves between groups.
//!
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
use zookeeper_wire::{ConnectRequest, ErrorCode, Request, Response};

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
        Self { load, dice, connection: None, resumption: new_session(600_000), is_watching: false }
    }

    async fn write(mut self) {
        while self.pause().await {
            let id = self.load.calls.replace(self.load.calls.get() + 1);
            let (path, value) = (format!("/k{}", self.dice.within(0..KEYS)), format!("v{id:0200}"));
            let (operation, requests) = match self.dice.within(0..6) {
                0 => (Operation::get(&path), vec![sync(), get(&path, false)]),
                1 => (Operation::delete(&path), vec![delete(&path)]),
                2 => (Operation::compare_and_set(&path, 0, &value), vec![create(&path, &value, PERSISTENT)]),
                version => (
                    Operation::compare_and_set(&path, version - 2, &value),
                    vec![set(&path, &value, version as i32 - 3)],
                ),
            };
            let ticket = self.load.recorder.invoke(id, operation);
            let Some(result) = self.call(&requests).await else { continue };
            ticket.ok(to_answer(&requests[0], result));
            self.load.successes.update(|count| count + 1);
            self.call(&[set("/watched", "", -1)]).await;
        }
    }

    /// Reads without `sync`, so from replicas that may be behind.
    async fn watch(mut self) {
        let mut watched_version = -1;
        while self.pause().await {
            let sets_watch = !self.is_watching;
            let Some(result) = self.call(&[get("/watched", sets_watch)]).await else { continue };
            let version = result.ok().and_then(|it| it.stat()).expect("it exists").version;
            if sets_watch {
                assert!(version > watched_version, "an event came before its change");
                (self.is_watching, watched_version) = (true, version);
            } else {
                assert_eq!(self.is_watching, version == watched_version, "at version {version}");
            }
        }
    }

    async fn pause(&mut self) -> bool {
        sleep(Duration::from_millis(rounds(5, 30))).await;
        if self.dice.within(0..20) == 0 {
            self.connection = None;
        }
        !self.load.is_over.get()
    }

    /// The last request's result; `None` if that is unknown.
    async fn call(&mut self, requests: &[Request]) -> Option<Result<Response, ErrorCode>> {
        let result = timeout(CALL_TIMEOUT, self.try_call(requests)).await.ok().flatten();
        self.connection.take_if(|_| result.is_none());
        result
    }

    async fn try_call(&mut self, requests: &[Request]) -> Option<Result<Response, ErrorCode>> {
        let mut requests = requests.to_vec();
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
            if let Some(reply) = connection.receive_any().await.ok()? {
                assert!(reply.zxid >= self.resumption.last_zxid, "the zxid has gone back");
                self.resumption.last_zxid = reply.zxid;
                results.push(reply.result);
            } else {
                assert!(std::mem::take(&mut self.is_watching), "an event has no watch");
                self.load.events.update(|count| count + 1);
            }
        }
        results.pop()
    }
}

fn to_answer(first: &Request, result: Result<Response, ErrorCode>) -> Answer {
    match (first, result) {
        (_, Ok(Response::Data(data, stat))) => {
            Answer::value(data.unwrap_or_default(), stat.version as u64 + 1)
        }
        (Request::Sync { .. }, Err(ErrorCode::NO_NODE)) => Answer::Absent,
        (Request::Delete { .. }, result @ (Ok(_) | Err(ErrorCode::NO_NODE))) => {
            Answer::Deleted { found: Some(result.is_ok()) }
        }
        (_, Ok(written)) => Answer::written(written.stat().map_or(1, |stat| stat.version as u64 + 1)),
        (_, Err(ErrorCode::NO_NODE)) => Answer::Mismatch { actual: Some(0) },
        (_, Err(BAD_VERSION | NODE_EXISTS)) => Answer::Mismatch { actual: None },
        (_, Err(code)) => panic!("{first:?}: {code}"),
    }
}
