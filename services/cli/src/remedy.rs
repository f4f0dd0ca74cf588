//! What the user can do about a node that refuses the TLS settings or the token.

use client::Code;
use reqwest::StatusCode;

/// What helps where a node is there, and asking it again does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    /// To say whose certificates are trusted.
    Authority,
    /// Not to encrypt.
    Plain,
    /// Another certificate for the node.
    Certificate,
    /// Another token, or one at all.
    Token,
}

impl Remedy {
    /// For a call that has failed.
    pub fn of(error: &client::Error) -> Option<Self> {
        match error {
            client::Error::Config { field, .. } => Self::of_setting(field),
            client::Error::Rejected { code: Code::Unauthorized | Code::Forbidden, .. } => Some(Self::Token),
            _ => None,
        }
    }

    /// By what the client calls wrong.
    pub(crate) fn of_setting(field: &str) -> Option<Self> {
        match field {
            "authority" => Some(Self::Authority),
            "encryption" => Some(Self::Plain),
            "certificate" => Some(Self::Certificate),
            _ => None,
        }
    }

    /// For an HTTP response.
    pub fn of_status(status: StatusCode) -> Option<Self> {
        matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN).then_some(Self::Token)
    }

    /// The words for the user.
    pub fn advice(self) -> &'static str {
        match self {
            Self::Authority => {
                "--ca-file or FLOTILLA_CA_FILE names the authority that has signed its certificate"
            }
            Self::Plain => "leave --ca-file and FLOTILLA_CA_FILE out",
            Self::Certificate => {
                "make a new one, as by flotilla cert, with the host by which it is asked, and put it in the place of the old"
            }
            Self::Token => "--token-file or FLOTILLA_TOKEN_FILE names the file of a token that may do this",
        }
    }
}
