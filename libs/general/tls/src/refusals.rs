//! Records failed handshakes as refusals, each with what the operator can do about it.

use crate::sni::{CertificateMismatch, SniResolver};
use common::error::find_cause;
use common::refusals::{Refusal, RefusalKind, RefusalLog};
use rustls::{AlertDescription as Alert, CertificateError, Error};
use std::fmt::Display;
use std::io;
use std::sync::Arc;

type ReasonAndRemedy = (&'static str, &'static str);

/// Records the failure of one accepted connection's handshake.
pub(crate) struct HandshakeRecorder {
    pub(crate) refusals: RefusalLog,
    pub(crate) source: &'static str,
    pub(crate) peer: String,
    pub(crate) resolver: Option<Arc<SniResolver>>,
}

/// Records why a handshake between `source` and `peer` failed. A connection that just ends, as a port probe does, is no refusal.
pub fn record_handshake_error(refusals: &RefusalLog, source: &'static str, peer: &str, error: &io::Error) {
    let Some(error) = find_cause::<Error>(error) else { return };
    let (kind, (reason, remedy)) = match explain_certificate_refusal(error) {
        Some(explanation) => (RefusalKind::Certificate, explanation),
        None => (
            RefusalKind::Connection,
            (
                "the TLS handshake failed",
                "check that the other side uses TLS 1.2 or 1.3 and trusts this node, and see tls.mode",
            ),
        ),
    };
    refusals
        .record(Refusal { kind, source, reason, remedy }, &format_args!("{peer}: {}", describe_cause(error)));
}

