//! A Redis database that evicts at its quota. Writes keep succeeding, a hash is whole or gone, and keys without a TTL stay. The other
//! Redis workloads would notice an eviction in their database.

use crate::cluster::Port;
use crate::context::Context;
use crate::model::Verdict;
use crate::protocol::RedisReply;
use crate::report::Report;
use std::io;

/// Room for three hashes, each with its head, two fields and the marker for its TTL.
const QUOTA: &str = r#"{"keys_max":16}"#;
const HASHES_MAX: usize = 3;

const WRITE_SCRIPT: &str =
    "redis.call('hset', KEYS[1], 'a', 1, 'b', 2) return redis.call('expire', KEYS[1], 9000000)";
const COUNT_SCRIPT: &str = "return redis.call('exists', KEYS[1]) + #redis.call('hvals', KEYS[1])";

pub(super) async fn prepare(context: &Context) -> io::Result<()> {
    context.retry(|node| command(context, node, &["SET", "kept", "value"])).await?;
    context
        .retry(|node| command(context, node, &["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]))
        .await?;
    context.retry_http("PUT", "/v1/spaces/redis.1", QUOTA).await.map(drop)
}

pub(super) async fn run(context: &Context) -> Report {
    let (mut violations, mut written, mut evicted) = (Vec::new(), 0_usize, 0);
    while context.is_running() || (evicted == 0 && !context.is_overdue()) {
        context.sleep_ms(200..=800).await;
        let key = format!("hash:{written}");
        let write = ["EVAL", WRITE_SCRIPT, "1", &key];
        if let Err(error) = context.retry(|node| command(context, node, &write)).await {
            violations.push(format!("{key} cannot be written: {error}"));
            break;
        }
        let (node, key) = (
            context.pick_node(),
            format!("hash:{}", written - context.random(0..=written.min(2 * HASHES_MAX))),
        );
        match context.call(node, command(context, node, &["EVAL", COUNT_SCRIPT, "1", &key])).await.1 {
            Some(RedisReply::Integer(0)) => evicted += 1,
            Some(RedisReply::Integer(3)) | None => {}
            Some(reply) => violations.push(format!("{key} is incomplete: {reply:?}")),
        }
        written += 1;
    }
    match context.retry(|node| command(context, node, &["EXISTS", "kept"])).await {
        Ok(RedisReply::Integer(1)) => {}
        reply => violations.push(format!("the key without a TTL is missing: {reply:?}")),
    }
    Report::of("Redis cache", Verdict::from_iter(violations).with_count("evictions", evicted, 1))
}

async fn command(context: &Context, node: usize, arguments: &[&str]) -> io::Result<RedisReply> {
    let mut connection = context.connect(node, Port::Redis).await?;
    connection.redis("SELECT 1").await?;
    connection.redis_arguments(arguments).await
}
