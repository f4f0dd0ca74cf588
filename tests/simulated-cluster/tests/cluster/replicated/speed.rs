//! How long a write takes: whole nodes in virtual time, whose clients reach them over the simulated network
//! as well.
//!
//! A message takes up to two milliseconds, a sync takes two, and computation takes no time. The result is thus the time that
//! requests wait for each other, a heartbeat or a timer. To measure in real time, run this on an idle machine: `cargo test
//! -p simulated-cluster --test cluster speed -- --ignored`.

use super::birth;
use super::cluster::{examine, one_group};
use crate::history::History;
use crate::request::{Seen, What};
use crate::settings::Settings;
use crate::virtual_time::{self, Connection};
use std::time::Duration;
use tokio::time::Instant;

/// How many puts are timed, one after the other, and how long one may take on average.
const PUTS: u32 = 1_000;
const PUT_TIME_MAX: Duration = Duration::from_micros(33_300);

/// Puts a value under the request's own name; the key's version then.
async fn put(connection: &mut Connection, key: &str, name: u32, value: &str) -> u64 {
    let request = hyper::Request::put(format!("/v1/kv/{key}")).header("idempotency-key", name.to_string());
    let answer = connection.done(request, value.to_owned()).await;
    answer.headers()["flotilla-version"].to_str().unwrap().parse().unwrap()
}

/// Times puts of one client, which asks one node after the other.
async fn time_puts(settings: Settings) {
    let seed = settings.seed;
    raftstore::seed(seed);
    let fleet = birth::fleet(settings).await;
    virtual_time::add_latency(&fleet);
    virtual_time::start(&fleet).await;
    let mut connections = Vec::new();
    for node in fleet.founders() {
        connections.push(Connection::open(&fleet, node).await);
    }
    let history = History::new();
    let timed = async {
        let (begun, ways) = (Instant::now(), connections.len());
        for number in 0..PUTS {
            let value = number.to_string();
            let invocation = history.invoke(1, "k", What::Put(value.clone()));
            let version = put(&mut connections[number as usize % ways], "k", number, &value).await;
            history.complete(invocation, Seen { version, value: None });
        }
        let each = begun.elapsed() / PUTS;
        println!("{each:?} for each put");
        assert!(each <= PUT_TIME_MAX, "{each:?} for each put");
        history.check();
    };
    history.kept(seed, timed).await;
    drop(connections);
    fleet.tear_down().await;
}

/// Speed: a thousand puts, one after the other, take at most 33.3 ms each.
#[tokio::test(start_paused = true)]
async fn speed() {
    time_puts(one_group(5, 50)).await;
}

/// Speed with snapshots: the same while snapshots are made.
#[tokio::test(start_paused = true)]
async fn speed_with_snapshots() {
    time_puts(one_group(5, 51).with_snapshots()).await;
}

/// The same by the machine's own clock.
async fn time_puts_really(settings: Settings) {
    examine(settings, async |cluster| {
        let (mut clerk, begun) = (cluster.clerk(), Instant::now());
        for number in 0..PUTS {
            clerk.put("k", &number.to_string()).await;
        }
        let each = begun.elapsed() / PUTS;
        println!("{each:?} for each put");
        assert!(each <= PUT_TIME_MAX, "{each:?} for each put");
    })
    .await;
}

/// Speed, by the machine's own clock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a machine that does nothing else"]
async fn speed_by_the_wall_clock() {
    time_puts_really(one_group(5, 52)).await;
}

/// Speed with snapshots, by the machine's own clock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a machine that does nothing else"]
async fn speed_with_snapshots_by_the_wall_clock() {
    time_puts_really(one_group(5, 53).with_snapshots()).await;
}
