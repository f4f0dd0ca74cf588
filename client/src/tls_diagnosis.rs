//! One side encrypts and the other does not, or does not trust it: all that shows of that is a connection that breaks off, so here it is
//! found out what broke it.

use crate::{Credentials, Misfit};
use rustls::{CertificateError, Error as TlsError};
use std::error::Error;
use std::io;

impl Credentials {
    /// What keeps this client and the node at `address` apart, where a request that `http` sent there first has failed by `error`.
    /// `None` where it is something else. Where no answer came to a plain request, the node is asked whether it encrypts.
    pub async fn misfit(
        &self,
        http: &reqwest::Client,
        address: &str,
        error: &reqwest::Error,
    ) -> Option<Misfit> {
        if self.encrypts() {
            return of_handshake(tls_error(error)?);
        }
        if error.is_connect() || error.is_timeout() || error.is_builder() {
            return None;
        }
        // Nothing is sent there: this client trusts nobody, and says so once it has seen a certificate.
        let refused = http.get(format!("https://{address}/healthz")).send().await.err()?;
        matches!(tls_error(&refused)?, TlsError::General(_) | TlsError::InvalidCertificate(_))
            .then_some(Misfit::Encrypted)
    }
}

fn of_handshake(error: &TlsError) -> Option<Misfit> {
    use CertificateError as Of;
    Some(match error {
        TlsError::InvalidMessage(_) => Misfit::Plain,
        TlsError::InvalidCertificate(Of::UnknownIssuer | Of::BadSignature) => Misfit::Untrusted,
        TlsError::InvalidCertificate(Of::Expired | Of::ExpiredContext { .. }) => {
            Misfit::Certificate("it has expired".to_owned())
        }
        TlsError::InvalidCertificate(why) => Misfit::Certificate(why.to_string()),
        _ => return None,
    })
}

/// What TLS had to say on the way to `error`.
fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a TlsError> {
    let mut at = Some(error);
    while let Some(error) = at {
        // An error of input and output is not the source of what is wrapped in it.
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
