//! Redis keys, with a TTL that is shorter than the wait before the late restore.

use super::kind::{Items, Kind, content};
use crate::operations::procedures::installation::Installation;
use crate::support::{RedisConnection, until_some};
use futures_util::future::LocalBoxFuture;

const TTL_SECONDS: u64 = 20 * 86_400;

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
            vec![(key, value.into())]
        })
    }

    fn read<'a>(&'a self, from: &'a Installation) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let mut items = Items::new();
            for key in call(from, "KEYS cart:*").await.split_whitespace() {
                let value = call(from, &format!("GET {key}")).await;
                items.push((key.to_owned(), value.into()));
            }
            items
        })
    }
}

/// The reply to a command, which is repeated after an error.
async fn call(at: &Installation, command: &str) -> String {
    until_some(&format!("Redis answers {command}"), async || {
        let mut redis = RedisConnection::open(at.next_address_of("redis")).await;
        redis.send(&format!("AUTH {}\r\n{command}", at.credentials.token)).await;
        redis.try_reply().await.filter(|reply| reply == "+OK")?;
        redis.try_reply().await.filter(|reply| !reply.starts_with('-'))
    })
    .await
}
