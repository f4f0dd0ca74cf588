//! Redis keys, with a TTL that is shorter than the wait before the late restore.

use super::kind::{Items, Kind, content};
use crate::messages::messaging::Peer;
use crate::operations::procedures::installation::Installation;
use futures_util::future::LocalBoxFuture;
use tests::eventually;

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
            assert_eq!(call(to, &format!("SET {key} {value} EX {TTL_SECONDS}")).await, ["OK"]);
            vec![(key, value.into())]
        })
    }

    fn read<'a>(&'a self, from: &'a Installation) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let mut items = Items::new();
            for key in call(from, "KEYS cart:*").await {
                let value = call(from, &format!("GET {key}")).await.concat();
                items.push((key, value.into()));
            }
            items
        })
    }
}

/// The one-line strings in the reply to a command, which is repeated after an error.
async fn call(at: &Installation, command: &str) -> Vec<String> {
    eventually(&format!("Redis answers {command}"), async || {
        let mut peer = Peer::connect(at.next_address_of("redis")).await;
        peer.send(&format!("AUTH {}\r\n{command}\r", at.credentials.token)).await;
        peer.try_line().await.filter(|line| line.starts_with("+OK"))?;
        let (mut strings, mut left) = (Vec::new(), 1_usize);
        while left > 0 {
            let line = peer.try_line().await?;
            match line.trim_end().split_at_checked(1)? {
                ("*", count) => left += count.parse::<usize>().ok()?,
                ("$", "-1") => {}
                ("$", _) => strings.push(peer.try_line().await?.trim_end().to_owned()),
                ("+", text) => strings.push(text.to_owned()),
                _ => return None,
            }
            left -= 1;
        }
        Some(strings)
    })
    .await
}
