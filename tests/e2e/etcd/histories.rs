//! Clients write, read and watch through all nodes, which are killed, paused and cut off, while the tree is compacted and moved.
//!
//! The checker judges the history of the keys. The events of one watcher, whom compaction never passes, give the order of revisions.
//! Every response, and all that the other watchers got, must agree with that order. `FLOTILLA_TEST_FAULT_SECONDS` adds rounds.

use super::cluster::EtcdCluster;
use super::gateway::{Event, Gateway, WatchStream, all_keys, events, list, number, revision, text};
use super::grpc_client::{GrpcClient, KeyRequest};
use crate::support::{ClusterExt, until};
use checker::{Answer, Limits, Operation, Recorder, Verdict, check};
use common::btree::CollectBTree;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tests::{Dice, Fault, rounds};
use tokio::time::{Instant, sleep, timeout};

const KEYS: u64 = 12;

/// After this a client gives up on a node.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

const SLOW_ROUND_TRIP: Duration = Duration::from_millis(15);

type Keys = BTreeMap<String, String>;

#[derive(Default)]
struct Workload {
    nodes: Vec<Gateway>,
    recorder: Recorder,
    calls: Cell<u64>,
    successes: Cell<usize>,
    /// The highest revision of any response.
    highest: Cell<u64>,
    /// The events that acknowledged writes must have caused, without previous values.
    writes: RefCell<Vec<(u64, String, Option<String>)>>,
    /// All keys, as they were read at a revision.
    snapshots: RefCell<Vec<(u64, Keys)>>,
    /// How far the first watcher has got.
    anchor: Cell<u64>,
    /// How many keys it has seen go with their leases.
    expired_keys: Cell<usize>,
    /// The revision of the last acknowledged compaction.
    compacted: Cell<u64>,
    /// Whether a watcher has been told of one.
    has_met_compaction: Cell<bool>,
    is_over: Cell<bool>,
}

/// How long a watcher stays away between its streams.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WatcherPace {
    /// Briefly, and compaction waits for it.
    Anchor,
    Random,
    /// Until its next revision is compacted.
    Late,
}

