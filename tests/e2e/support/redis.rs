//! Nodes that serve Redis, and a RESP client.

use super::{Connection, Socket, start_with_service};
use std::collections::BTreeSet;
use std::time::Duration;
use tests::{Cluster, Ports, Shape, TEST_TIMEOUT};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// Node N serves Redis at `ports.address(N - 1)`.
pub async fn start_redis(shape: Shape) -> (Cluster, Ports) {
    start_with_service(shape.with_fast_elections(), "redis").await
}

pub struct RedisConnection<S = TcpStream>(pub Connection<S>);

impl RedisConnection {
    pub async fn open(address: &str) -> Self {
        Self(Connection::open(address).await)
    }
}

impl<S: Socket> RedisConnection<S> {
    /// Sends inline commands, one a line.
    pub async fn send(&mut self, commands: &str) {
        self.0.write(format!("{commands}\r\n")).await;
    }

    /// The values of the next reply, with spaces between them; `None` if the node closes the connection.
    pub async fn try_reply(&mut self) -> Option<String> {
        let (mut values, mut left) = (Vec::new(), 1);
        while left > 0 {
            let line = self.0.try_line().await?;
            match line.trim_end().split_at_checked(1)? {
                ("*", count) if count != "-1" => left += count.parse::<usize>().expect("a count"),
                ("$", length) if length != "-1" => {
                    values.push(self.0.try_line().await?.trim_end().to_owned())
                }
                _ => values.push(line.trim_end().to_owned()),
            }
            left -= 1;
        }
        Some(values.join(" "))
    }

    pub async fn reply(&mut self) -> String {
        self.try_reply().await.expect("the connection is open")
    }

    pub async fn call(&mut self, command: &str) -> String {
        self.send(command).await;
        self.reply().await
    }

    /// Repeats a command until it has this reply.
    pub async fn call_until(&mut self, command: &str, expected: &str) {
        let mut replies = BTreeSet::new();
        let repeat = async {
            loop {
                match self.call(command).await {
                    reply if reply == expected => return,
                    reply => replies.insert(reply),
                };
                sleep(Duration::from_millis(20)).await;
            }
        };
        let is_done = timeout(TEST_TIMEOUT, repeat).await.is_ok();
        assert!(
            is_done,
            "{command} never replied {expected}, but {:?}",
            Vec::from_iter(replies.iter().take(5))
        );
    }

    pub async fn integer(&mut self, command: &str) -> i64 {
        self.call(command).await.trim_start_matches(':').parse().expect("an integer")
    }
}
