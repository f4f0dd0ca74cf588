//! The `redis-cli` commands that the console shows.

use service_cli::escape::shell_quote;
use service_host::{Endpoint, Failure, Host};

/// `redis-cli` with the options that reach a node.
pub(crate) struct RedisCli(String);

impl RedisCli {
    pub(crate) fn new(endpoint: &Endpoint) -> Self {
        let options = endpoint.options(r#"--tls --cacert "$FLOTILLA_CA_FILE""#, r#"-a "$FLOTILLA_TOKEN""#);
        Self(format!("redis-cli -h {} -p {}{options}", endpoint.host, endpoint.port))
    }

    pub(crate) async fn for_node(host: &Host) -> Result<Self, Failure> {
        let http = host.listed().await?.map(|node| node.http).unwrap_or_default();
        let endpoint =
            host.door_address("redis").and_then(|listen| host.endpoint(Some(host.name()), listen, &http));
        Ok(Self::new(&endpoint.ok_or("this node's Redis address is unknown")?))
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> String {
        arguments.iter().fold(self.0.clone(), |line, argument| line + " " + &shell_quote(argument))
    }
}