/// What one watcher got without being told of a compaction: all events after the first revision, up to the second.
#[derive(Default)]
struct WatchSpan {
    after: u64,
    through: u64,
    events: Vec<Event>,
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_linearizable_and_watches_complete() {
    let mut dice = Dice::roll("writes_are_linearizable_and_watches_complete");
    let mut etcd = EtcdCluster::start_three(2).await;
    let load = Workload { nodes: etcd.gateways.clone(), ..Workload::default() };
    let mut roll = || Dice::from_seed(dice.draw());
    let (clients, background) = (join_all((0..5).map(|_| load.run_client(roll()))), load.run_upkeep(roll()));
    let grpc_clients = join_all((0..6).map(|client| load.run_grpc_client(client % 3, roll())));
    let paces = [
        WatcherPace::Anchor,
        WatcherPace::Random,
        WatcherPace::Random,
        WatcherPace::Random,
        WatcherPace::Late,
    ];
    let watchers = join_all(paces.into_iter().map(|pace| load.run_watcher(pace, roll())));
    let faults = async {
        inject_faults(&mut etcd, &load, &mut dice).await;
        until("a watcher meets a compaction", async || load.has_met_compaction.get()).await;
        until("requests have shared a call", async || {
            let page = load.nodes[0].http("GET /metrics", "").await.1;
            page.lines().any(|line| {
                line.strip_prefix("flotilla_etcd_shared_requests_total ").is_some_and(|count| count != "0")
            })
        })
        .await;
        load.is_over.set(true);
    };
    let writing = async {
        tokio::join!(clients, grpc_clients, background, faults);
        load.nodes[0].retry("kv/put", json!({"key": "end"})).await;
    };
    let ((), spans) = tokio::join!(writing, watchers);

    assert_eq!(check(&load.recorder.history(), &Limits::default()), Verdict::Linearizable);
    let [WatchSpan { after: 1, events: order, .. }] = &spans[0][..] else {
        panic!("compaction has passed the anchor")
    };
    load.check_against(order);
    for span in spans.iter().flatten() {
        let expected = order.iter().filter(|event| (span.after + 1..=span.through).contains(&event.revision));
        // Leases go on ending after the anchor has stopped.
        let seen = span.events.iter().filter(|event| event.revision <= spans[0][0].through);
        assert!(seen.eq(expected), "the events from {} to {}", span.after, span.through);
    }
    assert!(spans.iter().any(|spans| spans.len() > 1), "no watcher has met a compaction");
}

fn is_expiry(event: &Event) -> bool {
    event.key.starts_with("leased/") && event.value.is_none()
}

async fn inject_faults(etcd: &mut EtcdCluster, load: &Workload, dice: &mut Dice) {
    let topology = etcd.cluster.patient_client().await.cluster().await.expect("it answers");
    let (end, shard) = (Instant::now() + Fault::test_duration(0), u64::from(topology.shard_of(b"{etcd}").0));
    // A stalled read keeps reads out of turns for a while, so slow links also come before any stall.
    load.await_progress().await;
    etcd.network.slow_down(SLOW_ROUND_TRIP);
    load.await_progress().await;
    etcd.network.slow_down(Duration::ZERO);
    for round in 0.. {
        for fault in Fault::ALL {
            load.await_progress().await;
            let group = etcd.cluster.owner(shard).await;
            let victim = if round % 2 == 0 { etcd.cluster.leader(group).await } else { dice.within(1..4) };
            let victims = BTreeSet::from([victim]);
            fault
                .inject(&victims, &mut etcd.cluster, &etcd.network, async || load.await_progress().await)
                .await;
            etcd.cluster.move_shard(shard, 3 - group).await;
        }
        etcd.network.slow_down(SLOW_ROUND_TRIP);
        // Each election and each move has extended the leases.
        let expired_keys = load.expired_keys.get();
        until("a lease ends", async || load.expired_keys.get() > expired_keys).await;
        load.await_progress().await;
        etcd.network.slow_down(Duration::ZERO);
        if round + 1 >= rounds(6, 1) && Instant::now() >= end {
            break;
        }
    }
    etcd.kill_and_restart_all().await;
    load.await_progress().await;
}

impl Workload {
    async fn await_progress(&self) {
        let target = self.successes.get() + rounds(150, 30);
        until("requests succeed", async || self.successes.get() >= target).await;
    }

    /// `None` if the outcome is unknown. No response may be older than one that arrived before its request was sent.
    async fn call(&self, dice: &mut Dice, method: &str, request: Value) -> Option<Value> {
        let (floor, node) = (self.highest.get(), &self.nodes[dice.within(0..3) as usize]);
        let response = node.try_call(method, request, CALL_TIMEOUT).await.ok()?;
        self.record_success(revision(&response), floor, &(method, &response));
        Some(response)
    }

    fn record_success(&self, revision: u64, floor: u64, response: &dyn std::fmt::Debug) {
        assert!(revision >= floor, "a response has gone back from revision {floor}: {response:?}");
        self.highest.update(|highest| highest.max(revision));
        self.successes.update(|count| count + 1);
    }

    /// Sends the requests that share a turn, two at a time, so that they do.
    async fn run_grpc_client(&self, node: usize, mut dice: Dice) {
        let mut kept = None;
        while !self.is_over.get() {
            sleep(Duration::from_millis(rounds(20, 100))).await;
            if kept.is_none() {
                kept = timeout(CALL_TIMEOUT, GrpcClient::connect(&self.nodes[node].address))
                    .await
                    .ok()
                    .flatten();
            }
            let Some(client) = &kept else { continue };
            let calls = [(); 2].map(|()| self.call_by_grpc(client, Dice::from_seed(dice.draw())));
            if join_all(calls).await.contains(&None) {
                kept = None;
            }
        }
    }

