//! The ways in which a client and a node can disagree about TLS.

/// What keeps a client and a node apart until somebody changes how one of them connects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misfit {
    /// The client does not encrypt.
    #[error("it takes encrypted connections alone (https)")]
    Encrypted,
    /// The client does.
    #[error("it does not encrypt")]
    Plain,
    /// The client trusts nobody who has signed the node's certificate.
    #[error("its certificate was signed by no authority that is trusted here")]
    Untrusted,
    /// The node's certificate is good for nobody, or not at this address.
    #[error("its certificate is not good: {0}")]
    Certificate(String),
}

impl Misfit {
    /// [`Encrypted`](Self::Encrypted) if the response is the 400 with which a TLS port rejects plain HTTP.
    pub fn of_response(status: u16, body: &[u8]) -> Option<Self> {
        if status != 400 {
            return None;
        }
        let problem: serde_json::Value = serde_json::from_slice(body).ok()?;
        (problem["code"] == "https_required").then_some(Self::Encrypted)
    }

    /// What is to be changed: the `authority` that the client trusts, its `encryption`, or the node's `certificate`.
    pub fn setting(&self) -> &'static str {
        match self {
            Self::Encrypted | Self::Untrusted => "authority",
            Self::Plain => "encryption",
            Self::Certificate(_) => "certificate",
        }
    }
}
