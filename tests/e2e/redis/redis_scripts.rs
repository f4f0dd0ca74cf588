//! Redis' scripts on a cluster: their cache, their messages, and their commands over all keys.

use crate::support::{RedisConnection, start_redis};
use tests::Shape;

/// The SHA-1 of `return 1`.
const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

/// Every node sees what one has loaded or flushed, messages leave once and only with a commit, and scripts see all keys.
#[tokio::test(flavor = "multi_thread")]
async fn scripts_work_across_nodes() {
    let (_cluster, ports) = start_redis(Shape::default()).await;
    let open = async |index| RedisConnection::open(&ports.address(index)).await;
    let (mut first, mut second, mut subscriber) = (open(0).await, open(1).await, open(2).await);
    the_cache_is_shared(&mut first, &mut second).await;

    assert_eq!(subscriber.call("SUBSCRIBE news").await, "subscribe news :1");
    for publisher in [&mut first, &mut second] {
        publisher.call_until(r#"EVAL "return redis.call('pubsub', 'numsub', 'news')" 0"#, "news :1").await;
    }
    retried_scripts_publish_once(&mut first, &mut second, &mut subscriber).await;
    messages_follow_the_commit(&mut first, &mut second, &mut subscriber).await;
    scripts_see_all_keys(&mut first, &mut second).await;
}

async fn the_cache_is_shared(first: &mut RedisConnection, second: &mut RedisConnection) {
    assert!(first.call("SCRIPT LOAD 'return ('").await.starts_with("-ERR Error compiling script"));
    assert_eq!(first.call("SCRIPT LOAD 'return 1'").await, SHA);
    assert_eq!(second.call(&format!("EVALSHA {SHA} 0")).await, ":1");
    assert_eq!(first.call("SCRIPT FLUSH").await, "+OK");
    assert!(second.call(&format!("EVALSHA {SHA} 0")).await.starts_with("-NOSCRIPT"));

    let by_sha = format!("EVALSHA {SHA} 0");
    let replies = transaction(second, &[&by_sha, "SCRIPT LOAD 'return 1'", &by_sha]).await;
    assert_eq!(replies, format!("-NOSCRIPT No matching script. Please use EVAL. {SHA} :1"));

    let write = first.call(r#"SCRIPT LOAD "return redis.call('set', 'k', 1)""#).await;
    assert!(second.call(&format!("EVALSHA_RO {write} 0")).await.starts_with("-ERR Write commands"));
    assert_eq!(first.call("EXISTS k").await, ":0");
}

/// Two nodes change one key, so their transactions conflict and run again.
async fn retried_scripts_publish_once(
    first: &mut RedisConnection,
    second: &mut RedisConnection,
    subscriber: &mut RedisConnection,
) {
    const CALLS: usize = 15;
    let count_up = async |redis: &mut RedisConnection| {
        for _ in 0..CALLS {
            let script = r#"EVAL "return redis.call('publish', 'news', redis.call('incr', 'n'))" 0"#;
            assert_eq!(redis.call(script).await, ":1");
        }
        redis.call("PUBLISH news 0").await;
    };
    tokio::join!(count_up(first), count_up(second));
    let mut numbers = Vec::new();
    while numbers.iter().filter(|number| **number == 0).count() < 2 {
        let message = subscriber.reply().await;
        numbers.push(message.trim_start_matches("message news ").parse::<usize>().expect("a number"));
    }
    numbers.sort_unstable();
    assert_eq!(numbers[2..], (1..=2 * CALLS).collect::<Vec<_>>());
}

async fn messages_follow_the_commit(
    first: &mut RedisConnection,
    second: &mut RedisConnection,
    subscriber: &mut RedisConnection,
) {
    assert_eq!(first.call("WATCH n").await, "+OK");
    assert_eq!(second.call("DEL n").await, ":1");
    assert_eq!(transaction(first, &["PUBLISH news aborted"]).await, "*-1");
    let over_limit = r#"EVAL "redis.call('publish', 'news', 'undone') local t = {} t[1] = t return t" 0"#;
    assert!(first.call(over_limit).await.contains("nested too deeply"));

    let failing = r#"EVAL "redis.call('set', 'kept', 1) redis.call('publish', 'news', 'b') error('x')" 0"#;
    let replies = transaction(first, &["PUBLISH news a", failing, "PUBLISH news c"]).await;
    assert!(replies.starts_with(":1 -ERR user_script:1: x") && replies.ends_with(" :1"), "{replies}");
    for payload in ["a", "b", "c"] {
        assert_eq!(subscriber.reply().await, format!("message news {payload}"));
    }
    assert_eq!(second.call("GET kept").await, "1");
}

async fn scripts_see_all_keys(first: &mut RedisConnection, second: &mut RedisConnection) {
    let fill =
        r#"EVAL "for i = 1, 300 do redis.call('set', 'cache:' .. i, i) end return redis.call('dbsize')" 0"#;
    assert_eq!(first.call(fill).await, ":301");
    let clear = r#"EVAL "return redis.call('del', unpack(redis.call('keys', 'cache:??*')))" 0"#;
    assert_eq!(second.call(clear).await, ":291");
    let flush = r#"EVAL "local n = redis.call('dbsize') redis.call('flushall') return n" 0"#;
    assert_eq!((first.call(flush).await.as_str(), second.call("DBSIZE").await.as_str()), (":10", ":0"));
    let version = r#"EVAL "return (redis.call('info', 'server'):match('redis_version:(%d+)'))" 0"#;
    assert_eq!(first.call(version).await, "7");

    // A write that reads nothing is the first use of this database.
    assert_eq!(
        first.call(r#"EVAL "redis.call('select', 7) return redis.call('set', 'k', 1)" 0"#).await,
        "+OK"
    );
    assert_eq!(transaction(first, &["EXISTS k", "SELECT 7", "GET k"]).await, ":0 +OK 1");

    // A sliding window, as rate limiters keep it: each call adds a member of its own.
    let admit =
        r#"EVAL "local t = redis.call('time') return redis.call('zadd', 'w', t[1], t[1] .. '.' .. t[2])" 0"#;
    assert_eq!(transaction(first, &[admit, admit, admit]).await, ":1 :1 :1");
    assert_eq!(first.call(admit).await, ":1");
}

/// The reply to `EXEC`.
async fn transaction(redis: &mut RedisConnection, commands: &[&str]) -> String {
    assert_eq!(redis.call("MULTI").await, "+OK");
    for command in commands {
        assert_eq!(redis.call(command).await, "+QUEUED");
    }
    redis.call("EXEC").await
}