    async fn call_by_grpc(&self, client: &GrpcClient, mut dice: Dice) -> Option<()> {
        let (id, version) = (self.calls.replace(self.calls.get() + 1), dice.within(0..3));
        let (key, value) = (format!("k{}", dice.within(0..KEYS)), format!("v{id:0200}"));
        let (operation, request) = match dice.within(0..4) {
            0 | 1 => (Operation::get(&key), KeyRequest::Get),
            2 => (Operation::put(&key, &value), KeyRequest::Put(value.clone(), version == 0)),
            _ => (
                Operation::compare_and_set(&key, version, &value),
                KeyRequest::CompareAndSet(version, value.clone()),
            ),
        };
        let (floor, ticket) = (self.highest.get(), self.recorder.invoke(id, operation));
        let (answer, revision) = timeout(CALL_TIMEOUT, client.execute(&key, &request)).await.ok()??;
        self.record_success(revision, floor, &answer);
        if matches!(answer, Answer::Written { .. }) {
            self.writes.borrow_mut().push((revision, key, Some(value)));
        }
        ticket.ok(answer);
        Some(())
    }

    async fn run_client(&self, mut dice: Dice) {
        while !self.is_over.get() {
            sleep(Duration::from_millis(rounds(5, 40))).await;
            let id = self.calls.replace(self.calls.get() + 1);
            let (key, value) = (format!("k{}", dice.within(0..KEYS)), format!("v{id:0200}"));
            let put = json!({"key": key, "value": value, "prev_kv": true});
            let version = dice.within(0..3);
            let (operation, method, request) = match dice.within(0..5) {
                0 => (Operation::get(&key), "kv/range", json!({"key": key})),
                1 => (Operation::put(&key, &value), "kv/put", put),
                2 => (Operation::delete(&key), "kv/deleterange", json!({"key": key})),
                _ => {
                    let compare = json!([{"key": key, "version": version}]);
                    let request = json!({"compare": compare, "success": [{"request_put": put}], "failure": [{"request_range": {"key": key}}]});
                    (Operation::compare_and_set(&key, version, &value), "kv/txn", request)
                }
            };
            let ticket = self.recorder.invoke(id, operation.clone());
            let Some(response) = self.call(&mut dice, method, request).await else { continue };
            let answer = to_answer(&operation, &response);
            let written = match answer {
                Answer::Written { .. } => Some(Some(value)),
                Answer::Deleted { found: Some(true) } => Some(None),
                _ => None,
            };
            self.writes.borrow_mut().extend(written.map(|value| (revision(&response), key, value)));
            ticket.ok(answer);
        }
    }

    /// Lets leases expire with two keys each, reads all keys now and in the past, and compacts.
    async fn run_upkeep(&self, mut dice: Dice) {
        for lease in (1_u64..).take_while(|_| !self.is_over.get()) {
            sleep(Duration::from_millis(200)).await;
            self.call(&mut dice, "lease/grant", json!({"ID": lease, "TTL": 2})).await;
            let puts = ["a", "b"]
                .map(|half| json!({"request_put": {"key": format!("leased/{lease}{half}"), "lease": lease}}));
            self.call(&mut dice, "kv/txn", json!({"success": puts})).await;
            for at in [0, self.anchor.get()] {
                let mut request = all_keys();
                request["revision"] = at.into();
                let Some(response) = self.call(&mut dice, "kv/range", request).await else { continue };
                let keys = list(&response["kvs"]).iter().map(|kv| (text(&kv["key"]), text(&kv["value"])));
                self.snapshots
                    .borrow_mut()
                    .push((if at == 0 { revision(&response) } else { at }, keys.collect()));
            }
            let anchor = self.anchor.get();
            if self.call(&mut dice, "kv/compaction", json!({"revision": anchor})).await.is_some() {
                self.compacted.set(anchor);
            }
        }
    }

