//! The ways in which a client and a node can disagree about TLS.

use proto::ProblemCode;

/// A TLS mismatch between client and node, which lasts until one of them is reconfigured.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsMismatch {
    /// The node requires TLS, but the client does not use it.
    #[error("it accepts only encrypted connections (https)")]
    Encrypted,
    /// The client uses TLS, but the node does not.
    #[error("it does not encrypt")]
    Plain,
    /// The node's certificate is not signed by an authority that the client trusts.
    #[error("its certificate was signed by no authority that is trusted here")]
    Untrusted,
    /// The node's certificate is invalid, or not valid for this address.
    #[error("its certificate is not valid: {0}")]
    Certificate(String),
}

impl TlsMismatch {
    /// [`Encrypted`](Self::Encrypted) if the response is the 400 with which a TLS port rejects plain HTTP.
    pub fn of_response(status: u16, body: &[u8]) -> Option<Self> {
        if status != 400 {
            return None;
        }
        let problem: serde_json::Value = serde_json::from_slice(body).ok()?;
        (problem["code"].as_str().and_then(ProblemCode::from_name) == Some(ProblemCode::HttpsRequired))
            .then_some(Self::Encrypted)
    }

    /// The setting to change: the client's `authority` or `encryption`, or the node's `certificate`.
    pub fn setting(&self) -> &'static str {
        match self {
            Self::Encrypted | Self::Untrusted => "authority",
            Self::Plain => "encryption",
            Self::Certificate(_) => "certificate",
        }
    }
}
