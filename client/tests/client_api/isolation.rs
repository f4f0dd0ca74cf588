//! A group without a quorum delays only the calls for its own keys, and retry loops end.

use crate::network::{Network, SHARDS};
use flotilla_client::{
    Client, Config, Error, FailureOutcome, Operation, Range, Request, Response, Transport, TransportError,
    WritePrecondition,
};
use futures_util::future::{BoxFuture, join_all};
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// Node 1 leads two groups, of which the second has no quorum. Returns keys of the first and of the second.
async fn two_groups() -> (Network, Client, [Vec<String>; 2]) {
    let network = Network::calm();
    {
        let mut state = network.state();
        (state.owners, state.forwarding) = ([1, 1, 2, 2], true);
        state.leaders.insert(2, 1);
        state.stalled.insert(2);
    }
    let keys = |is_dead| {
        let keys = (0..).map(|number| format!("k{number}"));
        keys.filter(|key| (proto::shard_of(key.as_bytes(), SHARDS).0 >= 2) == is_dead).take(100).collect()
    };
    let client = network.client().await;
    (network, client, [keys(false), keys(true)])
}

async fn time<T>(call: impl Future<Output = Result<T, Error>>) -> Duration {
    let began = Instant::now();
    call.await.expect("its group is healthy");
    began.elapsed()
}

/// A write that shares its batch with a stalled group waits for half a second, and takes effect once.
#[tokio::test(start_paused = true)]
async fn a_stalled_batch_is_split() {
    let (network, client, [healthy, dead]) = two_groups().await;
    let (took, failed) = tokio::join!(time(client.append(&healthy[0], "x")), client.put(&dead[0], "v"));
    assert_eq!(network.state().batches[0], (1, 2));
    assert!(took < SECOND * 6 / 10 && failed.is_err(), "{took:?}");
    assert_eq!(network.value(&healthy[0]), "x");
}

/// A scan, whose reply could be large, does not lengthen that wait.
#[tokio::test(start_paused = true)]
async fn a_stalled_scan_is_split_off_as_soon() {
    let (_network, client, [healthy, dead]) = two_groups().await;
    // Scans go to any node, so these meet the write at its leader.
    let mut scans = [(); 12].map(|()| client.scan(Range::prefix(format!("{{{}}}", dead[0]))));
    let scans = join_all(scans.iter_mut().map(|scan| scan.next_page()));
    let (took, _) = tokio::join!(time(client.put(&healthy[0], "v")), scans);
    assert!((SECOND / 2..SECOND * 6 / 10).contains(&took), "{took:?}");
}

/// More callers than may be in flight ask a stalled group, with every kind of call. Other calls do not wait for them.
#[tokio::test(start_paused = true)]
async fn a_stalled_group_keeps_to_its_share() {
    let (_network, client, [healthy, dead]) = two_groups().await;
    for number in 0..6_000 {
        let (client, key, other) = (client.clone(), dead[number % 100].clone(), healthy[0].clone());
        common::task::spawn(async move {
            loop {
                match number % 100 {
                    0 => drop(client.scan(Range::prefix("k")).next_page().await),
                    1 => drop(client.get_many([other.clone(), key.clone()]).await),
                    2..10 => drop(client.put(&key, "v").await),
                    _ => drop(client.get(&key).await),
                }
            }
        });
    }
    sleep(3 * SECOND).await;
    for key in &healthy {
        let many = async { client.get_many([key.clone(), healthy[0].clone()]).await.remove(0) };
        let took = [time(client.put(key, "v")).await, time(client.get(key)).await, time(many).await];
        assert!(took.iter().all(|took| *took < SECOND / 20), "{took:?}");
        sleep(SECOND / 4).await;
    }
}

/// Groups share batches again once they have answered promptly for a while.
#[tokio::test(start_paused = true)]
async fn isolation_ends() {
    let (network, client, [healthy, dead]) = two_groups().await;
    let both = async || {
        let puts = [&healthy[0], &dead[0]].map(|key| Operation::put(key, "v", WritePrecondition::Any));
        client.batch(puts).await;
        network.state().batches.last().unwrap().1
    };
    both().await;
    network.state().stalled.clear();
    assert_eq!(both().await, 1);
    sleep(11 * SECOND).await;
    both().await;
    assert_eq!(both().await, 2);
}

/// Work on a group without a quorum ends after 3 s, further work at once, and slow work on another group never.
#[tokio::test(start_paused = true)]
async fn an_outage_is_found_once() {
    let (network, client, [healthy, dead]) = two_groups().await;
    let began = Instant::now();
    join_all(dead.iter().map(|key| client.unless_group_is_down(key, pending::<()>()))).await;
    let found = Instant::now();
    let error = client.unless_group_is_down(&dead[1], pending::<()>()).await.unwrap_err();
    assert!(found - began < 3 * SECOND && found == Instant::now(), "{:?}", began.elapsed());
    assert!(error.retryable() && error.to_string().contains("g2 does not answer"), "{error}");
    client.unless_group_is_down(&healthy[0], sleep(20 * SECOND)).await.unwrap();
    network.state().stalled.clear();
    sleep(3 * SECOND).await;
    client.check_group(&dead[0]).unwrap();
}

/// A key that does not answer says nothing about its group while another shard of the group answers.
#[tokio::test(start_paused = true)]
async fn one_stuck_shard_is_no_outage() {
    let (network, client, [healthy, _]) = two_groups().await;
    network.state().moving.insert(proto::shard_of(healthy[0].as_bytes(), SHARDS).0);
    client.unless_group_is_down(&healthy[0], sleep(20 * SECOND)).await.unwrap();
}

/// Nodes without a controller, which cannot tell whether a space other than the default one exists.
#[derive(Debug)]
struct WithoutController(Network);

impl Transport for WithoutController {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        if !request.path.starts_with("/v1/spaces/") {
            return self.0.send(request);
        }
        let body = r#"{"code":"unavailable","retryable":true,"outcome":"none"}"#.into();
        Box::pin(ready(Ok(Response { status: 503, body, ..Response::default() })))
    }
}

/// A space that does not answer says nothing about a group, which the work in other spaces would then leave out.
#[tokio::test(start_paused = true)]
async fn an_unknown_space_is_no_outage() {
    let network = Network::calm();
    let builder = network.builder(Config::default()).transport(Arc::new(WithoutController(network.clone())));
    let client = builder.connect().await.unwrap();
    client.space("unknown").unless_group_is_down("k", sleep(20 * SECOND)).await.unwrap();
    client.check_group("k").unwrap();
}

/// A loop that never succeeds backs off, and ends after three deadlines with its action and its outcome.
#[tokio::test(start_paused = true)]
async fn retry_loops_end() {
    let client = Network::calm().client().await;
    for (mut retries, outcome) in [
        (client.conflict_retries("count"), FailureOutcome::None),
        (client.idempotent_retries("count"), FailureOutcome::Unknown),
    ] {
        let (began, mut result) = (Instant::now(), Ok(()));
        for _ in 0..400 {
            result = retries.begin_attempt().await;
        }
        let error = result.unwrap_err();
        assert_eq!((began.elapsed().as_secs(), error.outcome()), (30, outcome));
        assert!(error.to_string().contains("cannot count within 30s"), "{error}");
    }
}
