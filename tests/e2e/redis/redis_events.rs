//! Keyspace notifications, and the expiry of hash fields.

use crate::support::{ClusterExt, RedisConnection, one_node, start_redis};
use std::collections::BTreeSet;
use tests::{Shape, rounds};

async fn subscribe(address: &str) -> RedisConnection {
    let mut subscriber = RedisConnection::open(address).await;
    subscriber.call("PSUBSCRIBE ?*").await;
    subscriber
}

async fn next_event(subscriber: &mut RedisConnection) -> String {
    subscriber.reply().await.replace("pmessage ?* ", "").replace("__keyevent@0__:", "")
}

/// The events that the node of `redis` has published so far.
async fn drain_events(redis: &mut RedisConnection, subscriber: &mut RedisConnection) -> String {
    redis.call("PUBLISH end now").await;
    let mut events = Vec::new();
    loop {
        match next_event(subscriber).await {
            last if last == "end now" => return events.join(", "),
            event => events.push(event),
        }
    }
}

/// Commands reply and notify as recorded from Redis and Valkey, and what is undone has no event.
#[tokio::test]
async fn commands_cause_the_events_of_redis() {
    let (cluster, ports) = start_redis(one_node()).await;
    let mut redis = RedisConnection::open(&ports.address(0)).await;
    let mut subscriber = subscribe(&ports.address(0)).await;
    for line in include_str!("redis_events.txt").lines().filter(|line| !line.starts_with('#')) {
        let (command, _) = line.split_once(" => ").unwrap();
        let reply = redis.call(command).await;
        let events = drain_events(&mut redis, &mut subscriber).await;
        assert_eq!(format!("{command} => {reply} | {events}").trim_end(), line);
    }
    redis.call(r#"EVAL "redis.call('set', 'undone', 1) redis.call('get', ('k'):rep(70000))" 0"#).await;
    assert_eq!(drain_events(&mut redis, &mut subscriber).await, "");

    let mut waiter = RedisConnection::open(&ports.address(0)).await;
    waiter.send("BLPOP jobs 0").await;
    redis.call("RPUSH jobs a").await;
    assert_eq!(waiter.reply().await, "jobs a");
    assert_eq!(drain_events(&mut redis, &mut subscriber).await, "new jobs, rpush jobs, lpop jobs, del jobs");

    // More fields expire at once than one commit removes.
    let script = "for i = 1, ARGV[1] do redis.call('hsetex', 'many', 'px', 300, 'fields', 1, i, i) end";
    redis.call("HSET many kept 1").await;
    assert_eq!(redis.call(&format!("EVAL \"{script}\" 0 {}", rounds(5_000, 1_100))).await, "$-1");
    redis.call_until("HLEN many", ":1").await;
    assert_eq!(redis.call("HGETALL many").await, "kept 1");

    // A read-only space keeps its expired fields, and reads do not see them. A slow machine may remove them in time.
    let list_fields = r#"EVAL_RO "return redis.call('hkeys', 'many')" 0"#;
    assert_eq!(redis.call(list_fields).await, "kept");
    for count in [600, 5] {
        let fields = String::from_iter((0..count).map(|number| format!(" {number} v")));
        assert_eq!(redis.call(&format!("HSETEX many PX 1500 FIELDS {count}{fields}")).await, ":1");
        cluster.flotilla(0, "space set redis --access read-only").await;
        redis.call_until("HLEN many", ":1").await;
        for (command, reply) in [
            (list_fields, "kept"),
            ("MULTI", "+OK"),
            ("HGET many 1", "+QUEUED"),
            ("HGETALL many", "+QUEUED"),
            ("EXEC", "$-1 kept 1"),
        ] {
            assert_eq!(redis.call(command).await, reply, "{command}");
        }
        assert!(redis.call("HDEL many kept").await.contains("read-only"));
        cluster.flotilla(0, "space set redis --access full").await;
        redis.call_until("HSET many kept 1", ":0").await;
    }
}

/// Each expiry is reported once, whether nobody reads the key or all nodes do, and also after the node that wrote it has died.
#[tokio::test]
async fn each_expiry_is_reported_once() {
    let (mut cluster, ports) = start_redis(Shape::default()).await;
    let mut subscriber = subscribe(&ports.address(0)).await;
    let mut nodes = Vec::new();
    for index in 0..3 {
        let mut redis = RedisConnection::open(&ports.address(index)).await;
        redis.call_until("CONFIG SET notify-keyspace-events Ex", "+OK").await;
        redis.call_until("PUBLISH ready now", ":1").await;
        assert_eq!(next_event(&mut subscriber).await, "ready now");
        nodes.push(redis);
    }
    let mut expected = BTreeSet::new();
    for number in 0..12 {
        let key = number.to_string().repeat(if number == 7 { 2_000 } else { 1 });
        assert_eq!(nodes[number % 3].call(&format!("SET {key} v PX 20")).await, "+OK");
        if number % 2 == 0 {
            let command = format!("GET {key}");
            futures_util::future::join_all(nodes.iter_mut().map(|redis| redis.call_until(&command, "$-1")))
                .await;
        }
        expected.insert(format!("expired {key}"));
    }
    while !expected.is_empty() {
        let event = next_event(&mut subscriber).await;
        assert!(expected.remove(&event), "{event} came twice");
    }
    for redis in &mut nodes {
        assert_eq!(drain_events(redis, &mut subscriber).await, "");
    }

    assert_eq!(nodes[2].call("SET orphan v EX 8").await, "+OK");
    cluster.node(3).kill().await;
    assert_eq!(next_event(&mut subscriber).await, "expired orphan");
}
