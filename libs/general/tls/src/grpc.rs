//! TLS for gRPC, whose clients insist on HTTP/2 and often authenticate with certificates.

use crate::files::{Error, load_certificates, load_private_key, load_root_store};
use crate::provider::{client_config_builder, crypto_provider};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, ServerConfig};
use std::path::Path;
use std::sync::Arc;

/// The authorities that sign the certificates of a port's clients.
#[derive(Clone, Debug)]
pub struct ClientAuthority(Arc<dyn ClientCertVerifier>);

impl ClientAuthority {
    /// Reads their certificates.
    ///
    /// # Errors
    /// If the file has no usable one.
    pub fn load(path: &Path) -> Result<Self, Error> {
        let builder =
            WebPkiClientVerifier::builder_with_provider(Arc::new(load_root_store(path)?), crypto_provider());
        builder.allow_unauthenticated().build().map(Self).map_err(|error| Error::new(path, error))
    }
}

/// A configuration for a client that trusts the CAs in `authority`, and presents a certificate.
///
/// # Errors
/// Names the invalid file.
pub fn client_config_with_certificate(
    authority: &Path,
    certificate: &Path,
    key: &Path,
) -> Result<ClientConfig, Error> {
    client_config_builder()
        .with_root_certificates(load_root_store(authority)?)
        .with_client_auth_cert(load_certificates(certificate)?, load_private_key(key)?)
        .map_err(|error| Error::new(certificate, format!("with its key: {error}")))
}

/// `base` with HTTP/2 as its last choice: gRPC clients offer nothing else, and others keep to HTTP/1.1.
pub(crate) fn server_config(base: &ServerConfig, authority: Option<&ClientAuthority>) -> ServerConfig {
    let verifier =
        authority.map_or_else(WebPkiClientVerifier::no_client_auth, |authority| authority.0.clone());
    let mut config = ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("it has the ciphers of all versions")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(base.cert_resolver.clone());
    config.alpn_protocols = [&base.alpn_protocols[..], &[b"h2".to_vec()]].concat();
    config
}