/// Records `error` if it means that the client `source` has refused the certificate of `server`, a name without secrets.
pub fn record_server_certificate_error(
    refusals: &RefusalLog,
    source: &'static str,
    server: &str,
    error: &(dyn std::error::Error + 'static),
) {
    let Some(error @ Error::InvalidCertificate(cause)) = find_cause::<Error>(error) else { return };
    let (reason, remedy) = explain_invalid_certificate(cause);
    let refusal = Refusal { kind: RefusalKind::Certificate, source, reason, remedy };
    refusals.record(refusal, &format_args!("{server}: {}", describe_cause(error)));
}

impl HandshakeRecorder {
    pub(crate) fn record_error(&self, error: &io::Error) {
        if !self.record_mismatch() {
            record_handshake_error(&self.refusals, self.source, &self.peer, error);
        }
    }

    /// Records that the client has left because no valid certificate has its host name; returns whether that is so.
    pub(crate) fn record_mismatch(&self) -> bool {
        let Some((mismatch, name)) = self.resolver.as_ref().and_then(|it| it.mismatch.get()) else {
            return false;
        };
        let (kind, reason, remedy) = match mismatch {
            CertificateMismatch::UnknownName => (
                RefusalKind::HostName,
                "no certificate has the host name that a client asks for",
                "if the name is yours, use flotilla cert order or flotilla cert add, or add it to tls.certificate",
            ),
            CertificateMismatch::Expired => (
                RefusalKind::Certificate,
                "a visitor certificate has expired or is not valid yet",
                "find it with flotilla cert list, and renew or replace it",
            ),
        };
        let refusal = Refusal { kind, source: self.source, reason, remedy };
        self.refusals.record(refusal, &format_args!("{} asks for {name}", self.peer));
        true
    }

    pub(crate) fn record_plaintext(&self) {
        let (reason, remedy) = (
            "a client does not encrypt, and this port requires TLS",
            "enable TLS at the client, or change tls.mode; a service's listen address may end in /passthrough, /redirect or /plaintext",
        );
        let refusal = Refusal { kind: RefusalKind::Connection, source: self.source, reason, remedy };
        self.refusals.record(refusal, &self.peer);
    }
}

/// rustls's words without its wrappers, which it would print in Rust's syntax.
fn describe_cause(error: &Error) -> &dyn Display {
    match error {
        Error::InvalidCertificate(CertificateError::Other(cause)) => cause,
        Error::InvalidCertificate(cause) => cause,
        Error::General(cause) => cause,
        Error::NoCertificatesPresented => &"no certificate",
        _ => error,
    }
}

fn explain_certificate_refusal(error: &Error) -> Option<ReasonAndRemedy> {
    Some(match error {
        Error::InvalidCertificate(error) => explain_invalid_certificate(error),
        Error::NoCertificatesPresented => (
            "a client presents no certificate",
            "give a node its tls.certificate; clients belong at http_listen",
        ),
        // Only the check of a node's names fails in this way.
        Error::General(_) => {
            ("a node's certificate has no allowed name", "list its name in tls.peer_allowed_hostnames")
        }
        Error::AlertReceived(Alert::DecryptError | Alert::UnknownCA) => (
            "the other side does not trust the issuer of this node's certificate",
            "give it the CA of tls.certificate",
        ),
        Error::AlertReceived(Alert::CertificateExpired) => (
            "the other side finds this node's certificate expired or not valid yet",
            "renew tls.certificate, and compare the clocks",
        ),
        Error::AlertReceived(
            Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate,
        ) => (
            "the other side rejects this node's certificate",
            "check that tls.certificate lists the host name that the other side uses, and that the other side has its CA",
        ),
        _ => return None,
    })
}

fn explain_invalid_certificate(error: &CertificateError) -> ReasonAndRemedy {
    use CertificateError as Of;
    match error {
        Of::Expired | Of::ExpiredContext { .. } => ("the other side's certificate has expired", "renew it"),
        Of::NotValidYet | Of::NotValidYetContext { .. } => (
            "the other side's certificate is not valid yet",
            "compare the clocks of this node and the issuer",
        ),
        Of::UnknownIssuer | Of::BadSignature => (
            "the other side's certificate is not signed by a trusted CA",
            "add the CA: to tls.authority for nodes, to the service's client_authority for clients, to the system's for other servers",
        ),
        Of::NotValidForName | Of::NotValidForNameContext { .. } => (
            "the other side's certificate is for another host name",
            "issue it for the name or address at which its holder is reached",
        ),
        Of::InvalidPurpose | Of::InvalidPurposeContext { .. } => (
            "the other side's certificate is for another purpose",
            "issue it with extendedKeyUsage=clientAuth for a client, serverAuth for a server, and both for a node",
        ),
        Of::Other(other)
            if matches!(find_cause::<webpki::Error>(other), Some(webpki::Error::UnsupportedCertVersion)) =>
        {
            (
                "the other side's certificate is of X.509 version 1",
                "issue it with an extension, such as extendedKeyUsage=clientAuth, which makes it version 3; for a client, use flotilla cert client, or add its direct issuer to client_authority",
            )
        }
        Of::Other(other)
            if matches!(find_cause::<webpki::Error>(other), Some(webpki::Error::CaUsedAsEndEntity)) =>
        {
            (
                "the other side's certificate is that of a CA (CA:TRUE)",
                "issue it with basicConstraints=CA:FALSE; for a client, use flotilla cert client, or add its direct issuer to client_authority",
            )
        }
        _ => ("the other side's certificate is malformed or unsupported", "issue a new one"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::OtherError;

    /// A refused certificate is found inside a client's error. A server that is down is no refusal.
    #[test]
    fn only_certificates_of_servers_are_recorded() {
        let log = RefusalLog::default();
        let expired = io::Error::other(Error::InvalidCertificate(CertificateError::Expired));
        for error in [io::Error::other(expired), io::ErrorKind::ConnectionRefused.into()] {
            record_server_certificate_error(&log, "webhooks", "pager.test", &error);
        }
        assert!(matches!(&log.summaries()[..], [one] if one.count == 1 && one.reason.contains("expired")));
    }

    /// The two mistakes of a plain `openssl` command have their own words, although rustls has no variant for them.
    #[test]
    fn openssl_defaults_are_named() {
        for (error, words) in [
            (webpki::Error::UnsupportedCertVersion, "version 1"),
            (webpki::Error::CaUsedAsEndEntity, "CA:TRUE"),
        ] {
            let (cause, error) = (error.to_string(), CertificateError::Other(OtherError(Arc::new(error))));
            let (reason, _) = explain_invalid_certificate(&error);
            assert!(reason.contains(words), "{reason}");
            assert_eq!(describe_cause(&Error::InvalidCertificate(error)).to_string(), cause);
        }
    }
}
