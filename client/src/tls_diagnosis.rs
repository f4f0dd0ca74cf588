//! Diagnoses TLS mismatches, which otherwise appear only as broken connections.

use crate::{Credentials, TlsMismatch};
use rustls::{CertificateError, Error as TlsError};
use std::error::Error;
use std::io;

impl Credentials {
    /// Diagnoses the TLS mismatch behind `error`, the failure of the first request that `http` sent to `address`; `None` if
    /// it has another cause. If a plain request got no response, this probes whether the node uses TLS.
    pub async fn misfit(
        &self,
        http: &reqwest::Client,
        address: &str,
        error: &reqwest::Error,
    ) -> Option<TlsMismatch> {
        if self.encrypts() {
            return classify_handshake_error(find_tls_error(error)?);
        }
        if error.is_connect() || error.is_timeout() || error.is_builder() {
            return None;
        }
        // No request is sent: this client trusts no authority, so the handshake fails at the certificate.
        let refused = http.get(format!("https://{address}/healthz")).send().await.err()?;
        matches!(find_tls_error(&refused)?, TlsError::General(_) | TlsError::InvalidCertificate(_))
            .then_some(TlsMismatch::Encrypted)
    }
}

fn classify_handshake_error(error: &TlsError) -> Option<TlsMismatch> {
    use CertificateError as Of;
    Some(match error {
        TlsError::InvalidMessage(_) => TlsMismatch::Plain,
        TlsError::InvalidCertificate(Of::UnknownIssuer | Of::BadSignature) => TlsMismatch::Untrusted,
        TlsError::InvalidCertificate(Of::Expired | Of::ExpiredContext { .. }) => {
            TlsMismatch::Certificate("it has expired".to_owned())
        }
        TlsError::InvalidCertificate(why) => TlsMismatch::Certificate(why.to_string()),
        _ => return None,
    })
}

/// The TLS error within `error`, if any.
fn find_tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a TlsError> {
    let mut at = Some(error);
    while let Some(error) = at {
        // An I/O error's `source` skips the error that it wraps.
        let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let found = wrapped.and_then(|inner| inner.downcast_ref()).or_else(|| error.downcast_ref());
        if found.is_some() {
            return found;
        }
        at = match wrapped {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}
