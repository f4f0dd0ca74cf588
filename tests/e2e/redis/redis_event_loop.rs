//! Busy connections, whose commands share an event loop's batches and are evaluated on speculative reads.

use crate::redis::redis_faults::statistic;
use crate::support::{ClusterExt, RedisConnection, SecuredCluster, ShapeExt, one_node, start_redis};
use futures_util::future::{join, join_all};
use serde_json::json;
use std::cell::Cell;
use std::time::Duration;
use tests::{Cluster, ProxiedPeerNetwork, Shape, rounds};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::sleep;

/// How many commands the node's event loops have answered. It closes `redis`.
async fn event_loop_commands(redis: RedisConnection) -> u64 {
    statistic(redis, "event_loop_commands_processed:").await
}

/// A new connection that an event loop serves.
async fn open_in_event_loop(address: &str) -> RedisConnection {
    let mut redis = RedisConnection::open(address).await;
    enter_event_loop(&mut redis).await;
    redis
}

/// One command more than a connection needs to enter.
async fn enter_event_loop(redis: &mut RedisConnection) {
    for _ in 0..5 {
        assert_eq!(redis.call("GET absent").await, "$-1");
    }
}

/// Whatever a connection sends in an event loop is answered as on a new connection, and in order.
#[tokio::test(flavor = "multi_thread")]
async fn any_input_is_answered_in_order() {
    let (_cluster, ports) = start_redis(one_node()).await;
    let (address, long) = (ports.address(0), "v".repeat(60_000));
    RedisConnection::open(&address).await.call_until(&format!("SET long {long}"), "+OK").await;
    let cases = [
        ("SET k 1", "+OK"),
        ("INCR k\r\nINCR k\r\nHSET h f v", ":2,:3,:1"),
        ("GET k\r\nGET absent\r\nGET k", "3,$-1,3"),
        ("SET k 4\r\nGET k\r\nINCR k\r\nPING", "+OK,4,:5,+PONG"),
        ("GET k\r\nGET h", "5,-WRONGTYPE Operation against a key holding the wrong kind of value"),
        (
            "INCR k\r\nLPUSH k x\r\nINCR k",
            ":6,-WRONGTYPE Operation against a key holding the wrong kind of value,:7",
        ),
        ("MULTI\r\nINCR k\r\nEXEC", "+OK,+QUEUED,:8"),
        ("SELECT 1\r\nGET k", "+OK,$-1"),
        ("SET brief v EX 1000\r\nSET brief w NX", "+OK,$-1"),
        ("GET brief", "v"),
        ("GET long\r\nGET k", &format!("{long},8")),
        (&format!("SET other {long}\r\nSTRLEN other"), "+OK,:60000"),
        (&["GET k"; 300].join("\r\n"), &["8"; 300].join(",")),
        ("INCR k\r\n*x", ":9,-ERR Protocol error: invalid multibulk length"),
    ];
    for (commands, expected) in cases {
        let mut redis = open_in_event_loop(&address).await;
        redis.send(commands).await;
        for expected in expected.split(',') {
            assert_eq!(redis.reply().await, expected, "{commands:.60}");
        }
    }
    let mut redis = open_in_event_loop(&address).await;
    for piece in ["*2\r\n$4\r\nIN", "CR\r\n$1", "\r\nk\r\n"] {
        redis.0.write(piece).await;
        sleep(Duration::from_millis(10)).await;
    }
    redis.0.close_output().await;
    assert_eq!((redis.reply().await.as_str(), redis.try_reply().await), (":10", None));
    assert!(event_loop_commands(RedisConnection::open(&address).await).await > cases.len() as u64);
}

/// A client that stops reading its replies does not stop the loop, and one that is killed is closed.
#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_or_killed_client_leaves_the_others_alone() {
    let (_cluster, ports) = start_redis(one_node()).await;
    let address = ports.address(0);
    let mut admin = RedisConnection::open(&address).await;
    admin.call_until(&format!("SET k {}", "v".repeat(4_000)), "+OK").await;
    let mut killed = RedisConnection::open(&address).await;
    let id = killed.integer("CLIENT ID").await;
    enter_event_loop(&mut killed).await;

    let mut stalled = TcpStream::connect(&address).await.unwrap();
    let mut busy = open_in_event_loop(&address).await;
    for count in 1..=rounds(3_000, 1_500) {
        stalled.write_all(b"GET k\r\n").await.unwrap();
        assert_eq!(busy.call("GET absent").await, "$-1", "after {count} unread replies");
    }
    assert_eq!(admin.call(&format!("CLIENT KILL ID {id}")).await, ":1");
    assert_eq!(killed.try_reply().await, None);
    assert_eq!(busy.call("INCR n").await, ":1");
}

