//! Encrypts a backup's files under a passphrase.
//!
//! ```text
//! master key = PBKDF2-HMAC-SHA256(passphrase, salt, iterations)
//! backup key = HMAC-SHA256(master key, nonce)          the nonce is random for each backup
//! check      = HMAC-SHA256(backup key, "check")
//! file key   = HMAC-SHA256(backup key, "file " + name)
//! file       = segments of 64 KiB, each under AES-256-GCM with its index (96 bits, big-endian) as nonce
//! ```
//!
//! Only the last segment is shorter, and it may be empty. So a file that was truncated, extended, reordered, renamed or taken from
//! another backup does not decrypt. A file must be written only once under its key.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{hmac, pbkdf2};
use common::hex;
use serde::{Deserialize, Serialize};
use std::io;
use std::num::NonZeroU32;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The variable that holds the passphrase.
pub const PASSPHRASE_VARIABLE: &str = "FLOTILLA_BACKUP_PASSPHRASE";

/// The variable that names a file with the passphrase.
pub const PASSPHRASE_FILE_VARIABLE: &str = "FLOTILLA_BACKUP_PASSPHRASE_FILE";

/// The plaintext of a full segment, and its size in the file.
pub(crate) const SEGMENT_BYTES: usize = 64 << 10;
pub(crate) const SEALED_SEGMENT_BYTES: usize = SEGMENT_BYTES + 16;

const ITERATIONS: NonZeroU32 = NonZeroU32::new(if cfg!(test) { 2 } else { 600_000 }).expect("not zero");

/// Bounds the time that a damaged header can cost.
const ITERATIONS_MAX: u32 = 20_000_000;

/// A folder has several salts only if writers began it at the same time.
const MASTER_KEYS_MAX: usize = 16;

/// What derives a backup's key from its passphrase. The salt and the nonce are used as text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EncryptionHeader {
    salt: String,
    iterations: NonZeroU32,
    nonce: String,
    /// Tells a wrong passphrase from damage.
    check: String,
}

/// A passphrase. It has no `Debug`, so that no log shows it.
pub(crate) struct Passphrase {
    text: String,
    /// The master keys with their salts. New backups reuse the first, so that a chain costs one derivation.
    masters: Mutex<Vec<(String, hmac::Key)>>,
}

/// The key of one backup.
pub(crate) struct BackupKey(hmac::Key);

/// Encrypts and decrypts the segments of one file.
pub(crate) struct FileCipher(LessSafeKey);

impl Passphrase {
    pub(crate) fn new(text: String) -> Self {
        Self { text, masters: Mutex::default() }
    }

    /// The key of a new backup.
    pub(crate) fn create_key(&self) -> (EncryptionHeader, BackupKey) {
        let salt = self.master_keys().first().map_or_else(random_hex, |(salt, _)| salt.clone());
        let header =
            EncryptionHeader { salt, iterations: ITERATIONS, nonce: random_hex(), check: String::new() };
        let key = self.derive_backup_key(&header);
        (EncryptionHeader { check: key.check_value(), ..header }, key)
    }

    /// The key of the backup with this `header`; `None` if it has another passphrase.
    pub(crate) fn open_key(&self, header: &EncryptionHeader) -> Option<BackupKey> {
        let key = (header.iterations.get() <= ITERATIONS_MAX).then(|| self.derive_backup_key(header));
        key.filter(|key| key.check_value() == header.check)
    }

    fn master_keys(&self) -> MutexGuard<'_, Vec<(String, hmac::Key)>> {
        self.masters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn derive_backup_key(
        &self,
        EncryptionHeader { salt, iterations, nonce, .. }: &EncryptionHeader,
    ) -> BackupKey {
        let derive = || {
            let mut key = [0; 32];
            pbkdf2::derive(
                pbkdf2::PBKDF2_HMAC_SHA256,
                *iterations,
                salt.as_bytes(),
                self.text.as_bytes(),
                &mut key,
            );
            hmac::Key::new(hmac::HMAC_SHA256, &key)
        };
        let (mut masters, is_cacheable) = (self.master_keys(), *iterations == ITERATIONS);
        let cached =
            masters.iter().find(|(known, _)| is_cacheable && known == salt).map(|(_, key)| key.clone());
        let master = cached.unwrap_or_else(|| {
            let key = derive();
            if is_cacheable && masters.len() < MASTER_KEYS_MAX {
                masters.push((salt.clone(), key.clone()));
            }
            key
        });
        BackupKey(hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&master, nonce.as_bytes()).as_ref()))
    }
}

impl BackupKey {
    pub(crate) fn file_cipher(&self, name: &str) -> FileCipher {
        let key = hmac::sign(&self.0, format!("file {name}").as_bytes());
        FileCipher(LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM, key.as_ref()).expect("SHA-256 yields 256 bits"),
        ))
    }

    fn check_value(&self) -> String {
        hex::encode(hmac::sign(&self.0, b"check").as_ref())
    }
}

impl FileCipher {
    pub(crate) fn seal_segment(&self, index: u64, segment: &mut Vec<u8>) {
        let sealed = self.0.seal_in_place_append_tag(segment_nonce(index), Aad::empty(), segment);
        sealed.expect("a segment is far below GCM's limit");
    }

    pub(crate) fn open_segment(&self, index: u64, mut segment: Vec<u8>) -> io::Result<Vec<u8>> {
        let opened = self.0.open_in_place(segment_nonce(index), Aad::empty(), &mut segment);
        let length =
            opened.map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it does not decrypt"))?.len();
        segment.truncate(length);
        Ok(segment)
    }
}

fn segment_nonce(index: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&index.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// 128 random bits.
pub(crate) fn random_hex() -> String {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system has a random source");
    hex::encode(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys and segments are as documented: Node.js computed these bytes.
    #[test]
    fn golden_segment() {
        let check = "c5339505f6b2122846a6a44b31f51f6805e338cca210a2da9a66cf110295333f".to_owned();
        let header = EncryptionHeader { salt: "s".into(), iterations: ITERATIONS, nonce: "n".into(), check };
        let mut segment = b"abc".to_vec();
        Passphrase::new("p".into()).open_key(&header).unwrap().file_cipher("f").seal_segment(1, &mut segment);
        assert_eq!(hex::encode(&segment), "97ab54f64ab0507357fb2d9ad8dbb8f608adbe");
        assert!(Passphrase::new("q".into()).open_key(&header).is_none());
        let endless = EncryptionHeader { iterations: NonZeroU32::MAX, ..header };
        assert!(Passphrase::new("p".into()).open_key(&endless).is_none());
    }
}
