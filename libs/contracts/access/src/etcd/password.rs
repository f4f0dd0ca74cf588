//! Passwords, and the login tokens that they yield.
//!
//! ```text
//!   password ── bcrypt ──▶ hash ── SHA-256, with a nonce ──▶ the token's secret ── SHA-256 ──▶ stored
//! ```
//! So every node checks a token without a table of sessions, a new password ends all tokens, and neither a backup nor a hash
//! that came from etcd is enough to log in.

use bincode::{Decode, Encode};
use common::hex;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use subtle::ConstantTimeEq;

const TOKEN_PREFIX: &str = "etcd.";

/// What is stored of a password.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PasswordVerifier {
    pub bcrypt_cost: u32,
    pub bcrypt_salt: [u8; 16],
    nonce: [u8; 16],
    secret_digest: [u8; 32],
}

/// Which user a client says that it is.
#[derive(Clone, Debug, Default)]
pub enum EtcdUserClaim {
    #[default]
    Anonymous,
    /// The common name of a verified certificate.
    Certificate(Arc<str>),
    LoginToken {
        user: Arc<str>,
        secret_digest: [u8; 32],
    },
    MalformedToken,
}

impl PasswordVerifier {
    pub fn new(bcrypt_cost: u32, bcrypt_salt: [u8; 16], bcrypt_hash: &str, nonce: [u8; 16]) -> Self {
        Self { bcrypt_cost, bcrypt_salt, nonce, secret_digest: sha256(&derive_secret(&nonce, bcrypt_hash)) }
    }

    /// The login token, if the hash is that of the right password.
    pub fn issue_token(&self, user: &str, bcrypt_hash: &str) -> Option<String> {
        let secret = derive_secret(&self.nonce, bcrypt_hash);
        self.accepts(&sha256(&secret))
            .then(|| format!("{TOKEN_PREFIX}{}.{}", hex::encode(user.as_bytes()), hex::encode(&secret)))
    }

    pub(super) fn accepts(&self, secret_digest: &[u8]) -> bool {
        self.secret_digest[..].ct_eq(secret_digest).into()
    }
}

impl EtcdUserClaim {
    /// `None` unless it has the form of a login token.
    pub fn from_token(token: &str) -> Option<Self> {
        let (user, secret) = token.strip_prefix(TOKEN_PREFIX)?.split_once('.')?;
        let user = String::from_utf8(hex::decode(user)?).ok()?.into();
        Some(Self::LoginToken { user, secret_digest: sha256(&hex::decode(secret)?) })
    }
}

fn derive_secret(nonce: &[u8], bcrypt_hash: &str) -> [u8; 32] {
    sha256(&[nonce, bcrypt_hash.as_bytes()].concat())
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}
