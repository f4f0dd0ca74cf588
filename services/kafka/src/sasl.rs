//! SASL PLAIN (RFC 4616) with a flotilla token as the password. The token names its holder, so any user name will do.
//!
//! After a SaslHandshake of version 0, the credentials arrive as a bare frame; after version 1, in a SaslAuthenticate request.
//! The host closes the connection when the token is revoked or expires, so clients never need to reauthenticate.

use crate::codec::message;
use crate::error_code::ErrorCode;
use bytes::Bytes;
use proto::{Code, Error};
use service_host::ConnectionAuth;

const MECHANISM: &str = "PLAIN";

message! {
    struct SaslHandshakeRequest { mechanism: String }
    struct SaslHandshakeResponse { error_code: ErrorCode, mechanisms: Vec<String> }
    struct SaslAuthenticateRequest { auth_bytes: Bytes }
    struct SaslAuthenticateResponse {
        error_code: ErrorCode,
        error_message: Option<String>,
        auth_bytes: Bytes,
        session_lifetime_ms: i64 [1..],
    }
}

/// How far a connection's SASL exchange has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SaslState {
    #[default]
    NotStarted,
    AwaitsBareCredentials,
    AwaitsAuthenticate,
    Complete,
}

impl SaslState {
    pub(crate) fn handshake(
        &mut self,
        version: i16,
        request: &SaslHandshakeRequest,
    ) -> SaslHandshakeResponse {
        let error_code = if *self != Self::NotStarted {
            ErrorCode::IllegalSaslState
        } else if request.mechanism != MECHANISM {
            ErrorCode::UnsupportedSaslMechanism
        } else {
            *self = if version == 0 { Self::AwaitsBareCredentials } else { Self::AwaitsAuthenticate };
            ErrorCode::None
        };
        SaslHandshakeResponse { error_code, mechanisms: vec![MECHANISM.to_owned()] }
    }

    /// Fails if this node cannot check tokens yet: clients retry after a closed connection, but not after an error code.
    pub(crate) fn authenticate(
        &mut self,
        auth: &ConnectionAuth,
        request: &SaslAuthenticateRequest,
    ) -> Result<SaslAuthenticateResponse, Error> {
        let (error_code, error_message) = match self {
            Self::AwaitsAuthenticate => match self.check_credentials(auth, &request.auth_bytes) {
                Ok(()) => (ErrorCode::None, None),
                Err(error) if error.code == Code::Unavailable => return Err(error),
                Err(error) => (ErrorCode::SaslAuthenticationFailed, Some(error.message)),
            },
            _ => (
                ErrorCode::IllegalSaslState,
                Some("send one SaslHandshake, then one SaslAuthenticate".into()),
            ),
        };
        Ok(SaslAuthenticateResponse { error_code, error_message, ..Default::default() })
    }

    pub(crate) fn check_credentials(
        &mut self,
        auth: &ConnectionAuth,
        credentials: &[u8],
    ) -> Result<(), Error> {
        let malformed =
            || Error::new(Code::Unauthorized, "PLAIN needs a user name, and a token as the password");
        auth.show(password(credentials).ok_or_else(malformed)?)?;
        *self = Self::Complete;
        Ok(())
    }
}

/// The password of `identity NUL user NUL password`. Nobody may assume another identity than their own.
fn password(credentials: &[u8]) -> Option<&str> {
    let parts: Vec<&str> = str::from_utf8(credentials).ok()?.splitn(4, '\0').collect();
    let [identity, user, password] = parts[..] else { return None };
    (!user.is_empty() && !password.is_empty() && (identity.is_empty() || identity == user))
        .then_some(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Credentials have exactly three parts, and name no foreign identity.
    #[test]
    fn plain_credentials() {
        assert_eq!(
            (password(b"\0me\0secret"), password(b"me\0me\0secret")),
            (Some("secret"), Some("secret"))
        );
        for bad in [
            &b""[..],
            b"me\0secret",
            b"\0\0secret",
            b"\0me\0",
            b"you\0me\0secret",
            b"\0me\0a\0b",
            b"\0me\0\xff",
        ] {
            assert_eq!(password(bad), None, "{bad:?}");
        }
    }
}