    /// Changes nodes all the time, and resumes where its last event or notification left it. All but the anchor also dawdle.
    async fn run_watcher(&self, pace: WatcherPace, mut dice: Dice) -> Vec<WatchSpan> {
        let is_anchor = pace == WatcherPace::Anchor;
        let mut spans = vec![WatchSpan { after: 1, through: 1, events: Vec::new() }];
        loop {
            let span = spans.last_mut().expect("there is one");
            if span.events.iter().any(|event| event.key == "end") || !is_anchor && self.is_over.get() {
                return spans;
            }
            sleep(Duration::from_millis(if is_anchor { 20 } else { dice.within(0..4).pow(3) * 30 })).await;
            if pace == WatcherPace::Late && self.compacted.get() <= span.through + 1 {
                continue;
            }
            let (node, responses) = (&self.nodes[dice.within(0..3) as usize], dice.within(1..40));
            let opening = node.try_watch(span.through + 1, json!({"progress_notify": true}));
            let Ok(Some(mut stream)) = timeout(CALL_TIMEOUT, opening).await else { continue };
            let compacted = span.follow(&mut stream, responses).await;
            if is_anchor {
                self.anchor.set(span.through);
                self.expired_keys.set(span.events.iter().filter(|event| is_expiry(event)).count());
            }
            if let Some(first) = compacted {
                assert!(first > span.through + 1, "{first} is compacted, but not {}", span.through + 1);
                self.has_met_compaction.set(true);
                spans.push(WatchSpan { after: first - 1, through: first - 1, events: Vec::new() });
            }
        }
    }

    fn check_against(&self, order: &[Event]) {
        let mut states = vec![Keys::new(); 2];
        for changes in order.chunk_by(|one, next| one.revision == next.revision) {
            assert_eq!(changes[0].revision, states.len() as u64, "a revision is missing or repeated");
            let mut keys = states[states.len() - 1].clone();
            for Event { revision, key, value, previous } in changes {
                assert_eq!(keys.remove(key), *previous, "{key} before revision {revision}");
                keys.extend(value.clone().map(|value| (key.clone(), value)));
            }
            assert_eq!(
                changes.len(),
                if changes[0].key.starts_with("leased/") { 2 } else { 1 },
                "{changes:?}"
            );
            states.push(keys);
        }
        let changes = order.iter().map(|it| (it.revision, it.key.clone(), it.value.clone())).collect_set();
        assert_eq!(
            self.writes.borrow().iter().find(|write| !changes.contains(write)),
            None,
            "it has no event"
        );
        for (revision, keys) in &*self.snapshots.borrow() {
            assert_eq!(*keys, states[*revision as usize], "at revision {revision}");
        }
        assert!(order.iter().any(is_expiry), "no lease has ended");
    }
}

impl WatchSpan {
    /// Takes some responses, and asks for progress after each. Returns the revision to go on with if the watcher is cancelled.
    async fn follow(&mut self, stream: &mut WatchStream, responses: u64) -> Option<u64> {
        for _ in 0..responses {
            let response = timeout(CALL_TIMEOUT, stream.next()).await.ok()??;
            if response["canceled"] == true {
                return Some(number(&response["compact_revision"]));
            }
            let changes = events(&response);
            let (first, last) = match (changes.first(), changes.last()) {
                (Some(first), Some(last)) => (first.revision - 1, last.revision),
                _ => (revision(&response), revision(&response)),
            };
            assert!(first >= self.through, "after revision {}: {response}", self.through);
            self.through = last;
            self.events.extend(changes);
            stream.request_progress().await?;
        }
        None
    }
}

fn to_answer(operation: &Operation, response: &Value) -> Answer {
    let written = |put: &Value| Answer::Written { version: Some(number(&put["prev_kv"]["version"]) + 1) };
    match (operation, &response["kvs"][0], &response["responses"][0]) {
        (Operation::Get { .. }, Value::Null, _) => Answer::Absent,
        (Operation::Get { .. }, kv, _) => Answer::value(text(&kv["value"]), number(&kv["version"])),
        (Operation::Put { .. }, ..) => written(response),
        (Operation::Delete { .. }, ..) => Answer::Deleted { found: Some(response["deleted"] == 1) },
        (.., result) if response["succeeded"] == true => written(&result["response_put"]),
        (.., result) => {
            Answer::Mismatch { actual: Some(number(&result["response_range"]["kvs"][0]["version"])) }
        }
    }
}
