//! A flushed Redis database is put back while its clients stay connected.

use crate::support::{ClusterExt, RedisConnection, one_node, start_redis};

/// Keys, TTLs and settings return. Blocked, watching and subscribed clients notice, and another database keeps its later writes.
#[tokio::test(flavor = "multi_thread")]
async fn a_flushed_database_comes_back() {
    let (cluster, ports) = start_redis(one_node()).await;
    let address = ports.address(0);
    let open = || RedisConnection::open(&address);
    let (mut redis, mut worker, mut watcher, mut subscriber) = tokio::join!(open(), open(), open(), open());
    let members = Vec::from_iter((0..2_500).map(|number| number.to_string())).join(" ");
    assert_eq!(redis.integer(&format!("SADD shop:large {members}")).await, 2_500);
    assert_eq!(redis.integer("LPUSH jobs first").await, 1);
    for command in ["SET shop:session 1 EX 86400", "CONFIG SET maxmemory-policy allkeys-lru"] {
        assert_eq!(redis.call(command).await, "+OK");
    }
    let backup = cluster.path("backup");
    cluster.flotilla(0, &["backup", &backup]).await;

    let settings = "CONFIG SET maxmemory-policy noeviction notify-keyspace-events Kg";
    for command in ["FLUSHALL", settings, "SELECT 1", "SET other 1", "SELECT 0", "SET later 1"] {
        assert_eq!(redis.call(command).await, "+OK", "{command}");
    }
    worker.send("BRPOP jobs 0").await;
    assert_eq!(watcher.call("WATCH shop:session").await, "+OK");
    subscriber.call("SUBSCRIBE __keyspace@0__:shop:large").await;
    cluster.flotilla(0, &["restore", &backup, "--redis-db", "0", "--replace", "--yes"]).await;

    assert_eq!(worker.reply().await, "jobs first");
    assert_eq!(subscriber.reply().await, "message __keyspace@0__:shop:large restore");
    for (command, reply) in [("MULTI", "+OK"), ("SET shop:session 2", "+QUEUED"), ("EXEC", "*-1")] {
        assert_eq!(watcher.call(command).await, reply);
    }
    assert_eq!(redis.integer("DBSIZE").await, 2);
    assert_eq!(redis.call("SMEMBERS shop:large").await.split(' ').count(), 2_500);
    assert!((80_000..90_000).contains(&redis.integer("TTL shop:session").await));
    redis.call_until("CONFIG GET maxmemory-policy", "maxmemory-policy allkeys-lru").await;

    cluster.flotilla(0, &["restore", &backup, "--redis-db", "0", "--prefix", "shop:", "--as", "old:"]).await;
    assert_eq!(redis.integer("SINTERCARD 2 shop:large old:large").await, 2_500);
    cluster.flotilla(0, &["restore", &backup, "--redis-db", "0", "--as", "7"]).await;
    for (db, keys) in [(0, 4), (1, 1), (7, 3)] {
        assert_eq!(redis.call(&format!("SELECT {db}")).await, "+OK");
        assert_eq!(redis.integer("DBSIZE").await, keys, "database {db}");
    }
}

/// More keys are deleted and written than one transaction of a client holds. Large values and functions return too.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_exceeds_the_limits_of_a_transaction() {
    let (cluster, ports) = start_redis(one_node()).await;
    let mut redis = RedisConnection::open(&ports.address(0)).await;
    let pairs = |prefix: &str, count: u32| {
        Vec::from_iter((0..count).map(|number| format!("{prefix}{number} v"))).join(" ")
    };
    assert_eq!(redis.call(&format!("MSET {}", pairs("old", 2_500))).await, "+OK");
    for key in ["first", "second"] {
        assert_eq!(redis.integer(&format!("HSET {key} {}", pairs("f", 999))).await, 999);
    }
    let push = r#"EVAL "return redis.call('rpush', KEYS[1], string.rep(string.char(255), 3000000))" 1 large"#;
    assert_eq!(redis.integer(push).await, 1);
    let load = r##"FUNCTION LOAD "#!lua name=lib\nredis.register_function('size', function(k) return #redis.call('lindex', k[1], 0) end)""##;
    assert_eq!(redis.call(load).await, "lib");
    let backup = cluster.path("backup");
    cluster.flotilla(0, &["backup", &backup]).await;

    for command in ["FLUSHALL", "FUNCTION FLUSH", &format!("MSET {}", pairs("new", 1_500))] {
        assert_eq!(redis.call(command).await, "+OK");
    }
    cluster
        .flotilla(0, &["restore", &backup, "--redis-db", "0", "--redis-db", "shared", "--replace", "--yes"])
        .await;
    for (command, reply) in [("DBSIZE", 2_503), ("HLEN second", 999), ("FCALL size 1 large", 3_000_000)] {
        assert_eq!(redis.integer(command).await, reply, "{command}");
    }
}
