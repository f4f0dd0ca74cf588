//! Diagnoses TLS mismatches, which otherwise appear only as broken connections.

use crate::{Credentials, TlsMismatch};
use common::error::find_cause;
use rustls::{CertificateError, Error as TlsError};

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
            return classify_handshake_error(find_cause::<TlsError>(error)?);
        }
        if error.is_connect() || error.is_timeout() || error.is_builder() {
            return None;
        }
        // No request is sent: this client trusts no authority, so the handshake fails at the certificate.
        let refused = http.get(format!("https://{address}/healthz")).send().await.err()?;
        matches!(find_cause::<TlsError>(&refused)?, TlsError::General(_) | TlsError::InvalidCertificate(_))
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
        TlsError::InvalidCertificate(Of::NotValidForNameContext { expected, presented })
            if !presented.is_empty() =>
        {
            // rustls has the names as `DnsName("a")` and `IpAddress(::1)`.
            let names =
                presented.iter().map(|name| name.split(['(', ')']).nth(1).unwrap_or(name).trim_matches('"'));
            TlsMismatch::Certificate(format!(
                "it is for {}, not for {}",
                Vec::from_iter(names).join(", "),
                expected.to_str()
            ))
        }
        TlsError::InvalidCertificate(why) => TlsMismatch::Certificate(why.to_string()),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The message has the name that the client used, and those that would work.
    #[test]
    fn a_wrong_name_is_named() {
        let presented = vec!["DnsName(\"db1.test\")".to_owned(), "IpAddress(10.0.0.1)".to_owned()];
        let error =
            CertificateError::NotValidForNameContext { expected: "db.test".try_into().unwrap(), presented };
        let message = classify_handshake_error(&TlsError::InvalidCertificate(error)).unwrap().to_string();
        assert!(message.ends_with("it is for db1.test, 10.0.0.1, not for db.test"), "{message}");
    }
}
