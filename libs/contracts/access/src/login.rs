//! Chosen logins: an id and a secret that an application brings from another system, and that stand for a token.
//!
//! A chosen secret may be weak, and records go into backups. A record therefore holds it only sealed under the cluster's
//! [`SigningKey`]: a 12-byte nonce, the AES-256-GCM ciphertext and its tag, in hexadecimal. The associated data is the protocol
//! and the id. Of a Kafka password, only the SCRAM verifiers are sealed.

use crate::s3_key::SigningKey;
use crate::scram::derive_verifiers;
use crate::token::{PREFIX, Token};
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use common::hex;
use proto::{Code, Error};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

const ID_BYTES: RangeInclusive<usize> = 1..=128;
const SECRET_BYTES: RangeInclusive<usize> = 8..=256;

/// Where a chosen login is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LoginProtocol {
    /// An access key id and a secret access key.
    S3,
    /// A user name and a password, for SASL.
    Kafka,
}

/// The stored form of a chosen login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SealedLogin {
    /// Where it is valid.
    pub protocol: LoginProtocol,
    /// The access key id or the user name.
    pub id: String,
    sealed: String,
}

impl LoginProtocol {
    /// The name of the service that speaks it.
    pub fn service(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Kafka => "kafka",
        }
    }

    /// Checks that a login can be used in this protocol.
    ///
    /// # Errors
    /// [`Code::BadRequest`], with a message that repeats neither argument.
    pub fn check_login(self, id: &str, secret: &str) -> Result<(), Error> {
        // These characters delimit the id in a signed request.
        let fits_signature = |byte: u8| byte.is_ascii_graphic() && !b"/:,=".contains(&byte);
        let why = if !ID_BYTES.contains(&id.len()) || id.contains(char::is_control) {
            "an access key id or user name has 1 to 128 bytes and no control characters"
        } else if id.starts_with(PREFIX) {
            "a chosen access key id or user name must not begin with fl_, which is reserved for tokens"
        } else if self == Self::S3 && !id.bytes().all(fits_signature) {
            "an access key id is ASCII without spaces, slashes, colons, commas and equals signs"
        } else if !SECRET_BYTES.contains(&secret.len()) || secret.contains(char::is_control) {
            "a secret access key or password has 8 to 256 bytes and no control characters"
        } else if secret.parse::<Token>().is_ok() {
            "a chosen secret must not be a token"
        } else {
            return Ok(());
        };
        Err(Error::new(Code::BadRequest, why))
    }
}

impl SealedLogin {
    /// Seals a login that has passed [`LoginProtocol::check_login`].
    ///
    /// # Errors
    /// [`Code::Internal`] if the cipher fails.
    pub fn seal(key: &SigningKey, protocol: LoginProtocol, id: &str, secret: &str) -> Result<Self, Error> {
        let mut bytes = match protocol {
            LoginProtocol::S3 => secret.as_bytes().to_vec(),
            LoginProtocol::Kafka => derive_verifiers(id, secret),
        };
        let nonce = cipher(key).seal_in_place_append_tag(associated_data(protocol, id), &mut bytes);
        let nonce = nonce.map_err(|_| Error::new(Code::Internal, "cannot encrypt the chosen secret"))?;
        Ok(Self { protocol, id: id.to_owned(), sealed: hex::encode(&[&nonce.as_ref()[..], &bytes].concat()) })
    }

    /// Whether this is a login of `id` in `protocol`.
    pub fn is_for(&self, protocol: LoginProtocol, id: &str) -> bool {
        self.protocol == protocol && self.id == id
    }

    /// `None` if it was sealed under another key, as after a restore without the recovery key.
    pub(crate) fn open(&self, key: &SigningKey) -> Option<Vec<u8>> {
        let mut bytes = hex::decode(&self.sealed)?;
        let (nonce, rest) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        Some(cipher(key).open_in_place(nonce, associated_data(self.protocol, &self.id), rest).ok()?.to_vec())
    }
}

fn cipher(key: &SigningKey) -> RandomizedNonceKey {
    RandomizedNonceKey::new(&AES_256_GCM, &key.derive_sealing_key()).expect("AES-256 takes a key of 32 bytes")
}

fn associated_data(protocol: LoginProtocol, id: &str) -> Aad<String> {
    Aad::from(format!("{}:{id}", protocol.service()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stored login opens under its own signing key and id, and under no other.
    #[test]
    fn golden_login() {
        let golden = r#"{"protocol":"s3","id":"shop","sealed":"000000000000000000000000dceebdd977910f18a192ba1ea81937329fee08e8cb3f9932"}"#;
        let login: SealedLogin = serde_json::from_str(golden).unwrap();
        let key = SigningKey::new([1; 32]);
        assert_eq!(login.open(&key).unwrap(), b"password");
        assert_eq!(login.open(&SigningKey::new([2; 32])), None);
        assert_eq!(SealedLogin { id: "other".to_owned(), ..login }.open(&key), None);
    }

    /// Logins that no client could present, or that pass for tokens, are refused.
    #[test]
    fn unusable_logins_are_refused() {
        let (long, token) = ("x".repeat(257), Token::new("a", [0; 32]).reveal());
        for id in ["", "fl_app", "a/b", "a b", "a\0", long.as_str()] {
            assert!(LoginProtocol::S3.check_login(id, "password").is_err(), "{id}");
        }
        for secret in ["short", "pass\0word", long.as_str(), token.as_str()] {
            assert!(LoginProtocol::Kafka.check_login("app", secret).is_err(), "{secret}");
        }
        assert!(LoginProtocol::Kafka.check_login("CN=a,O=b", "pass wörd").is_ok());
    }
}
