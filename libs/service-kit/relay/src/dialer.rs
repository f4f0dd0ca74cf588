//! The relay's connections to nodes. It presents neither a token nor a certificate.

use applications::ServiceAddress;
use client::Credentials;
use common::resolver::DnsResolver;
use futures_util::future::BoxFuture;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use upstream::{ProxiedStream, enable_keepalive};

/// The network, which tests simulate.
pub(crate) trait NodeDialer: Send + Sync {
    fn connect<'a>(&'a self, to: &'a ServiceAddress) -> BoxFuture<'a, io::Result<Box<dyn ProxiedStream>>>;

    /// Whether the node is ready; `None` if it does not answer.
    fn probe<'a>(&'a self, http: &'a ServiceAddress) -> BoxFuture<'a, Option<bool>>;
}

pub(crate) struct TcpNodeDialer {
    tls: Option<TlsConnector>,
    credentials: Credentials,
    http: reqwest::Client,
    resolver: DnsResolver,
}

impl TcpNodeDialer {
    pub(crate) fn new(ca_file: Option<&Path>) -> io::Result<Self> {
        let (mut credentials, mut tls) = (Credentials::default(), None);
        if let Some(file) = ca_file {
            credentials = credentials.with_authority(file).map_err(io::Error::other)?;
            tls = Some(TlsConnector::from(Arc::new(
                tls::client_config_with_ca(file).map_err(io::Error::other)?,
            )));
        }
        let http = credentials.http().build().map_err(io::Error::other)?;
        Ok(Self { tls, credentials, http, resolver: DnsResolver::default() })
    }

    async fn open(&self, to: &ServiceAddress) -> io::Result<Box<dyn ProxiedStream>> {
        let addresses = self.resolver.resolve(&to.address).await?;
        let stream = TcpStream::connect(addresses.as_slice()).await?;
        stream.set_nodelay(true)?;
        // Otherwise the kernel would deliver an abandoned request when the node returns, long after the program's retry.
        stream.set_zero_linger()?;
        // A subscriber sends nothing, so it would never learn that the node dropped it during an outage of the whole network.
        enable_keepalive(&stream)?;
        let Some(connector) = self.tls.as_ref().filter(|_| to.uses_tls) else { return Ok(Box::new(stream)) };
        let (host, _) = proto::split_address(&to.address).ok_or(io::ErrorKind::InvalidInput)?;
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(connector.connect(name, stream).await?))
    }
}

impl NodeDialer for TcpNodeDialer {
    fn connect<'a>(&'a self, to: &'a ServiceAddress) -> BoxFuture<'a, io::Result<Box<dyn ProxiedStream>>> {
        Box::pin(self.open(to))
    }

    fn probe<'a>(&'a self, http: &'a ServiceAddress) -> BoxFuture<'a, Option<bool>> {
        Box::pin(async move {
            let response = self.http.get(self.credentials.url(&http.address, "/readyz")).send().await.ok()?;
            let is_ready = response.status().is_success();
            // The connection is reused only once the body is read.
            response.bytes().await.is_ok().then_some(is_ready)
        })
    }
}
