//! Redis' commands with many items or many keys, beside other clients.

use crate::support::{ClusterExt, RedisConnection, one_node, start_redis, until};
use client::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tests::Shape;
use tokio::time::sleep;

/// Where the head of the key `user:7` is in the store.
const PLACE: &str = "acc910{user:7}";

/// Sends a command that is too long for one line.
async fn send_long(redis: &mut RedisConnection, command: &str) {
    let words: Vec<String> = command.split(' ').map(|word| format!("${}\r\n{word}", word.len())).collect();
    redis.send(&format!("*{}\r\n{}", words.len(), words.join("\r\n"))).await;
}

async fn call_long(redis: &mut RedisConnection, command: &str) -> String {
    send_long(redis, command).await;
    redis.reply().await
}

fn joined(numbers: impl Iterator<Item = usize>, word: impl Fn(usize) -> String) -> String {
    numbers.map(word).collect::<Vec<_>>().join(" ")
}

fn numbers(numbers: impl Iterator<Item = usize>) -> String {
    joined(numbers, |number| number.to_string())
}

/// Commands take 10,000 keys, and a transaction or a pipeline more bytes than one log entry has. What exceeds a limit writes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn commands_take_many_keys() {
    let (_cluster, ports) = start_redis(one_node()).await;
    let redis = &mut RedisConnection::open(&ports.address(0)).await;
    let (keys, pairs) = (joined(0..10_000, |n| format!("k{n}")), joined(0..10_000, |n| format!("k{n} {n}")));
    assert_eq!(call_long(redis, &format!("MSETNX {pairs}")).await, ":1");
    assert_eq!(call_long(redis, &format!("MGET {keys}")).await, numbers(0..10_000));
    assert_eq!(call_long(redis, &format!("UNLINK {keys} k0 none")).await, ":10000");
    assert_eq!(redis.call("DBSIZE").await, ":0");

    let large = "x".repeat(900_000);
    let mset = |tag: &str| format!("MSET {}", joined(0..3, |n| format!("{tag}{n} {large}")));
    assert_eq!(call_long(redis, &mset("spread")).await, "+OK");
    assert!(call_long(redis, &mset("{one}")).await.starts_with("-ERR too large for one atomic step"));
    assert_eq!(redis.call("EXISTS spread0 spread1 spread2 {one}0 {one}1 {one}2").await, ":3");
    redis.send("SETRANGE {one}0 899999 x\r\nSETRANGE {one}1 899999 x").await;
    assert_eq!([redis.reply().await, redis.reply().await], [":900000"; 2]);
    assert!((900_000..901_000).contains(&redis.integer("MEMORY USAGE {one}0").await));
    assert_eq!(redis.call("MEMORY USAGE none SAMPLES 0").await, "$-1");
}

/// Large pops get through while two other nodes push to the list without a pause, and every item arrives once and in order.
#[tokio::test(flavor = "multi_thread")]
async fn large_pops_get_past_busy_producers() {
    let (_cluster, ports) = start_redis(Shape::default()).await;
    let redis = &mut RedisConnection::open(&ports.address(0)).await;
    assert_eq!(call_long(redis, &format!("LPUSH jobs {}", numbers(0..10_000))).await, ":10000");
    let is_done = AtomicBool::new(false);
    let produce = async |node: u16| {
        let (mut producer, mut pushed) = (RedisConnection::open(&ports.address(node)).await, 0);
        while !is_done.load(Relaxed) {
            assert!(producer.integer("LPUSH jobs late").await > 0);
            pushed += 1;
        }
        pushed
    };
    let consume = async {
        until("the producers push", async || {
            let mut redis = RedisConnection::open(&ports.address(0)).await;
            redis.integer("LLEN jobs").await > 10_010
        })
        .await;
        assert_eq!(redis.call("LRANGE jobs -5000 -1").await, numbers((0..5_000).rev()));
        assert_eq!(redis.call("RPOP jobs 5000").await, numbers(0..5_000));
        is_done.store(true, Relaxed);
    };
    let (first, second, ()) = tokio::join!(produce(1), produce(2), consume);
    assert_eq!(redis.integer("LLEN jobs").await, 5_000 + first + second);
}

/// A pop that waits holds up no writer of another key, and takes nothing once its client has left; nor do the commands behind it
/// run. A transaction that has committed its first step commits the others, too. The sweep deletes what was popped at the left, and
/// spares what was pushed into the same places since.
#[tokio::test(flavor = "multi_thread")]
async fn pops_lose_nothing_and_leave_nothing() {
    let (cluster, ports) = start_redis(one_node()).await;
    let redis = &mut RedisConnection::open(&ports.address(0)).await;
    assert_eq!(call_long(redis, &format!("RPUSH user:7 {}", numbers(0..3_000))).await, ":3000");
    let store = cluster.client().await.space("redis");
    let reservation = format!("lane/reserved/{PLACE}");
    store.put(&reservation, "another lane").await.expect("the node answers");
    let mut impatient = RedisConnection::open(&ports.address(0)).await;
    let listing = format!("CLIENT LIST ID {}", impatient.integer("CLIENT ID").await);
    impatient.send("RPOP user:7 2500\r\nPING\r\nSET done 1").await;
    let is_running = async || {
        let clients = RedisConnection::open(&ports.address(0)).await.call(&listing).await;
        clients.contains("cmd=rpop") || clients.contains("cmd=set")
    };
    until("the node has read the pop", is_running).await;
    assert_eq!(redis.call("INCR visits").await, ":1");
    // The client's timeout. An end right behind a command is a half-close.
    sleep(Duration::from_millis(200)).await;
    impatient.0.close_output().await;
    for _ in 0..3 {
        assert!(impatient.reply().await.starts_with("-ERR not executed"));
    }
    assert_eq!(redis.call("EXISTS done").await, ":0");

    let mut stepwise = RedisConnection::open(&ports.address(0)).await;
    stepwise.send("MULTI\r\nINCR steps\r\nDBSIZE\r\nLMOVE user:7 user:7 LEFT LEFT\r\nEXEC").await;
    redis.call_until("GET steps", "1").await;
    sleep(Duration::from_millis(200)).await;
    stepwise.0.close_output().await;
    assert_eq!(redis.call("INCR visits").await, ":2");
    store.delete(&reservation).await.expect("the node answers");
    for _ in 0..4 {
        assert!(stepwise.reply().await.starts_with('+'));
    }
    assert_eq!(stepwise.reply().await, ":1 :3 0");

    redis.send("MULTI\r\nLPOP user:7 2500\r\nLPUSH user:7 b a\r\nEXEC").await;
    for _ in 0..3 {
        assert!(redis.reply().await.starts_with('+'));
    }
    assert_eq!(redis.reply().await, format!("{} :502", numbers(0..2_500)));
    let is_swept = async || {
        let items =
            store.scan(Range::prefix(format!("{PLACE}\0"))).collect(503).await.expect("the node answers");
        items.len() == 502
    };
    until("the popped items are deleted", is_swept).await;
    assert_eq!(redis.call("LRANGE user:7 0 -1").await, format!("a b {}", numbers(2_500..3_000)));
}
