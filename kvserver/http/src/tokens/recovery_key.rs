//! Encrypts the signing key for backups, under a secret that only the operator holds.
//!
//! A sealed key is the recovery key's id, a colon, and the Base64 of a 12-byte nonce, the AES-256-GCM ciphertext and its tag. That is a stored format. The recovery key
//! is random and not a password, so it needs no key derivation.

use access::SECRET_BYTES;
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use common::hex;
use proto::{Code, Error};
use rand::Rng;
use std::fmt;
use std::str::FromStr;

/// The associated data, which names the format.
const PURPOSE: &[u8] = b"flotilla signing key 1";

/// The secret that opens the signing key in a backup. Its `Debug` output omits it.
#[derive(Clone)]
pub struct RecoveryKey([u8; SECRET_BYTES]);

impl RecoveryKey {
    /// A new key.
    pub fn random() -> Self {
        Self(random_secret())
    }

    /// The key as text, which [`FromStr`] reads.
    pub fn reveal(&self) -> String {
        STANDARD.encode(self.0)
    }

    /// Eight hexadecimal digits that tell it from other keys, and reveal nothing of it.
    pub fn id(&self) -> String {
        let hash = digest(&SHA256, &[PURPOSE, &self.0[..]].concat());
        hex::encode(&hash.as_ref()[..4])
    }

    /// The [id](Self::id) of the key that opens `sealed`.
    pub fn id_for(sealed: &str) -> Option<&str> {
        sealed.split_once(':').map(|(id, _)| id)
    }

    #[doc(hidden)]
    pub fn seal(&self, secret: [u8; SECRET_BYTES]) -> Result<String, Error> {
        let mut sealed = secret.to_vec();
        let nonce = self.cipher().seal_in_place_append_tag(Aad::from(PURPOSE), &mut sealed);
        let nonce = nonce.map_err(|_| Error::new(Code::Internal, "cannot encrypt the signing key"))?;
        Ok(format!("{}:{}", self.id(), STANDARD.encode([&nonce.as_ref()[..], &sealed].concat())))
    }

    pub(super) fn open(&self, sealed: &str) -> Result<[u8; SECRET_BYTES], Error> {
        let open = || {
            let mut bytes = STANDARD.decode(sealed.split_once(':')?.1).ok()?;
            let (nonce, rest) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
            let nonce = Nonce::assume_unique_for_key(*nonce);
            <[u8; SECRET_BYTES]>::try_from(
                &*self.cipher().open_in_place(nonce, Aad::from(PURPOSE), rest).ok()?,
            )
            .ok()
        };
        let (id, needed) = (self.id(), Self::id_for(sealed).unwrap_or("unknown"));
        let why =
            format!("the recovery key {id} does not open the backup's signing key, which needs {needed:.8}");
        open().ok_or_else(|| Error::new(Code::BadRequest, why))
    }

    fn cipher(&self) -> RandomizedNonceKey {
        RandomizedNonceKey::new(&AES_256_GCM, &self.0).expect("AES-256 takes a key of 32 bytes")
    }
}

pub(super) fn random_secret() -> [u8; SECRET_BYTES] {
    let mut bytes = [0; SECRET_BYTES];
    raftstore::random().fill_bytes(&mut bytes);
    bytes
}

impl FromStr for RecoveryKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
        bytes
            .map(Self)
            .ok_or("a recovery key is 32 bytes in Base64, as `flotilla token recovery-key` writes it")
    }
}

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a recovery key")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sealed key of any backup opens with its recovery key, and with no other.
    #[test]
    fn golden_sealed_key() {
        let (key, golden) = (
            RecoveryKey([1; 32]),
            "add2ce09:AAAAAAAAAAAAAAAAvTea3nc5Ab2Re5BHcybDQ7fEnbKHnTb4ziYM1wzUbBnt44aZx2BfvI1GQ4+9A2m7",
        );
        assert_eq!(key.open(golden).unwrap(), [2; 32]);
        assert_eq!(RecoveryKey::id_for(golden), Some(key.id().as_str()));
        let sealed = key.seal([3; 32]).unwrap();
        assert_eq!(key.reveal().parse::<RecoveryKey>().unwrap().open(&sealed).unwrap(), [3; 32]);
        assert!(
            RecoveryKey([9; 32]).open(&sealed).is_err() && key.open(&sealed[..sealed.len() - 4]).is_err()
        );
        assert!(key.open("").is_err());
    }
}
