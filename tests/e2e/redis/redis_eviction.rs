//! Databases at their quotas.

use crate::support::{ClusterExt, RedisConnection, one_node, start_redis};
use tests::Shape;

async fn open_database(address: &str, db: u16) -> RedisConnection {
    let mut redis = RedisConnection::open(address).await;
    assert_eq!(redis.call(&format!("SELECT {db}")).await, "+OK");
    redis
}

/// Only a database with a policy evicts, only the keys that this allows, and only for a write that can fit.
#[tokio::test]
async fn eviction_takes_only_what_it_may() {
    let (cluster, ports) = start_redis(one_node()).await;
    let value = "v".repeat(1_000);
    let mut databases = Vec::new();
    for db in [1, 2] {
        cluster.flotilla(0, &format!("space create redis.{db} --bytes-max 20000")).await;
        let mut redis = open_database(&ports.address(0), db).await;
        for number in 0..25 {
            let reply = redis.call(&format!("SET k{number} {value}")).await;
            assert_eq!(reply.starts_with("-OOM"), number >= 19, "{number}: {reply}");
        }
        databases.push(redis);
    }
    let [cache, other] = &mut databases[..] else { unreachable!() };
    let set = format!("SET new {value}");
    for (command, expected) in [
        ("CONFIG GET maxmemory", "maxmemory 20000"),
        ("CONFIG SET maxmemory 1", "-ERR"),
        ("CONFIG SET maxmemory-policy volatile-ttl", "+OK"),
        (&set, "-OOM"),
        ("EXPIRE k1 9000", ":1"),
        (&set, "+OK"),
        ("EXISTS k1", ":0"),
        ("CONFIG SET maxmemory-policy allkeys-random", "+OK"),
        ("SETRANGE huge 30000 x", "-OOM"),
        ("COPY k0 copy DB 2", "-OOM"),
        ("DBSIZE", ":19"),
    ] {
        let reply = cache.call(command).await;
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
    // The pipeline exceeds the quota, and so would the markers of the evicted hashes.
    let write = |number| format!("HSET {number:0200} f {value}\r\nEXPIRE {number:0200} 9000");
    cache.send(&Vec::from_iter((0..60).map(write)).join("\r\n")).await;
    for _ in 0..120 {
        let reply = cache.reply().await;
        assert!(reply.starts_with(':'), "{reply}");
    }
    assert!(cache.integer("DBSIZE").await >= 5);
    assert!(other.call(&set).await.starts_with("-OOM"));
    assert_eq!(other.integer("DBSIZE").await, 19);
}

/// A key that is read at one node stays while writes at another replace the rest of the database.
#[tokio::test]
async fn use_at_any_node_protects_a_key() {
    let (cluster, ports) = start_redis(Shape::default()).await;
    cluster.flotilla(0, "space create redis.1 --keys-max 20").await;
    let mut writer = open_database(&ports.address(0), 1).await;
    let mut reader = open_database(&ports.address(1), 1).await;
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        writer.call_until(&format!("CONFIG SET maxmemory-policy {policy}"), "+OK").await;
        reader.call_until("CONFIG GET maxmemory-policy", &format!("maxmemory-policy {policy}")).await;
        // A round ignores a node that is slow to answer, so a loaded machine may need another attempt.
        let mut survived = 0;
        for number in 0..400 {
            assert_eq!(writer.call(&format!("SET {policy}{number} v")).await, "+OK");
            survived = if reader.call("GET hot").await == "v" { survived + 1 } else { 0 };
            match survived {
                0 => assert_eq!(reader.call("SET hot v").await, "+OK"),
                40 => break,
                _ => {}
            }
        }
        assert_eq!(survived, 40, "{policy}");
    }
    assert!(writer.integer("DBSIZE").await < 30);
}
