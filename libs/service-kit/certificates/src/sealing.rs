//! Encrypts the secrets in records. A sealed secret is the Base64 of a 12-byte nonce, the AES-256-GCM ciphertext and its tag.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use service_host::Host;
use std::sync::Arc;

/// The associated data, which names the format.
const PURPOSE: &[u8] = b"flotilla certificate secret 1";

/// Reads the cluster's signing key into the node's authenticator. With `true`, it creates the key if there is none.
pub type SigningKeyLoader = Arc<dyn Fn(bool) -> BoxFuture<'static, Result<(), proto::Error>> + Send + Sync>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SealedSecret(String);

pub(crate) struct SealingKey(Vec<u8>);

impl SealingKey {
    /// `None` while this node knows no signing key.
    pub(crate) fn of_node(host: &Host) -> Option<Self> {
        host.authenticator().certificate_sealing_key().map(Self)
    }

    pub(crate) fn seal(&self, secret: &[u8]) -> SealedSecret {
        let mut sealed = secret.to_vec();
        let nonce = self.cipher().seal_in_place_append_tag(Aad::from(PURPOSE), &mut sealed);
        let nonce = nonce.expect("a secret is far below the cipher's limit");
        SealedSecret(STANDARD.encode([&nonce.as_ref()[..], &sealed].concat()))
    }

    /// `None` if another cluster has sealed it.
    pub(crate) fn open(&self, sealed: &SealedSecret) -> Option<Vec<u8>> {
        let mut bytes = STANDARD.decode(&sealed.0).ok()?;
        let (nonce, rest) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        Some(self.cipher().open_in_place(nonce, Aad::from(PURPOSE), rest).ok()?.to_vec())
    }

    fn cipher(&self) -> RandomizedNonceKey {
        RandomizedNonceKey::new(&AES_256_GCM, &self.0).expect("the derived key has 32 bytes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stored secret opens under its cluster's signing key, and under no other.
    #[test]
    fn golden_sealed_secret() {
        let [own, other] =
            [1, 2].map(|byte| SealingKey(access::SigningKey::new([byte; 32]).derive_certificate_key()));
        for sealed in
            [SealedSecret("BwcHBwcHBwcHBwcHfS29/aQy5mu+9sIU9n4cfwJAfctkZA==".into()), own.seal(b"secret")]
        {
            assert_eq!(own.open(&sealed).unwrap(), b"secret");
            assert_eq!(other.open(&sealed), None);
        }
    }
}
