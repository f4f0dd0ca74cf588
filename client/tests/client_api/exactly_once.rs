//! Each write takes effect as the client reports: once on success, never on a failure without effect, at most once if the
//! outcome is unknown.

use crate::machine::SESSION_TTL;
use crate::network::{Faults, Network};
use common::btree::CollectBTree;
use flotilla_client::{Client, Config, Error, FailureOutcome, IDLE_MAX, Version, WritePrecondition};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;
use test_support::rounds;

pub(crate) const LATE_MAX: Duration = Duration::from_secs(8);

/// Runs `test` in simulated time, on a runtime that no task of an earlier run shares.
pub(crate) fn run<F: Future<Output = ()>>(test: F) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime of one thread").block_on(test);
}

/// A network with every kind of fault, at rates drawn from the seed. Seeds that are an odd stride apart reach every rate.
pub(crate) fn stormy(seed: u64) -> Network {
    let level = |shift: u32| ((seed >> shift) % 4) as f64 / 3.0;
    let faults = Faults {
        refuse_connection: 0.1 * level(0),
        drop_request: 0.1 * level(2),
        drop_reply: 0.15 * level(4),
        duplicate: 0.3 * level(1),
        late_max: LATE_MAX,
        delay_max: Duration::from_millis(26),
        bytes_per_second: None,
        item_refused: 0.1 * level(3),
        item_forgotten: 0.1 * level(5),
        change_leader: 0.05,
    };
    Network::new(seed, faults)
}

#[derive(Default)]
struct Tally {
    done: usize,
    none: usize,
    unknown: usize,
}

/// Appends `count` tokens to `key` sequentially, and returns each with its reported outcome.
async fn append_tokens(
    client: &Client,
    key: &str,
    writer: usize,
    count: usize,
) -> Vec<(String, Option<FailureOutcome>)> {
    let mut outcomes = Vec::new();
    for number in 0..count {
        let token = format!("<{writer}:{number}>");
        let result = client.append(key, &token).await;
        outcomes.push((token, result.err().map(|error| error.outcome())));
    }
    outcomes
}

/// Compares the outcomes reported to writers with the stored value.
fn check(seed: u64, value: &str, outcomes: &[(String, Option<FailureOutcome>)], tally: &mut Tally) {
    for (token, outcome) in outcomes {
        let times = value.matches(token.as_str()).count();
        let (counter, allowed) = match outcome {
            None => (&mut tally.done, 1..=1),
            Some(FailureOutcome::None) => (&mut tally.none, 0..=0),
            Some(FailureOutcome::Unknown) => (&mut tally.unknown, 0..=1),
        };
        *counter += 1;
        assert!(allowed.contains(&times), "seed {seed}: {token} said {outcome:?}, found {times} times");
    }
    let places: Vec<usize> = outcomes
        .iter()
        .filter(|(_, outcome)| outcome.is_none())
        .map(|(token, _)| value.find(token.as_str()).expect("just counted"))
        .collect();
    assert!(places.is_sorted(), "seed {seed}: a writer's appends are out of order: {value}");
}

/// With lost, duplicated, delayed and reordered messages, leader changes and lost replies, over hundreds of runs, every
/// append takes effect as reported and in its caller's order.
#[test]
fn storms_do_not_repeat_or_lose_writes() {
    let (mut tally, stride) = (Tally::default(), rounds(1, 5));
    for seed in (0..800).step_by(stride) {
        run(async {
            let network = stormy(seed);
            let config = Config { seed: Some(seed), deadline: Duration::from_secs(4), ..Config::default() };
            let Ok(client) = network.builder(config).connect().await else { return };
            let writers = (0..6).map(|writer| {
                let client = client.clone();
                async move { append_tokens(&client, ["a", "b", "c"][writer % 3], writer, 6).await }
            });
            let outcomes = join_all(writers).await;
            tokio::time::sleep(LATE_MAX * 2).await;
            for (writer, outcomes) in outcomes.iter().enumerate() {
                check(seed, &network.value(["a", "b", "c"][writer % 3]), outcomes, &mut tally);
            }
        });
    }
    // The storm must have been one, and not so strong that nothing was left to prove.
    assert!(tally.done * stride > 10_000, "writes that succeeded: {}", tally.done);
    assert!(tally.unknown > 20, "writes with unknown outcome: {}", tally.unknown);
    assert!(tally.none * stride > 20, "writes without effect: {}", tally.none);
}

/// The same holds when the server expires its sessions between fault periods, as it does with idle ones.
#[test]
fn writes_apply_once_across_expired_sessions() {
    let mut tally = Tally::default();
    let mut sessions = BTreeSet::new();
    let stride = rounds(1, 3);
    for seed in (0..200).step_by(stride) {
        run(async {
            let network = stormy(seed);
            let config = Config { seed: Some(seed), deadline: Duration::from_secs(4), ..Config::default() };
            let Ok(client) = network.builder(config).connect().await else { return };
            for round in 0..4 {
                let writers = (0..4).map(|writer| {
                    let client = client.clone();
                    async move { append_tokens(&client, "k", round * 10 + writer, 4).await }
                });
                let outcomes = join_all(writers).await;
                // All late copies have arrived by then. Every other pause is a long one.
                tokio::time::sleep(if round % 2 == 0 { LATE_MAX * 2 } else { SESSION_TTL }).await;
                network.state().machine.forget_sessions();
                let value = network.value("k");
                outcomes.iter().for_each(|outcomes| check(seed, &value, outcomes, &mut tally));
            }
            sessions.extend(network.state().machine.applied.iter().map(|stamp| stamp.client));
        });
    }
    assert!(tally.done * stride > 10_000, "writes that succeeded: {}", tally.done);
    assert!(sessions.len() * stride > 600, "sessions that took over: {}", sessions.len());
}

