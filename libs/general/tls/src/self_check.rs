//! Verifies a node's own certificate against its own CA, to find problems before peers do.

use crate::provider::crypto_provider;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error, RootCertStore};
use std::path::Path;
use std::sync::Arc;

/// Which peers reject a certificate, in order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CertificateRejectionScope {
    /// The nodes that its holder connects to.
    Nodes,
    /// All peers, including clients that connect to its holder.
    Everybody,
}

/// Why a certificate is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CertificateProblem {
    pub(crate) by: CertificateRejectionScope,
    pub(crate) why: String,
}

/// A node's certificate chain and trusted CAs.
#[derive(Clone, Debug)]
pub(crate) struct CertificateSelfChecker {
    /// Its certificate, followed by any intermediates.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) roots: Arc<RootCertStore>,
    /// The verifier for other nodes' certificates.
    pub(crate) nodes: Arc<dyn ClientCertVerifier>,
}

impl CertificateSelfChecker {
    /// The certificate's current problem, if any. `authority` is the path of the CA file.
    pub(crate) fn find_problem(&self, authority: &Path) -> Option<CertificateProblem> {
        let (own, between) = self.chain.split_first()?;
        let now = UnixTime::now();
        let algorithms = crypto_provider().signature_verification_algorithms.all;
        let by_clients = ParsedCertificate::try_from(own).and_then(|own| {
            verify_server_cert_signed_by_trust_anchor(&own, &self.roots, between, now, algorithms)
        });
        let by_nodes = || self.nodes.verify_client_cert(own, between, now).map(drop);
        let flaw = |by| {
            move |error: Error| CertificateProblem { by, why: describe_certificate_error(&error, authority) }
        };
        by_clients
            .map_err(flaw(CertificateRejectionScope::Everybody))
            .and_then(|()| by_nodes().map_err(flaw(CertificateRejectionScope::Nodes)))
            .err()
    }
}

/// Whether the first certificate is valid for `host`, a name or an address.
pub(crate) fn covers_host(chain: &[CertificateDer<'_>], host: &str) -> bool {
    let own = chain.first().and_then(|own| ParsedCertificate::try_from(own).ok());
    let name = ServerName::try_from(host.trim_start_matches('[').trim_end_matches(']')).ok();
    own.zip(name).is_some_and(|(own, name)| verify_server_name(&own, &name).is_ok())
}

/// The reason, and what to do about it.
fn describe_certificate_error(error: &Error, authority: &Path) -> String {
    use CertificateError as Of;
    let Error::InvalidCertificate(why) = error else { return error.to_string() };
    match why {
        Of::Expired | Of::ExpiredContext { .. } => {
            "it has expired: replace it, for example with one from flotilla cert".to_owned()
        }
        Of::NotValidYet | Of::NotValidYetContext { .. } => {
            "it is not valid yet: see whether this machine's clock is right".to_owned()
        }
        Of::UnknownIssuer | Of::BadSignature => format!(
            "no CA in {} has signed it: use a certificate from one of those CAs, or add its authority there, on all nodes",
            authority.display()
        ),
        Of::InvalidPurpose | Of::InvalidPurposeContext { .. } => {
            format!("{why}: a node's certificate must be valid for servers and for clients")
        }
        _ => why.to_string(),
    }
}
