//! The TCP network, with TLS as configured.
//!
//! Certificates are verified against a node's name rather than its resolved address, so resolution keeps the name.

use common::refusals::RefusalLog;
use futures_util::future::BoxFuture;
use kvserver::service::{MetricKind, MetricsText};
use raftstore::{Listener, Network, Stream};
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tls::{
    ErrorExplainingStream, MaybeTlsStream, Tls, TlsListenerAudience, explain_tls_error,
    record_handshake_error,
};

/// Separates a resolved address from its host name.
const HOST_SEPARATOR: char = '@';

/// A TCP network with optional TLS.
#[derive(Debug)]
pub(crate) struct TlsNetwork {
    pub(crate) tcp: Arc<dyn Network>,
    pub(crate) tls: Arc<Tls>,
    pub(crate) audience: TlsListenerAudience,
    /// Records failed handshakes; `None` in a command, which reports them itself.
    pub(crate) refusals: Option<RefusalLog>,
}

/// Writes the metrics for the validity period of the node's certificates.
pub(crate) fn write_certificate_metrics(tls: &Tls, into: &mut MetricsText) {
    let name = "flotilla_certificate_expires_timestamp_seconds";
    let help = "When the first of the certificates that the node shows expires, in seconds since 1970; +Inf without any.";
    let expires = tls.expires().map_or_else(|| "+Inf".to_owned(), |seconds| seconds.to_string());
    into.single(name, MetricKind::Gauge, help, expires);
    let name = "flotilla_certificate_not_before_timestamp_seconds";
    let help =
        "When the certificate that expires first becomes valid, in seconds since 1970; -Inf without any.";
    let not_before = tls.not_before().map_or_else(|| "-Inf".to_owned(), |seconds| seconds.to_string());
    into.single(name, MetricKind::Gauge, help, not_before);
}

struct TlsListener {
    inner: Box<dyn Listener>,
    tls: Arc<Tls>,
    audience: TlsListenerAudience,
    refusals: RefusalLog,
}

/// The name of a port as a source of refusals.
fn port_name(audience: TlsListenerAudience) -> &'static str {
    match audience {
        TlsListenerAudience::Clients => "http",
        TlsListenerAudience::Nodes => "peers",
    }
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
        self.connect_within(address, Duration::MAX)
    }

    fn connect_within<'a>(
        &'a self,
        address: &'a str,
        step_timeout: Duration,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let (address, name) = match address.split_once(HOST_SEPARATOR) {
                Some(both) => both,
                None => (address, proto::split_address(address).map_or(address, |(host, _)| host)),
            };
            let stream = self.tcp.connect_within(address, step_timeout).await?;
            let Some(connector) = self.tls.connector() else { return Ok(stream) };
            let named = ServerName::try_from(name.to_owned());
            let named = named.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
            let late = |_| {
                let why = format!("no TLS handshake within {} ms", step_timeout.as_millis());
                io::Error::new(io::ErrorKind::TimedOut, why)
            };
            let handshake = tokio::time::timeout(step_timeout, connector.connect(named, stream));
            let stream = handshake.await.map_err(late)?.map_err(|error| {
                if let Some(refusals) = &self.refusals {
                    record_handshake_error(refusals, port_name(self.audience), address, &error);
                }
                explain_tls_error(error)
            })?;
            Ok(Box::new(ErrorExplainingStream(stream)) as Box<dyn Stream>)
        })
    }

    fn refusals(&self) -> Option<RefusalLog> {
        self.refusals.clone()
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let inner = self.tcp.listen(address).await?;
            let refusals = self.refusals().unwrap_or_default();
            Ok(Box::new(TlsListener { inner, refusals, tls: self.tls.clone(), audience: self.audience })
                as Box<dyn Listener>)
        })
    }
}

impl Listener for TlsListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, String)>> {
        Box::pin(async move {
            let (stream, peer) = self.inner.accept().await?;
            let stream = MaybeTlsStream::new(stream, &self.tls, self.audience);
            let stream =
                ErrorExplainingStream(stream.with_refusals(&self.refusals, port_name(self.audience), &peer));
            Ok((Box::new(stream) as Box<dyn Stream>, peer))
        })
    }

    fn local_address(&self) -> &str {
        self.inner.local_address()
    }

    fn limit_unsent_bytes(&mut self) {
        self.inner.limit_unsent_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftstore::{LinkConfig, SimulatedNetwork};
    use tls::{CertificateFiles, TlsMode};
    use tokio::io::AsyncReadExt;

    /// TCP and TLS take a round trip each, and each has the whole timeout.
    #[tokio::test(start_paused = true)]
    async fn each_step_of_connecting_has_its_timeout() {
        let folder = tempfile::tempdir().unwrap();
        let identity = rcgen::generate_simple_self_signed(["server".to_owned()]).unwrap();
        let (certificate, key) = (folder.path().join("node.pem"), folder.path().join("key.pem"));
        std::fs::write(&certificate, identity.cert.pem()).unwrap();
        std::fs::write(&key, identity.signing_key.serialize_pem()).unwrap();
        let files = CertificateFiles { authority: certificate.clone(), certificate, key };
        let (tls, network) = (Arc::new(Tls::new(TlsMode::Required, files).unwrap()), SimulatedNetwork::new());
        network
            .set_default_link(LinkConfig { delay_min: Duration::from_millis(300), ..LinkConfig::default() });
        let [client, server] = ["client", "server"].map(|host| TlsNetwork {
            tcp: network.host(host),
            tls: tls.clone(),
            audience: TlsListenerAudience::Nodes,
            refusals: None,
        });
        let (mut listener, _silent) =
            (server.listen("server:1").await.unwrap(), server.listen("server:2").await.unwrap());
        common::task::spawn(async move { listener.accept().await.unwrap().0.read_u8().await });

        let timeout = Duration::from_secs(1);
        client.connect_within("server:1", timeout).await.unwrap();
        let error = client.connect_within("server:2", timeout).await.err().unwrap();
        assert_eq!(error.to_string(), "no TLS handshake within 1000 ms");
    }
}
