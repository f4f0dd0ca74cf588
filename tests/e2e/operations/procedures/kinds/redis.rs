//! Redis keys, with a TTL that is shorter than the wait before the late restore.

use super::kind::{Items, Kind, content};
use crate::operations::procedures::installation::Installation;
use crate::support::{RedisConnection, until_some};
use futures_util::future::LocalBoxFuture;

const TTL_SECONDS: u64 = 20 * 86_400;

/// Stores `ARGV[1]` in each layout of level 4: a long key, a long field, a value in parts, and a string in pages.
const WRITE_LARGE: &str = "local key = KEYS[1]:rep(200) \
    redis.call('hset', key, ARGV[1]:rep(30), ARGV[1]:rep(700)) redis.call('expire', key, ARGV[2]) \
    redis.call('setrange', KEYS[1], 2000000, ARGV[1]) return redis.call('expire', KEYS[1], ARGV[2])";

const OLD_MEMBER_LIMIT: &str = "limit is 2000";

pub struct Databases;

impl Kind for Databases {
    fn names(&self) -> &'static [&'static str] {
        &[]
    }

    fn label(&self) -> &'static str {
        "databases"
    }

    fn spaces(&self) -> &'static [&'static str] {
        &["redis"]
    }

    fn write<'a>(&'a self, to: &'a Installation, round: u64) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let key = format!("cart:{round}");
            let value = content(&key, 100);
            assert_eq!(call(to, &format!("SET {key} {value} EX {TTL_SECONDS}")).await, "+OK");
            let mut items = vec![(key, value.clone().into())];
            if to.format_level().await >= 4 {
                let key = format!("large:{round}");
                assert_eq!(
                    call(to, &format!("EVAL \"{WRITE_LARGE}\" 1 {key} {value} {TTL_SECONDS}")).await,
                    ":1"
                );
                items.push((key, value.into()));
            } else {
                let reply = call(to, &format!("SADD long {}", "m".repeat(2_001))).await;
                assert!(reply.contains(OLD_MEMBER_LIMIT) || to.format_level().await >= 4, "{reply}");
            }
            items
        })
    }

    fn read<'a>(&'a self, from: &'a Installation) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let mut items = Items::new();
            for key in call(from, "KEYS cart:*").await.split_whitespace() {
                let value = call(from, &format!("GET {key}")).await;
                items.push((key.to_owned(), value.into()));
            }
            for key in call(from, "KEYS large:*").await.split_whitespace().filter(|key| key.len() < 100) {
                let value = call(from, &format!("GETRANGE {key} 2000000 -1")).await;
                let pair = call(from, &format!("HGETALL {}", key.repeat(200))).await;
                let value =
                    if pair == [value.repeat(30), value.repeat(700)].join(" ") { value } else { pair };
                items.push((key.to_owned(), value.into()));
            }
            items
        })
    }
}

/// The reply to a command, which is repeated after an error, except for the refusal of a long member.
async fn call(at: &Installation, command: &str) -> String {
    until_some(&format!("Redis answers {command}"), async || {
        let mut redis = RedisConnection::open(at.next_address_of("redis")).await;
        redis.send(&format!("AUTH {}\r\n{command}", at.credentials.token)).await;
        redis.try_reply().await.filter(|reply| reply == "+OK")?;
        redis.try_reply().await.filter(|reply| {
            !reply.starts_with('-') || (command.starts_with("SADD") && reply.contains(OLD_MEMBER_LIMIT))
        })
    })
    .await
}
