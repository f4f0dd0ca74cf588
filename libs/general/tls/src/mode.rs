//! The steps from plain to encrypted connections.

use serde::{Deserialize, Serialize};

/// Each step can be applied or reverted node by node: adjacent modes interoperate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Nothing is encrypted.
    #[default]
    Off,
    /// Accepts plain and TLS connections; connects to other nodes without TLS.
    Accept,
    /// Accepts plain and TLS connections; connects to other nodes with TLS.
    Prefer,
    /// Accepts and makes only TLS connections.
    Required,
}

impl TlsMode {
    /// Whether plain connections are accepted.
    pub fn takes_plain(self) -> bool {
        self < Self::Required
    }

    /// Whether connections to other nodes are encrypted.
    pub fn connects_securely(self) -> bool {
        self >= Self::Prefer
    }
}
