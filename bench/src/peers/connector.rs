//! How the clients of etcd's API and of plain HTTP reach a server: over TCP or TLS, and with which token.

use anyhow::{Context, Result};
use hyper::header::HeaderValue;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection, with or without TLS.
pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

/// Plaintext without a token by default.
#[derive(Clone, Debug, Default)]
pub(super) struct Connector {
    tls: Option<Arc<ClientConfig>>,
    /// The value of the header that authenticates each request.
    pub(super) token: Option<HeaderValue>,
}

impl Connector {
    /// Uses TLS, and trusts the certificate authority in this file.
    pub(super) fn trusting(authority: &Path) -> Result<Self> {
        let certificate = CertificateDer::from_pem_file(authority)
            .with_context(|| format!("cannot read {}", authority.display()))?;
        let mut roots = RootCertStore::empty();
        roots.add(certificate)?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let config = builder.with_root_certificates(roots).with_no_client_auth();
        Ok(Self { tls: Some(Arc::new(config)), token: None })
    }

    pub(super) fn with_token(&self, token: &str) -> Result<Self> {
        Ok(Self { tls: self.tls.clone(), token: Some(token.try_into()?) })
    }

    pub(super) fn encrypts(&self) -> bool {
        self.tls.is_some()
    }

    /// Connects to `host:port`. With TLS, it asks for the application protocol `alpn`.
    pub(super) async fn connect(&self, address: &str, alpn: &str) -> Result<Box<dyn Socket>> {
        let context = || format!("cannot connect to {address}");
        let connecting = Box::pin(self.handshake(address, alpn));
        timeout(CONNECT_TIMEOUT, connecting).await.with_context(context)?.with_context(context)
    }

    async fn handshake(&self, address: &str, alpn: &str) -> Result<Box<dyn Socket>> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let Some(mut config) = self.tls.as_deref().cloned() else { return Ok(Box::new(socket)) };
        config.alpn_protocols = vec![alpn.into()];
        let name = ServerName::from(socket.peer_addr()?.ip());
        Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, socket).await?))
    }
}
