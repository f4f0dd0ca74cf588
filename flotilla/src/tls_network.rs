//! The TCP network, with TLS as configured.
//!
//! Certificates are verified against a node's name rather than its resolved address, so resolution keeps the name.

use futures_util::future::BoxFuture;
use kvserver::service::{MetricKind, MetricsText};
use raftstore::{Listener, Network, Stream, TcpNetwork};
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use tls::{ErrorExplainingStream, MaybeTlsStream, Tls, TlsListenerAudience, explain_tls_error};

/// Separates a resolved address from its host name.
const HOST_SEPARATOR: char = '@';

/// A TCP network with optional TLS.
#[derive(Debug)]
pub(crate) struct TlsNetwork {
    pub(crate) tcp: TcpNetwork,
    pub(crate) tls: Arc<Tls>,
    pub(crate) audience: TlsListenerAudience,
}

/// Writes the metrics for the validity period of the node's certificates.
pub(crate) fn write_certificate_metrics(tls: &Tls, into: &mut MetricsText) {
    let name = "flotilla_certificate_expires_timestamp_seconds";
    let help = "When the first of the certificates that the node shows expires, in seconds since 1970; +Inf without any.";
    let expires = tls.expires().map_or_else(|| "+Inf".to_owned(), |seconds| seconds.to_string());
    into.single(name, MetricKind::Gauge, help, expires);
    let name = "flotilla_certificate_not_before_timestamp_seconds";
    let help = "From when on that certificate is good, in seconds since 1970; -Inf without any.";
    let not_before = tls.not_before().map_or_else(|| "-Inf".to_owned(), |seconds| seconds.to_string());
    into.single(name, MetricKind::Gauge, help, not_before);
}

struct TlsListener {
    inner: Box<dyn Listener>,
    tls: Arc<Tls>,
    audience: TlsListenerAudience,
}

impl Network for TlsNetwork {
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move {
            let name = proto::split_address(address).map_or(address, |(host, _)| host);
            let found = self.tcp.resolve(address).await?;
            Ok(found.into_iter().map(|found| format!("{found}{HOST_SEPARATOR}{name}")).collect())
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let (address, name) = match address.split_once(HOST_SEPARATOR) {
                Some(both) => both,
                None => (address, proto::split_address(address).map_or(address, |(host, _)| host)),
            };
            let stream = self.tcp.connect(address).await?;
            let Some(connector) = self.tls.connector() else { return Ok(stream) };
            let named = ServerName::try_from(name.to_owned());
            let named = named.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
            let stream = connector.connect(named, stream).await.map_err(explain_tls_error)?;
            Ok(Box::new(ErrorExplainingStream(stream)) as Box<dyn Stream>)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let inner = self.tcp.listen(address).await?;
            Ok(Box::new(TlsListener { inner, tls: self.tls.clone(), audience: self.audience })
                as Box<dyn Listener>)
        })
    }
}

impl Listener for TlsListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, String)>> {
        Box::pin(async move {
            let (stream, peer) = self.inner.accept().await?;
            let stream = ErrorExplainingStream(MaybeTlsStream::new(stream, &self.tls, self.audience));
            Ok((Box::new(stream) as Box<dyn Stream>, peer))
        })
    }

    fn local_address(&self) -> &str {
        self.inner.local_address()
    }
}
