//! One Redis that syncs each write to its log before replying. It has no replicas, so acknowledged data is on one disk.

use super::redis_client::RedisClient;
use super::store::{CONNECTIONS, NativeClient, SystemClients};
use crate::ports;
use crate::servers::{START_TIME, ServerCommand, ServerProcesses};
use anyhow::{Context, Result};
use std::path::Path;

/// What to do where it is missing.
const ADVICE: &str =
    "install Redis (on Debian: redis-server), name it with --redis PATH, or leave it out with --vs etcd";

/// The server, as it was started.
#[derive(Debug)]
pub(super) struct RedisServer {
    pub(super) pids: Vec<u32>,
    port: u16,
}

impl RedisServer {
    /// Starts the server, and waits until it answers.
    pub(super) async fn start(servers: &mut ServerProcesses, executable: &Path) -> Result<Self> {
        let [port] = ports::find_free_ports()?;
        let name = "redis".to_owned();
        let data = servers.create_dir("redis-data")?;
        let listen = port.to_string();
        let text = [
            ["--bind", "127.0.0.1"],
            ["--port", &listen],
            ["--appendonly", "yes"],
            ["--appendfsync", "always"],
            // No snapshots beside the log.
            ["--save", ""],
        ];
        let mut arguments: Vec<_> = text.concat().into_iter().map(Into::into).collect();
        arguments.extend(["--dir".into(), data.into()]);
        let pids =
            vec![servers.start(ServerCommand { name, path: executable, arguments, advice: ADVICE })?];
        let server = Self { pids, port };
        servers.poll_until("Redis answers", START_TIME, async || server.version().await).await?;
        Ok(server)
    }

    async fn connection(&self) -> Result<RedisClient> {
        RedisClient::connect(&format!("127.0.0.1:{}", self.port)).await
    }

    async fn version(&self) -> Result<String> {
        let info = self.connection().await?.call(&[b"INFO", b"server"]).await?.unwrap_or_default();
        parse_version(str::from_utf8(&info)?).map(str::to_owned).context("Redis does not say its version")
    }

    pub(super) async fn connect(&self) -> Result<SystemClients> {
        let mut natives = Vec::new();
        for _ in 0..CONNECTIONS {
            natives.push(NativeClient::Redis(self.connection().await?));
        }
        let version = self.version().await?;
        Ok(SystemClients {
            natives,
            http: None,
            about: format!(
                "{version}, one node, appendfsync always; pipelined over {CONNECTIONS} connections"
            ),
        })
    }
}

/// The version on the page that a server has about itself.
fn parse_version(info: &str) -> Option<&str> {
    info.lines().find_map(|line| line.strip_prefix("redis_version:")).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The version is found on the server's page, where it is there.
    #[test]
    fn versions() {
        assert_eq!(parse_version("# Server\r\nredis_version:7.0.15\r\nos:Linux\r\n"), Some("7.0.15"));
        assert_eq!(parse_version("# Server\r\n"), None);
    }
}
