//! The `--nodes` flag, and the connection to the cluster that it names.

use crate::credentials;
use crate::failure::Failure;
use crate::readyz::first_unready_reason;
use client::Client;
use proto::split_address;
use std::net::Ipv6Addr;
use std::time::Duration;

/// The deadline of a request where the command has no `--timeout`. It is long because a node may be starting.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The advice that is shown if no node answers.
pub const NO_ANSWER_ADVICE: &str = "is `flotilla dev` running? --nodes or FLOTILLA_NODES names other nodes";

/// [`NO_ANSWER_ADVICE`], or its counterpart for a process that uses a profile.
pub fn no_answer_advice() -> &'static str {
    match credentials::process_profile() {
        Some(_) => "are the profile's nodes running? `flotilla profile list` shows them",
        None => NO_ANSWER_ADVICE,
    }
}

/// Where a cluster of `flotilla dev` listens.
const NODES_DEFAULT: &str = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";

/// The `--nodes` flag. Flatten it into a command's arguments.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct NodesFlag {
    #[arg(long, global = true, value_name = "URL,URL", help = format!(
        "Nodes to connect to first, as host:port or http://host:port, separated by commas; a profile replaces the default [env: FLOTILLA_NODES] [default: {NODES_DEFAULT}]"
    ))]
    nodes: Option<String>,
}

impl From<String> for NodesFlag {
    fn from(list: String) -> Self {
        Self { nodes: Some(list) }
    }
}

impl NodesFlag {
    /// The list that the flag gives, or else `FLOTILLA_NODES`, or else the profile.
    pub fn explicit_list(&self) -> Option<&str> {
        self.nodes.as_deref().or(credentials::configured_nodes())
    }

    /// The given nodes as `host:port`, or those of `flotilla dev`. A malformed list is a [`Failure::Usage`].
    pub fn seed_addresses(&self) -> Result<Vec<String>, Failure> {
        parse_nodes(self.explicit_list().unwrap_or(NODES_DEFAULT))
    }

    /// The settings of a client with the deadline `timeout`. If no address listens, the client gives up at once.
    pub fn client_config(&self, timeout: Duration) -> Result<client::Config, Failure> {
        let defaults = client::Config::default();
        Ok(client::Config {
            seeds: self.seed_addresses()?,
            awaits_seeds: false,
            deadline: timeout,
            // Several nodes can be tried within the deadline. A slow line needs a long `--timeout`.
            attempt_timeout: defaults.attempt_timeout.max(timeout / 5).min(client::ATTEMPT_TIMEOUT_MAX),
            credentials: credentials::process_credentials(),
            ..defaults
        })
    }

    /// Connects a client with the deadline [`REQUEST_TIMEOUT`].
    pub async fn connect(&self) -> Result<Client, Failure> {
        self.connect_with_timeout(REQUEST_TIMEOUT).await
    }

    /// Connects a client with the deadline `timeout`.
    pub async fn connect_with_timeout(&self, timeout: Duration) -> Result<Client, Failure> {
        match Client::builder().config(self.client_config(timeout)?).connect().await {
            Err(error @ client::Error::Unavailable { .. }) => {
                let unanswered = format!("no node answered: {}; {}", error.explanation(), no_answer_advice());
                Err(Failure::Failed(
                    first_unready_reason(self.seed_addresses()?).await?.unwrap_or(unanswered),
                ))
            }
            connected => Ok(connected?),
        }
    }
}

/// The nodes in `list` as `host:port`, in its order.
fn parse_nodes(list: &str) -> Result<Vec<String>, Failure> {
    let mut nodes = Vec::new();
    for part in list.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let bare = match part.strip_prefix("https://") {
            Some(_) if !credentials::process_credentials().encrypts() => {
                let advice = "--ca-file (FLOTILLA_CA_FILE) names the certificate authority to trust";
                return Err(Failure::Usage(format!("{part} requires TLS: {advice}")));
            }
            secure => secure.or_else(|| part.strip_prefix("http://")).unwrap_or(part),
        };
        let bare = bare.trim_end_matches('/');
        if split_address(bare).is_none() {
            return Err(Failure::Usage(format!(
                "--nodes takes host:port, separated by commas, not \"{part}\"{}",
                address_advice(bare)
            )));
        }
        nodes.push(bare.to_owned());
    }
    if nodes.is_empty() { Err(Failure::Usage("--nodes names no node".into())) } else { Ok(nodes) }
}

/// A hint on what a malformed address lacks.
fn address_advice(bare: &str) -> String {
    let with_port = format!("{bare}:7101");
    match bare.parse::<Ipv6Addr>() {
        Ok(_) => format!("; an IPv6 address must be in brackets, as in [{bare}]:7101"),
        _ if bare.parse::<u16>().is_ok() => format!("; the host is missing, as in 127.0.0.1:{bare}"),
        _ if !bare.contains(':') && split_address(&with_port).is_some() => {
            format!("; the port is missing, as in {with_port}")
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes are given as addresses or plain URLs, and keep their order; anything else is refused by name.
    #[test]
    fn node_lists() {
        assert_eq!(parse_nodes("http://b:1/, a:2,").unwrap(), ["b:1", "a:2"]);
        assert_eq!(parse_nodes("http://[::1]:7101/,localhost:1").unwrap(), ["[::1]:7101", "localhost:1"]);
        for (bad, advice) in [
            ("", "names no node"),
            (",", "names no node"),
            ("a", "the port is missing, as in a:7101"),
            ("7101", "the host is missing, as in 127.0.0.1:7101"),
            ("::1", "in brackets, as in [::1]:7101"),
            ("a:b", "not \"a:b\""),
            (":1", "not \":1\""),
            ("https://a:1", "--ca-file"),
            ("a:1/path", "not \"a:1/path\""),
            ("u@a:1", "not \"u@a:1\""),
        ] {
            let why = parse_nodes(bad).expect_err(bad).to_string();
            assert!(why.contains(advice), "{why}");
        }
    }
}
