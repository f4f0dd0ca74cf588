//! How long a move blocks writers of its shard: complete nodes in virtual time, with clients on the simulated network too.
//!
//! A message takes up to two milliseconds, a sync takes two, and computation takes no time. The result is thus the time
//! spent waiting for messages, commits and timers. `flotilla bench move` measures it with a gigabyte in real time.

use super::world::{TEST_TIMEOUT, at_rest, keys};
use crate::fleet::{Fleet, eventually};
use crate::settings::{NODES, SHARDS, Settings};
use crate::virtual_time::{self, Connection};
use common::task::SpawnBoxed;
use hyper::Request;
use serde_json::Value;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const MOVES: usize = 20;
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// What the shard holds: a copy of it takes several pieces.
const KEYS: usize = 64;
const VALUE_BYTES: usize = 4 << 10;

const WRITERS: usize = 4;
const SHARD: u32 = 7;

/// A fleet of two groups.
async fn start() -> Fleet {
    raftstore::seed(7);
    let fleet = Fleet::prepare(Settings::groups(2));
    virtual_time::add_latency(&fleet);
    virtual_time::start(&fleet).await;
    fleet
}

async fn map(connection: &mut Connection) -> Value {
    connection.get_json("/v1/cluster/map").await
}

async fn arrival(connection: &mut Connection, to: u64) {
    while at_rest(&map(connection).await, SHARD) != Some((to, to)) {
        sleep(Duration::from_millis(10)).await;
    }
}

/// While a shard moves back and forth under writes, acknowledged writes are never more than 50 ms apart.
#[tokio::test(start_paused = true)]
async fn moves_have_writers_wait_for_50_ms_at_most() {
    let fleet = start().await;
    let keys: Arc<Vec<String>> = Arc::new(
        keys(KEYS).into_iter().filter(|key| proto::shard_of(key.as_bytes(), SHARDS).0 == SHARD).collect(),
    );
    assert_eq!(keys.len(), KEYS);
    let mut operator = Connection::open(&fleet, 1).await;
    let value = vec![b'x'; VALUE_BYTES];
    for key in &*keys {
        operator.done(Request::put(format!("/v1/kv/{key}")), value.clone()).await;
    }

    let written = Arc::new(Mutex::new(VecDeque::new()));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let mut connection = Connection::open(&fleet, NODES[writer % NODES.len()]).await;
        let (keys, written, value) = (keys.clone(), written.clone(), value.clone());
        writers.spawn_boxed(async move {
            for key in keys.iter().cycle().skip(writer * KEYS / WRITERS) {
                connection.done(Request::put(format!("/v1/kv/{key}")), value.clone()).await;
                written.lock().unwrap().push_back(Instant::now());
            }
        });
    }
    let mut pauses = Vec::new();
    for _ in 0..MOVES {
        let (from, _) = at_rest(&map(&mut operator).await, SHARD).unwrap();
        let to = 3 - from;
        written.lock().unwrap().clear();
        let request = Request::post(format!("/v1/cluster/shards/{SHARD}/move"));
        let request = request.header("content-type", "application/json");
        operator.done(request, format!(r#"{{"to":{to}}}"#)).await;
        timeout(TEST_TIMEOUT, arrival(&mut operator, to)).await.expect("the shard arrives");
        let arrived = Instant::now();
        eventually("the shard is written again", async || {
            (written.lock().unwrap().back() > Some(&arrived)).then_some(())
        })
        .await;
        let written = written.lock().unwrap();
        let gaps = written.iter().zip(written.iter().skip(1)).map(|(before, after)| *after - *before);
        pauses.push(gaps.max().unwrap());
        assert!(writers.try_join_next().is_none(), "a writer has ended");
    }
    println!("longest time without an acknowledged write, in each move: {pauses:?}");
    assert!(pauses.iter().max() <= Some(&PAUSE_MAX), "{pauses:?}");
    writers.shutdown().await;
    drop(operator);
    fleet.tear_down().await;
}

/// However low the throttle, a shard arrives with one copy although its values are rewritten meanwhile; and a new throttle
/// setting applies at once.
#[tokio::test(start_paused = true)]
async fn a_slow_copy_comes_to_its_end() {
    let fleet = start().await;
    let keys = keys(KEYS).into_iter().filter(|key| proto::shard_of(key.as_bytes(), SHARDS).0 == SHARD);
    let keys: Vec<String> = keys.collect();
    let mut operator = Connection::open(&fleet, 1).await;
    let write_all = async |operator: &mut Connection| {
        for key in &keys {
            operator.done(Request::put(format!("/v1/kv/{key}")), vec![b'x'; VALUE_BYTES]).await;
        }
    };
    write_all(&mut operator).await;
    let throttle = async |operator: &mut Connection, bytes: u64| {
        let request = Request::put("/v1/cluster/moves").header("content-type", "application/json");
        operator.done(request, format!(r#"{{"copy_bytes_per_second":{bytes},"moves_max":4}}"#)).await;
    };
    for (bytes_per_second, raised) in [(4_000, None), (8, Some(1 << 20))] {
        throttle(&mut operator, bytes_per_second).await;
        let (from, _) = at_rest(&map(&mut operator).await, SHARD).unwrap();
        let (to, began) = (3 - from, Instant::now());
        let request = Request::post(format!("/v1/cluster/shards/{SHARD}/move"));
        let request = request.header("content-type", "application/json");
        operator.done(request, format!(r#"{{"to":{to}}}"#)).await;
        sleep(Duration::from_secs(30)).await;
        write_all(&mut operator).await;
        if let Some(bytes_per_second) = raised {
            throttle(&mut operator, bytes_per_second).await;
        }
        let twice = 2 * (KEYS * VALUE_BYTES) as u64 / bytes_per_second.max(4_000);
        let most = if raised.is_some() { Duration::from_secs(60) } else { Duration::from_secs(2 * twice) };
        timeout(most, arrival(&mut operator, to)).await.expect("the shard arrives");
        println!("{bytes_per_second} bytes a second, raised to {raised:?}: {:?}", began.elapsed());
    }
}