/// The write of a connection that is closed while its batch waits for a quorum is never sent. The other client's takes effect once.
#[tokio::test(flavor = "multi_thread")]
async fn a_closed_connection_withdraws_only_its_own_write() {
    // A node that is cut off for three election timeouts closes all connections. The commands must time out before that.
    let mut cluster = Cluster::prepare(&Shape::default().with(&["raft.election_timeout_ms_max=15000"]));
    let (network, ports) = (ProxiedPeerNetwork::interpose(&mut cluster).await, cluster.enable("redis"));
    cluster.start_all().await;
    let address = ports.address(cluster.leader(1).await as u16 - 1);
    let mut admin = RedisConnection::open(&address).await;
    admin.call_until("SET warm up", "+OK").await;
    assert_eq!(admin.call("INCR first").await, ":1");
    let mut killed = RedisConnection::open(&address).await;
    let id = killed.integer("CLIENT ID").await;
    enter_event_loop(&mut killed).await;
    let mut other = open_in_event_loop(&address).await;
    // A lane that has just committed would propose the writes without waiting for a read.
    sleep(Duration::from_millis(50)).await;

    network.change(|_, _, link| link.is_cut = true);
    killed.send("INCR withdrawn").await;
    other.send("INCR kept").await;
    assert_eq!(admin.call(&format!("CLIENT KILL ID {id}")).await, ":1");
    // On a slow machine, the commands may time out first.
    let is_refusal = |reply: &str| reply.starts_with("-CLUSTERDOWN");
    while let Some(reply) = killed.try_reply().await {
        assert!(is_refusal(&reply), "{reply}");
    }
    network.change(|_, _, link| link.is_cut = false);
    let reply = other.reply().await;
    assert!(reply == ":1" || is_refusal(&reply), "{reply}");

    // It queues behind both writes.
    admin.call_until("HSETNX last f v", ":0").await;
    assert_eq!(admin.call("GET kept").await, if reply == ":1" { "1" } else { "$-1" });
    assert_eq!(admin.call("GET withdrawn").await, "$-1");
}

/// Revoking a token closes its connections in an event loop, and no other.
#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_is_disconnected() {
    let mut secured = SecuredCluster::prepare(&one_node()).await;
    let ports = secured.cluster.enable("redis");
    secured.start_all().await;
    let token = secured.create_token(json!({"name": "app", "role": "write"})).await;
    let open = async |token: &str| {
        let mut redis = RedisConnection::open(&ports.address(0)).await;
        assert_eq!(redis.call(&format!("AUTH {token}")).await, "+OK");
        enter_event_loop(&mut redis).await;
        redis
    };
    let (mut revoked, mut other) = (open(&token).await, open(&secured.admin).await);
    secured.api(1).call("DELETE /v1/tokens/app", "").await;
    assert_eq!(revoked.try_reply().await, None);
    assert_eq!(other.call("INCR n").await, ":1");
    assert!(event_loop_commands(other).await >= 2);
}

/// Commands that take turns at the nodes see each other's effects, although busy lanes read from replicas that lag.
#[tokio::test(flavor = "multi_thread")]
async fn speculative_reads_are_never_shown() {
    let (_cluster, ports) = start_redis(Shape::default()).await;
    let open = async |node| {
        let mut redis = RedisConnection::open(&ports.address(node)).await;
        redis.call_until("SET warm up", "+OK").await;
        redis
    };
    let is_over = Cell::new(false);
    let keep_busy = async |node| {
        let mut redis = open(node).await;
        while !is_over.get() {
            redis.integer(&format!("INCR busy{node}")).await;
        }
    };
    let take_turns = async {
        let mut nodes = join_all((0..3).map(open)).await;
        for round in 1..=rounds(300_usize, 25) {
            let steps = [
                ("SETNX lock v".to_owned(), 1),
                ("SETNX lock v".to_owned(), 0),
                ("DEL lock".to_owned(), 1),
                ("HINCRBY hash n 1".to_owned(), round),
                (format!("HSET hash f {round}"), 1),
                ("HDEL hash f".to_owned(), 1),
                (format!("LPUSH list {round}"), round),
            ];
            for (step, (command, expected)) in steps.into_iter().enumerate() {
                assert_eq!(
                    nodes[(round + step) % 3].call(&command).await,
                    format!(":{expected}"),
                    "{command}"
                );
            }
        }
        is_over.set(true);
    };
    join(take_turns, join_all((0..3).map(keep_busy))).await;
}
