//! `SLOWLOG` and its settings.

use crate::support::{RedisConnection, one_node, start_redis};

/// The slow log keeps the latest commands above its threshold, but neither passwords nor commands that block.
#[tokio::test(flavor = "multi_thread")]
async fn the_slow_log_is_bounded_and_keeps_no_secret() {
    let (_cluster, ports) = start_redis(one_node()).await;
    let mut redis = RedisConnection::open(&ports.address(0)).await;
    assert_eq!(redis.call("CONFIG SET slowlog-log-slower-than 0").await, "+OK");
    for command in [
        "SET k v",
        "GET k",
        "BLPOP queue 0.05",
        "AUTH default secret",
        "HELLO 2 AUTH default secret",
        "ACL SETUSER a >secret",
    ] {
        redis.call(command).await;
    }
    let log = redis.call("SLOWLOG GET -1").await;
    assert!(["SET k v", "GET k", "auth (redacted)"].iter().all(|entry| log.contains(entry)), "{log}");
    assert!(!log.contains("secret") && !log.contains("BLPOP"), "{log}");

    assert_eq!(redis.call("CONFIG SET slowlog-max-len 2").await, "+OK");
    assert!(redis.call("CONFIG SET slowlog-max-len 9 slowlog-log-slower-than -2").await.starts_with("-ERR"));
    assert_eq!(redis.call("SLOWLOG LEN").await, ":2");
    assert_eq!(redis.call("CONFIG SET slowlog-log-slower-than -1").await, "+OK");
    assert_eq!(redis.call("SLOWLOG RESET").await, "+OK");
    assert_eq!(redis.call("SLOWLOG LEN").await, ":0");
}
