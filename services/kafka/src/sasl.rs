//! SASL PLAIN (RFC 4616) and SCRAM, with a token or a chosen login. With a token as its password, PLAIN takes any user name, and
//! SCRAM the token's name.
//!
//! After a SaslHandshake of version 0, the messages arrive as bare frames; after version 1, in SaslAuthenticate requests.
//! The host closes the connection when the token is revoked or expires, so clients never need to reauthenticate.

pub(crate) mod scram;

use crate::codec::message;
use crate::error_code::ErrorCode;
use access::ScramHash;
use bytes::Bytes;
use proto::{Code, Error, ErrorClass};
use scram::ScramExchange;
use service_host::ConnectionAuth;

const MECHANISMS: [(&str, Option<ScramHash>); 3] =
    [("PLAIN", None), ("SCRAM-SHA-256", Some(ScramHash::Sha256)), ("SCRAM-SHA-512", Some(ScramHash::Sha512))];

const TOKENS_OFF: &str =
    "SCRAM needs tokens, and access.tokens is off on this node: turn them on, or use PLAIN or no SASL";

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
#[derive(Default)]
pub(crate) struct SaslState {
    step: SaslStep,
    /// Whether the handshake had version 0.
    has_bare_frames: bool,
}

#[derive(Default)]
enum SaslStep {
    #[default]
    NotStarted,
    AwaitsPlain,
    AwaitsScramFirst(ScramHash),
    AwaitsScramFinal(ScramHash, Box<ScramExchange>),
    Complete,
}

impl SaslState {
    pub(crate) fn is_in_progress(&self) -> bool {
        !matches!(self.step, SaslStep::NotStarted | SaslStep::Complete)
    }

    pub(crate) fn is_complete(&self) -> bool {
        matches!(self.step, SaslStep::Complete)
    }

    pub(crate) fn awaits_bare_frame(&self) -> bool {
        self.has_bare_frames && self.is_in_progress()
    }

    pub(crate) fn handshake(
        &mut self,
        auth: &ConnectionAuth,
        version: i16,
        request: &SaslHandshakeRequest,
    ) -> SaslHandshakeResponse {
        // Bare frames cannot say that tokens are off, so the handshake must refuse SCRAM.
        let has_scram = auth.is_asked() || version > 0;
        let offered = MECHANISMS.into_iter().filter(|(_, hash)| has_scram || hash.is_none());
        let error_code = if !matches!(self.step, SaslStep::NotStarted) {
            ErrorCode::IllegalSaslState
        } else if let Some((_, hash)) = offered.clone().find(|(name, _)| *name == request.mechanism) {
            self.step = hash.map_or(SaslStep::AwaitsPlain, SaslStep::AwaitsScramFirst);
            self.has_bare_frames = version == 0;
            ErrorCode::None
        } else {
            ErrorCode::UnsupportedSaslMechanism
        };
        SaslHandshakeResponse { error_code, mechanisms: offered.map(|(name, _)| name.to_owned()).collect() }
    }

    /// Fails if this node cannot check tokens yet: clients retry after a closed connection, but not after an error code.
    pub(crate) fn authenticate(
        &mut self,
        auth: &ConnectionAuth,
        request: &SaslAuthenticateRequest,
    ) -> Result<SaslAuthenticateResponse, Error> {
        let error_code = if self.is_in_progress() {
            ErrorCode::SaslAuthenticationFailed
        } else {
            ErrorCode::IllegalSaslState
        };
        match self.advance(auth, &request.auth_bytes) {
            Ok(reply) => Ok(SaslAuthenticateResponse {
                error_code: ErrorCode::None,
                auth_bytes: reply.into(),
                ..Default::default()
            }),
            Err(error) if error.code.class() == ErrorClass::Unavailable => Err(error),
            Err(error) => Ok(SaslAuthenticateResponse {
                error_code,
                error_message: Some(error.message),
                ..Default::default()
            }),
        }
    }

    /// Takes the client's next message, and returns the reply.
    pub(crate) fn advance(&mut self, auth: &ConnectionAuth, message: &[u8]) -> Result<String, Error> {
        let refusal = |why: &'static str| Error::new(Code::Unauthorized, why);
        let (caller, reply) = match &self.step {
            SaslStep::NotStarted | SaslStep::Complete => {
                return Err(refusal(
                    "send one SaslHandshake, then its mechanism's SaslAuthenticate requests",
                ));
            }
            SaslStep::AwaitsPlain => {
                let (user, password) = parse_plain(message)
                    .ok_or_else(|| refusal("PLAIN needs a user name, and a token as the password"))?;
                (auth.authenticator().identify_by_password(user, password)?, String::new())
            }
            SaslStep::AwaitsScramFirst(_) if !auth.is_asked() => return Err(refusal(TOKENS_OFF)),
            SaslStep::AwaitsScramFirst(hash) => {
                let (exchange, reply) = ScramExchange::start(message, rand::random())?;
                self.step = SaslStep::AwaitsScramFinal(*hash, Box::new(exchange));
                return Ok(reply);
            }
            SaslStep::AwaitsScramFinal(hash, exchange) => {
                exchange.finish(*hash, auth.authenticator(), message)?
            }
        };
        auth.admit(caller)?;
        self.step = SaslStep::Complete;
        Ok(reply)
    }
}

/// The user and password of `identity NUL user NUL password`. Nobody may assume another identity than their own.
fn parse_plain(credentials: &[u8]) -> Option<(&str, &str)> {
    let parts: Vec<&str> = str::from_utf8(credentials).ok()?.splitn(4, '\0').collect();
    let [identity, user, password] = parts[..] else { return None };
    (!user.is_empty() && !password.is_empty() && (identity.is_empty() || identity == user))
        .then_some((user, password))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Credentials have exactly three parts, and name no foreign identity.
    #[test]
    fn plain_credentials() {
        assert_eq!(
            (parse_plain(b"\0me\0secret"), parse_plain(b"me\0me\0secret")),
            (Some(("me", "secret")), Some(("me", "secret")))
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
            assert_eq!(parse_plain(bad), None, "{bad:?}");
        }
    }
}