/// Callers that cancel mid-call leave at most one copy of their write, and do not block later writes.
#[test]
fn dropped_calls_take_effect_at_most_once() {
    let mut abandoned = 0;
    for seed in 0..200 {
        run(async {
            let network = stormy(seed);
            let config = Config { seed: Some(seed), ..Config::default() };
            let client = network.builder(config).connect().await.unwrap();
            let writers = (0..20u64).map(|writer| {
                let client = client.clone();
                async move {
                    let token = format!("<{writer}>");
                    let call_timeout = Duration::from_millis(writer * (seed % 7));
                    let ended = tokio::time::timeout(call_timeout, client.append("k", &token)).await;
                    (token, ended.is_err())
                }
            });
            let tokens = join_all(writers).await;
            let last = client.append("k", "<last>").await;
            tokio::time::sleep(LATE_MAX * 2).await;
            let value = network.value("k");
            for (token, dropped) in &tokens {
                abandoned += usize::from(*dropped);
                assert!(value.matches(token.as_str()).count() <= 1, "seed {seed}: {token} in {value}");
            }
            assert!(last.is_err() || value.matches("<last>").count() == 1, "seed {seed}: {value}");
        });
    }
    assert!(abandoned > 500, "calls that were dropped: {abandoned}");
}

/// The client transparently replaces a session that expired with no write in flight.
#[tokio::test(start_paused = true)]
async fn a_forgotten_session_is_replaced() {
    let network = Network::calm();
    let client = network.client().await;
    for round in 1..=5u64 {
        let written = client.append("k", "x").await.unwrap();
        assert_eq!((written.version, written.length), (Version(round), round));
        network.state().machine.forget_sessions();
    }
    let clients = network.state().machine.applied.iter().map(|stamp| stamp.client).collect_set();
    assert_eq!(clients.len(), 5, "each time under a session of its own");
}

/// A write whose sequence the server considers closed had no effect: it is sent again in a new session.
#[tokio::test(start_paused = true)]
async fn a_closed_window_is_replaced() {
    let network = Network::calm();
    let client = network.client().await;
    client.append("k", "x").await.unwrap();
    network.state().machine.close_windows();
    assert_eq!(client.append("k", "y").await.unwrap().length, 2);
    let applied = network.state().machine.applied.clone();
    assert_ne!(applied[0].client, applied[1].client);
    assert_eq!((network.value("k"), applied.len()), ("xy".into(), 2));
}

/// A write that may have taken effect under a session that is gone is reported as unknown, never sent again
/// under another stamp.
#[tokio::test(start_paused = true)]
async fn an_unsettled_write_is_never_restamped() {
    let network = Network::calm();
    let client = network.client().await;
    client.append("k", "first").await.unwrap();
    network.state().faults.drop_reply = 1.0;
    let call = common::task::spawn({
        let client = client.clone();
        async move { client.append("k", "<second>").await }
    });
    while !network.value("k").contains("<second>") {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    network.state().faults.drop_reply = 0.0;
    network.state().machine.forget_sessions();
    let error = call.await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Indeterminate { .. }), "{error}");
    assert_eq!((error.outcome(), error.retryable()), (FailureOutcome::Unknown, false));
    assert_eq!(network.value("k"), "first<second>");
    client.append("k", "<third>").await.unwrap();
    assert_eq!(network.value("k"), "first<second><third>");
}

/// A retry gets the cached reply of the first attempt, including rejections.
#[tokio::test(start_paused = true)]
async fn a_retry_gets_the_cached_reply() {
    let network = Network::calm();
    let client = network.client().await;
    client.put("k", "v").await.unwrap();
    network.state().faults.drop_reply = 1.0;
    let healed = network.clone();
    common::task::spawn(async move {
        while healed.state().machine.applied.len() < 3 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        healed.state().faults.drop_reply = 0.0;
    });
    let calls = (
        client.put_if("k", "w", WritePrecondition::Version(Version(1))),
        client.put_if("l", "w", WritePrecondition::Present),
    );
    let (done, refused) = tokio::join!(calls.0, calls.1);
    assert_eq!(done.unwrap().version, Version(2));
    assert_eq!(refused.unwrap_err(), Error::VersionMismatch { current: Version(0) });
    assert_eq!(network.state().machine.applied.len(), 3, "each was applied once");
}

/// After some idle minutes the client starts a new session, before servers would expire the old one.
#[tokio::test(start_paused = true)]
async fn an_idle_client_begins_a_new_session() {
    let network = Network::calm();
    let client = network.client().await;
    client.append("k", "x").await.unwrap();
    client.append("k", "x").await.unwrap();
    tokio::time::sleep(IDLE_MAX).await;
    client.append("k", "x").await.unwrap();
    let applied = network.state().machine.applied.clone();
    assert_eq!(applied[0].client, applied[1].client);
    assert_ne!(applied[1].client, applied[2].client);
    assert_eq!(network.value("k"), "xxx");
}

/// An abandoned write does not hold back the lowest open sequence, so servers may free its cached reply.
#[tokio::test(start_paused = true)]
async fn abandoned_writes_are_closed() {
    let network = Network::calm();
    let client = network.client().await;
    client.append("k", "x").await.unwrap();
    network.state().hung.insert(1);
    let abandoned = tokio::time::timeout(Duration::from_millis(50), client.append("k", "lost")).await;
    assert!(abandoned.is_err());
    network.state().hung.clear();
    client.append("k", "y").await.unwrap();
    client.append("k", "z").await.unwrap();
    let last = *network.state().machine.applied.last().unwrap();
    assert_eq!((last.sequence.0, last.lowest_open.0), (4, 4));
    assert_eq!(network.value("k"), "xyz");
}
