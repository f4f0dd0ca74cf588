//! Peer authentication: a node must present a certificate signed by the CA and, if peer hostnames are configured, valid for
//! one of them. Both ends check this.
//!
//! Uses webpki to read and match a certificate's names.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, DnsName, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;
use webpki::EndEntityCert;

/// The wildcard prefix, which matches one label.
const ANY_LABEL: &str = "*.";

/// The most certificate names listed in an error; there may be hundreds.
const REPORTED_NAMES_MAX: usize = 5;

/// Whether a text is a valid entry of [`TlsSettings::peer_hostnames`](crate::TlsSettings::peer_hostnames).
pub fn is_peer_hostname(name: &str) -> bool {
    match name.strip_prefix(ANY_LABEL) {
        Some(domain) => !domain.ends_with('.') && DnsName::try_from(domain).is_ok(),
        None => ServerName::try_from(name).is_ok(),
    }
}

/// Checks that the certificate has one of `hostnames`, unless the list is empty.
///
/// # Errors
/// Lists the certificate's actual names.
pub(crate) fn check_peer_hostname(
    certificate: &CertificateDer<'_>,
    hostnames: &[String],
) -> Result<(), Error> {
    if hostnames.is_empty() {
        return Ok(());
    }
    let certificate =
        EndEntityCert::try_from(certificate).map_err(|error| Error::General(error.to_string()))?;
    if hostnames.iter().any(|name| matches_hostname(&certificate, name)) {
        return Ok(());
    }
    let names: Vec<&str> = certificate.valid_dns_names().take(REPORTED_NAMES_MAX).collect();
    let names = names.join(", ");
    Err(Error::General(format!(
        "the certificate has no name that tls.peer_allowed_hostnames allows: {names}"
    )))
}

fn matches_hostname(certificate: &EndEntityCert<'_>, name: &str) -> bool {
    match name.strip_prefix(ANY_LABEL) {
        Some(domain) => certificate
            .valid_dns_names()
            .filter_map(|own| own.split_once('.'))
            .any(|(_, above)| above.eq_ignore_ascii_case(domain)),
        None => {
            let name = ServerName::try_from(name);
            name.is_ok_and(|name| certificate.verify_is_valid_for_subject_name(&name).is_ok())
        }
    }
}

/// Verifies the certificate of a node that connects: its chain with `verifier`, then its names.
#[derive(Debug)]
pub(crate) struct PeerVerifier {
    pub(crate) hostnames: Vec<String>,
    pub(crate) verifier: Arc<dyn ClientCertVerifier>,
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.verifier.verify_client_cert(certificate, between, now)?;
        check_peer_hostname(certificate, &self.hostnames).map(|()| verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names, addresses and single-label wildcards are valid; other patterns and URLs are not.
    #[test]
    fn hostnames_are_checked() {
        for good in ["n1", "n1.example.com", "*.nodes.example.com", "10.0.0.1", "::1"] {
            assert!(is_peer_hostname(good), "{good}");
        }
        for bad in
            ["", "*", "*.", "*.example.com.", "n*.example.com", "*.*.com", "n1 n2", "https://n1", "n1:7201"]
        {
            assert!(!is_peer_hostname(bad), "{bad}");
        }
    }
}
