//! Verifies servers' certificates. The verifier looks up the trusted authorities at each handshake, because HTTP clients
//! keep their settings for as long as they live.

use crate::peers;
use crate::provider::{client_config_builder, crypto_provider};
use crate::refusals::record_server_certificate_error;
use common::refusals::RefusalLog;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::fmt;
use std::sync::{Arc, OnceLock};

/// Verifies a certificate chain against the trusted authorities; `None` if no authority is trusted.
type Authorities = Option<Arc<WebPkiServerVerifier>>;

/// Verifies a server's chain, then its names.
pub(crate) struct ServerVerifier<F> {
    pub(crate) authorities: F,
    /// The certificate must have one of these names, unless the list is empty.
    pub(crate) hostnames: Vec<String>,
    /// For a node's HTTP clients, whose callers just try the next node. `None` if the caller reports the error.
    pub(crate) refusals: Option<RefusalLog>,
}

/// For an HTTP client that calls `authorities` each time it connects.
pub(crate) fn client_config_with_authorities(
    refusals: Option<RefusalLog>,
    authorities: impl Fn() -> Authorities + Send + Sync + 'static,
) -> ClientConfig {
    let verifier = Arc::new(ServerVerifier { authorities, hostnames: Vec::new(), refusals });
    client_config_builder().dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth()
}

/// A configuration for an HTTP client that does not use TLS.
pub fn plaintext_client_config() -> ClientConfig {
    client_config_with_authorities(None, || None)
}

/// A configuration for an HTTP client of external servers, which trusts the system's CAs.
pub fn system_roots_client_config() -> ClientConfig {
    static LOADED: OnceLock<Authorities> = OnceLock::new();
    client_config_with_authorities(None, || LOADED.get_or_init(|| system_authorities_with(None)).clone())
}

/// The system's CAs and `further` ones.
pub(crate) fn system_authorities_with(further: Option<&RootCertStore>) -> Authorities {
    static SYSTEM: OnceLock<RootCertStore> = OnceLock::new();
    let load = || {
        let mut roots = RootCertStore::empty();
        // Some systems ship certificates that do not parse.
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots
    };
    let mut roots = SYSTEM.get_or_init(load).clone();
    if let Some(further) = further {
        roots.roots.extend_from_slice(&further.roots);
    }
    WebPkiServerVerifier::builder_with_provider(Arc::new(roots), crypto_provider()).build().ok()
}

impl<F> fmt::Debug for ServerVerifier<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "server verifier for {:?}", self.hostnames)
    }
}

impl<F: Fn() -> Authorities + Send + Sync> ServerCertVerifier for ServerVerifier<F> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let untrusted = || Error::General("no trusted certificate authority is configured".to_owned());
        let authorities = (self.authorities)().ok_or_else(untrusted)?;
        let verified =
            authorities.verify_server_cert(certificate, between, name, ocsp, now).inspect_err(|error| {
                if let Some(refusals) = &self.refusals {
                    record_server_certificate_error(refusals, "requests to nodes", &name.to_str(), error);
                }
            })?;
        peers::check_peer_hostname(certificate, &self.hostnames).map(|()| verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let schemes = &crypto_provider().signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signed, schemes)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let schemes = &crypto_provider().signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signed, schemes)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}
