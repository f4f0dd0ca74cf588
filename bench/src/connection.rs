//! Clients of the cluster under test, and their credentials.

use anyhow::{Context, Result};
use client::{Client, Config, Credentials};
use std::sync::OnceLock;
use std::time::Duration;

/// The timeout of HTTP requests to servers.
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);

/// Credentials for an existing cluster.
static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();

/// Sets the credentials for the cluster under test. Only the first call has an effect.
pub fn set_credentials(credentials: Credentials) {
    CREDENTIALS.get_or_init(|| credentials);
}

pub(crate) fn credentials() -> Credentials {
    CREDENTIALS.get().cloned().unwrap_or_default()
}

/// A client of the existing cluster of `nodes`.
pub(crate) async fn connect(nodes: &[String]) -> Result<Client> {
    connect_with(nodes, credentials(), Config::default()).await
}

pub(crate) async fn connect_with(
    nodes: &[String],
    credentials: Credentials,
    config: Config,
) -> Result<Client> {
    let config = Config { credentials, ..config };
    Ok(Client::builder().config(config).seeds(nodes.iter().map(String::as_str)).connect().await?)
}

/// An HTTP client for direct requests to the servers.
pub(crate) fn build_http_client(credentials: &Credentials) -> Result<reqwest::Client> {
    credentials.http().timeout(HTTP_TIMEOUT).build().context("cannot make HTTP requests")
}
