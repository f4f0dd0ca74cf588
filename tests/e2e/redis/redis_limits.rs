//! The Redis port under wrong clocks, pauses, many blocked clients, and clients that misbehave.

use crate::support::{
    ClusterExt, NodeExt, RedisConnection, SecuredCluster, ShapeExt, in_time, one_node, start_redis, until,
};
use client::Range;
use std::time::Duration;
use tests::{Cluster, Node, Ports, Shape, WallClock, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

const TWO_HOURS_MS: i64 = 7_200_000;

/// As [`start_redis`]. The last node goes by the returned clock.
async fn start_with_clock(nodes: u16) -> (Cluster, Ports, WallClock) {
    let mut cluster = Cluster::prepare(&Shape { nodes, ..Shape::default() }.with_fast_elections());
    let (ports, clock) = (cluster.enable("redis"), cluster.shift_clock(nodes.into(), 0));
    cluster.start_all().await;
    (cluster, ports, clock)
}

/// How many watches the node serves.
async fn watchers(node: &Node) -> Option<u64> {
    node.api().try_send("GET /metrics", "").await?.samples("flotilla_watchers", "").next()
}

/// A node whose clock is two hours ahead honours locks and TTLs like the others. Its blocked clients, 200 of them at a key each,
/// share one watch and get the items that were pushed at another node, also those pushed while their node was paused.
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_clock_and_a_pause_lose_nothing() {
    let (cluster, ports, clock) = start_with_clock(3).await;
    clock.set(TWO_HOURS_MS);
    let mut right = RedisConnection::open(&ports.address(0)).await;
    let mut wrong = RedisConnection::open(&ports.address(2)).await;
    let mut waiters = Vec::new();
    for index in 0..200 {
        let mut waiter = RedisConnection::open(&ports.address(2)).await;
        waiter.send(&format!("BLPOP reply:{index} 0")).await;
        waiters.push(waiter);
    }
    let node = &cluster.nodes()[2];
    for (index, waiter) in waiters.iter_mut().enumerate().skip(190) {
        assert_eq!(right.call(&format!("RPUSH reply:{index} item")).await, ":1");
        assert_eq!(waiter.reply().await, format!("reply:{index} item"));
    }
    // The other services have a few watches of their own. The node takes the clock's step for a suspension, and closes HTTP
    // connections for a second after that.
    assert!(eventually("the node has metrics", || watchers(node)).await < 30);

    assert_eq!(right.call("SET lock a NX EX 600").await, "+OK");
    assert_eq!(wrong.call("SET lock b NX EX 600").await, "$-1");
    assert_eq!(wrong.call("SET other b NX EX 600").await, "+OK");
    assert!((300_000..=600_000).contains(&right.integer("PTTL other").await));
    let seconds = async |connection: &mut RedisConnection| connection.integer("LASTSAVE").await;
    assert!((seconds(&mut wrong).await - seconds(&mut right).await).abs() < 600);

    node.signal("STOP");
    assert_eq!(right.call("RPUSH reply:0 item").await, ":1");
    // The length of the pause: the host notices one from a second on.
    sleep(Duration::from_millis(1_500)).await;
    node.signal("CONT");
    assert_eq!(waiters[0].reply().await, "reply:0 item");
}

/// With its clock two hours ahead, the sweep spares collections whose TTL runs, was extended or was removed. Of an expired one
/// it deletes the head too, so that a `PERSIST` that a paused node sends late cannot bring back an emptied key.
#[tokio::test(flavor = "multi_thread")]
async fn the_sweep_spares_live_collections() {
    let (cluster, ports, clock) = start_with_clock(1).await;
    let mut redis = RedisConnection::open(&ports.address(0)).await;
    let fields: String = (0..1_100).map(|index| format!(" f{index} v")).collect();
    assert_eq!(redis.call(&format!("HSET running {fields}")).await, ":1100", "it is written ahead");
    let commands = "MULTI\nEXPIRE running 3600\nHSET extended f0 v\nPEXPIRE extended 1\nEXPIRE extended 3600\n\
                    HSET persisted f0 v\nPEXPIRE persisted 1\nPERSIST persisted\nHSET user:7 f0 v\nPEXPIRE user:7 2";
    for command in commands.lines() {
        assert!(redis.call(command).await.starts_with('+'));
    }
    assert_eq!(redis.call("EXEC").await, [":1"; 9].join(" "));
    clock.set(TWO_HOURS_MS);

    // An expired head that the store has not removed: the kind, the deadline, the id of its items, and their count.
    let store = cluster.client().await.space("redis");
    let place = "acc910{user:7}";
    let stored = async |prefix: String| {
        let page = store.scan(Range::prefix(prefix)).next_page().await.expect("the node answers");
        page.map(|page| page.records).unwrap_or_default()
    };
    let item = stored(format!("{place}\0")).await.pop().expect("the sweep waits 5 s");
    let head =
        [b"H", &1_u64.to_be_bytes()[..], &item.key[place.len() + 1..][..8], &1_u64.to_be_bytes()].concat();
    store.put(place, head).await.expect("the node answers");

    let is_swept = async || stored(format!("{place}\0")).await.is_empty();
    until("the expired collection is removed", is_swept).await;
    assert_eq!(store.get(place).await.expect("the node answers"), None);
    for key in ["running", "extended", "persisted"] {
        assert_eq!(redis.call(&format!("HGET {key} f0")).await, "v", "{key}");
    }
}

/// Each `GET` of a pipeline has its own reply: whatever its key holds, and also if the values exceed one reply of the cluster.
#[tokio::test(flavor = "multi_thread")]
async fn pipelined_gets_reply_one_by_one() {
    let (_cluster, ports) = start_redis(one_node()).await;
    let mut redis = RedisConnection::open(&ports.address(0)).await;
    for write in
        ["SET plain a", "SET timed b EX 600", "SET expired c PX 1", "RPUSH list d", "SETRANGE large 999999 x"]
    {
        assert!(!redis.call(write).await.starts_with('-'), "{write}");
    }
    redis.call_until("EXISTS expired", ":0").await;
    redis
        .send("GET plain\nGET timed\nGET expired\nGET list\nGET absent\nSET plain e\nSET plain f\nGET plain")
        .await;
    for expected in ["a", "b", "$-1", "-WRONGTYPE", "$-1", "+OK", "+OK", "f"] {
        assert_eq!(redis.reply().await.split(' ').next(), Some(expected));
    }
    redis.send(&["GET large"; 16].join("\n")).await;
    for _ in 0..16 {
        assert_eq!(redis.reply().await.len(), 1_000_000);
    }
}

/// Whatever a client without a token sends, it loses its connection after the message timeout; an authenticated one does not,
/// until `RESET` logs it out.
#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_connections_time_out() {
    let mut secured =
        SecuredCluster::prepare(&one_node().with(&["services.redis.message_timeout_ms=1000"])).await;
    let ports = secured.cluster.enable("redis");
    secured.start_all().await;
    let mut authenticated = eventually("AUTH arrives in time", async || {
        let mut redis = RedisConnection::open(&ports.address(0)).await;
        redis.0.0.write_all(format!("AUTH {}\r\n", secured.admin).as_bytes()).await.ok()?;
        let mut reply = [0; 5];
        redis.0.0.read_exact(&mut reply).await.ok()?;
        (&reply == b"+OK\r\n").then_some(redis)
    })
    .await;
    let trickle = async |piece: &str| {
        let mut stream = TcpStream::connect(ports.address(0)).await.expect("the port is open");
        while stream.write_all(piece.as_bytes()).await.is_ok() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    let closed = async {
        tokio::join!(trickle("a"), trickle("PING\r\nRESET\r\n"), trickle("AUTH wrong\r\n"), trickle("\r\n"))
    };
    in_time(closed).await;
    assert_eq!(authenticated.call("PING").await, "+PONG");

    authenticated.send(&format!("RESET\nSET k v\nAUTH {}\nPING\nMULTI\nRESET\nRESET", secured.admin)).await;
    for expected in ["+RESET", "-NOAUTH Authentication required.", "+OK", "+PONG", "+OK", "+RESET", "+RESET"]
    {
        assert_eq!(authenticated.reply().await, expected);
    }
    assert_eq!(authenticated.try_reply().await, None);
}

/// Endless scripts, oversized transactions and unread replies cost only the client that causes them.
#[tokio::test(flavor = "multi_thread")]
async fn one_client_does_not_hold_up_the_others() {
    let (_cluster, ports) = start_redis(one_node()).await;
    let open = async || RedisConnection::open(&ports.address(0)).await;
    let (mut redis, mut slow, mut silent) = (open().await, open().await, open().await);

    slow.send(r#"EVAL "redis.call('set', 'k', 'v') return ('a'):rep(99):find(('a*'):rep(30) .. 'b')" 0"#)
        .await;
    assert_eq!(redis.call(r#"EVAL "return redis.call('incr', 'n')" 0"#).await, ":1");
    assert_eq!(slow.reply().await, "-ERR this script takes too long");
    assert_eq!(redis.call("EXISTS k").await, ":0");
    let medium = r#"EVAL "for i = 1, 100 do redis.call('incr', 'n' .. i) end return 7" 0"#;
    assert_eq!((redis.call(medium).await, redis.call("GET n1").await), (":7".to_owned(), "1".to_owned()));

    // No command runs behind replies that the socket does not take.
    assert_eq!(redis.call("SETRANGE large 999999 x").await, ":1000000");
    silent.send(&format!("{}SET reached 1", "GET large\r\n".repeat(500))).await;
    silent.0.0.read_exact(&mut [0; 1_000]).await.expect("the first reply begins");
    assert_eq!(redis.call("EXISTS reached").await, ":0");
    // A transaction's reply is not streamed.
    assert_eq!(redis.call("MULTI").await, "+OK");
    assert_eq!(redis.call(&format!("MGET{}", " large".repeat(300))).await, "+QUEUED");
    assert!(redis.call("EXEC").await.contains("exceeds the limit"));

    let keys: String = (0..1_001).map(|index| format!(" k{index}")).collect();
    assert!(redis.call(&format!("WATCH{keys}")).await.starts_with("-ERR too many watched keys"));
    assert_eq!(redis.call("MULTI").await, "+OK");
    assert!(redis.call("EXEC").await.starts_with("-EXECABORT"));
    for command in ["KEYS", "SCAN 0 MATCH", "HSCAN h 0 MATCH", "PSUBSCRIBE", "PUBSUB CHANNELS", "CONFIG GET"]
    {
        let reply = redis.call(&format!("{command} {}", "*a".repeat(513))).await;
        assert!(reply.starts_with("-ERR a pattern is 1026 bytes long"), "{command}: {reply}");
    }
}

/// Every node counts the subscribers of all nodes as soon as a subscription is confirmed or ended, and lists and closes their
/// connections. A frozen node holds up no answer, and its subscribers do not count until it wakes.
#[tokio::test(flavor = "multi_thread")]
async fn subscribers_count_at_every_node() {
    let (cluster, ports) = start_redis(Shape::default()).await;
    let mut asker = RedisConnection::open(&ports.address(0)).await;
    let mut second = RedisConnection::open(&ports.address(1)).await;
    let mut third = RedisConnection::open(&ports.address(2)).await;
    let (second_id, third_id) = (second.integer("CLIENT ID").await, third.integer("CLIENT ID").await);
    assert_ne!(second_id, third_id);
    for subscriber in [&mut second, &mut third] {
        assert_eq!(subscriber.call("SUBSCRIBE news").await, "subscribe news :1");
    }
    // Nodes that have just started may still have to connect to each other.
    asker.call_until("PUBSUB NUMSUB news", "news :2").await;

    for subscriber in [&mut second, &mut third] {
        assert_eq!(subscriber.call("PSUBSCRIBE sp*").await, "psubscribe sp* :2");
        assert_eq!(subscriber.call("SSUBSCRIBE part").await, "ssubscribe part :1");
    }
    assert_eq!(third.call("SUBSCRIBE sport").await, "subscribe sport :3");
    for (command, expected) in [
        ("PUBSUB NUMSUB news sport part", "news :2 sport :1 part :0"),
        ("PUBSUB CHANNELS", "news sport"),
        ("PUBSUB NUMPAT", ":1"),
        ("PUBSUB SHARDCHANNELS", "part"),
        ("PUBSUB SHARDNUMSUB part news", "part :2 news :0"),
    ] {
        assert_eq!(asker.call(command).await, expected, "{command}");
    }
    assert_eq!(second.call("PUNSUBSCRIBE").await, "punsubscribe sp* :1");
    assert_eq!(asker.call("PUBLISH sport goal").await, ":2");

    cluster.nodes()[2].signal("STOP");
    assert_eq!(second.call("SUBSCRIBE weather").await, "subscribe weather :2");
    asker.call_until("PUBSUB NUMSUB news", "news :1").await;
    assert_eq!(asker.call("PUBLISH sport foul").await, ":0");
    asker.call_until(&format!("CLIENT KILL ID {second_id}"), ":1").await;
    asker.call_until("PUBSUB NUMSUB news", "news :0").await;
    cluster.nodes()[2].signal("CONT");
    asker.call_until("PUBSUB NUMSUB news", "news :1").await;
}
