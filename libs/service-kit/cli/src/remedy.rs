//! What the user can do about a node that refuses the TLS settings or the token.

use client::ErrorClass;
use reqwest::StatusCode;

/// The fix for a failure that a retry cannot cure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionAdvice {
    /// Name the certificate authority to trust.
    Authority,
    /// Connect without TLS.
    Plain,
    /// Replace the node's certificate.
    Certificate,
    /// Supply a suitable token.
    Token,
}

impl ConnectionAdvice {
    /// The fix for a failed call.
    pub fn for_error(error: &client::Error) -> Option<Self> {
        match error {
            client::Error::Config { field, .. } => Self::for_setting(field),
            _ => error.class().is_access_denied().then_some(Self::Token),
        }
    }

    /// The fix for the client setting named in an error.
    pub(crate) fn for_setting(field: &str) -> Option<Self> {
        match field {
            "authority" => Some(Self::Authority),
            "encryption" => Some(Self::Plain),
            "certificate" => Some(Self::Certificate),
            _ => None,
        }
    }

    /// The fix for an HTTP error status.
    pub fn for_status(status: StatusCode) -> Option<Self> {
        ErrorClass::from_http_status(status.as_u16())?.is_access_denied().then_some(Self::Token)
    }

    /// The advice for the user.
    pub fn advice(self) -> &'static str {
        match self {
            Self::Authority => {
                "--ca-file or FLOTILLA_CA_FILE names the authority that has signed its certificate"
            }
            Self::Plain => "leave --ca-file and FLOTILLA_CA_FILE out",
            Self::Certificate => {
                "make a new one with flotilla init CLUSTER --renew or flotilla cert, for the host that clients connect to, and replace the old one"
            }
            Self::Token => {
                "--token-file or FLOTILLA_TOKEN_FILE names the file of a token that may do this, and --profile another profile"
            }
        }
    }
}
