//! The `redis-cli` commands that the pages show.

use service_host::{Endpoint, Failure, Host};

/// `redis-cli` with the options that reach this node.
pub(super) struct RedisCli(Vec<String>);

impl RedisCli {
    pub(super) async fn for_node(host: &Host) -> Result<Self, Failure> {
        let http = host.listed().await?.map(|node| node.http).unwrap_or_default();
        let endpoint = host.door_address("redis").and_then(|listen| Endpoint::new(listen, &http));
        let endpoint = endpoint.ok_or("this node's Redis address is unknown")?;
        let port = endpoint.port.to_string();
        let words = ["redis-cli", "-h", &endpoint.host, "-p", &port].into_iter();
        Ok(Self(words.chain(host.is_secure().then_some("--tls")).map(str::to_owned).collect()))
    }

    pub(super) fn command<'a>(&'a self, arguments: &[&'a str]) -> Vec<&'a str> {
        self.0.iter().map(String::as_str).chain(arguments.iter().copied()).collect()
    }
}
