//! Checksums of files, and the ranges into which files are cut.

use crate::wire::FileInfo;
use common::hex;
use md5::Md5;
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

const READ_BUFFER_BYTES: u64 = 1 << 20;

/// Checks bytes against the best checksum that the cluster has for a file.
pub(super) enum Verifier {
    Sha256 {
        hasher: Sha256,
        expected: String,
    },
    /// The ETag of a file that S3 stored in one request.
    Md5 {
        hasher: Md5,
        expected: String,
    },
    Unavailable,
}

impl Verifier {
    pub(super) fn for_file(file: &FileInfo) -> Self {
        let etag = file.etag.trim_matches('"');
        match &file.sha256 {
            Some(sha256) => Self::Sha256 { hasher: Sha256::new(), expected: sha256.clone() },
            None if etag.len() == 32 && etag.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                Self::Md5 { hasher: Md5::new(), expected: etag.to_owned() }
            }
            None => Self::Unavailable,
        }
    }

    /// The name of the algorithm, if there is a checksum.
    pub(super) fn algorithm(&self) -> Option<&'static str> {
        match self {
            Self::Sha256 { .. } => Some("sha256"),
            Self::Md5 { .. } => Some("md5"),
            Self::Unavailable => None,
        }
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Sha256 { hasher, .. } => hasher.update(bytes),
            Self::Md5 { hasher, .. } => hasher.update(bytes),
            Self::Unavailable => {}
        }
    }

    /// Whether the bytes match; `None` without a checksum.
    pub(super) fn finish(self) -> Option<bool> {
        match self {
            Self::Sha256 { hasher, expected } => {
                Some(hex::encode(&hasher.finalize()).eq_ignore_ascii_case(&expected))
            }
            Self::Md5 { hasher, expected } => {
                Some(hex::encode(&hasher.finalize()).eq_ignore_ascii_case(&expected))
            }
            Self::Unavailable => None,
        }
    }

    /// As [`finish`](Self::finish), for the first `size` bytes of `file`.
    pub(super) fn check_file(mut self, file: &File, size: u64) -> io::Result<Option<bool>> {
        if self.algorithm().is_some() {
            read_in_pieces(file, 0..size, |piece| self.update(piece))?;
        }
        Ok(self.finish())
    }
}

/// The entity tag, with its quotes, that `file` gets if it is stored in parts of these lengths.
pub(super) fn multipart_etag(file: &File, lengths: &[u64]) -> io::Result<String> {
    let (mut whole, mut start) = (Md5::new(), 0_u64);
    for length in lengths {
        let (mut part, end) = (Md5::new(), start.saturating_add(*length));
        read_in_pieces(file, start..end, |piece| part.update(piece))?;
        whole.update(part.finalize());
        start = end;
    }
    Ok(format!("\"{}-{}\"", hex::encode(&whole.finalize()), lengths.len()))
}

/// Cuts `range` into ranges of `length` bytes; the last may be shorter.
pub(super) fn split_range(range: Range<u64>, length: u64) -> impl Iterator<Item = Range<u64>> {
    let count = (range.end - range.start).div_ceil(length);
    (0..count)
        .map(move |index| range.start + index * length)
        .map(move |start| start..start.saturating_add(length).min(range.end))
}

/// Passes the bytes of `range` to `consume`, in order.
pub(super) fn read_in_pieces(
    file: &File,
    range: Range<u64>,
    mut consume: impl FnMut(&[u8]),
) -> io::Result<()> {
    let mut buffer = vec![0; (range.end - range.start).min(READ_BUFFER_BYTES) as usize];
    for piece in split_range(range, READ_BUFFER_BYTES) {
        let buffer = &mut buffer[..(piece.end - piece.start) as usize];
        file.read_exact_at(buffer, piece.start)?;
        consume(buffer);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ranges cover their input exactly, and an empty input has none.
    #[test]
    fn ranges_cover_their_input() {
        assert_eq!(Vec::from_iter(split_range(2..9, 3)), [2..5, 5..8, 8..9]);
        assert_eq!(Vec::from_iter(split_range(0..6, 3)), [0..3, 3..6]);
        assert_eq!(split_range(0..0, 3).count(), 0);
    }

    /// The SHA-256 decides if there is one, then an ETag that is an MD5. A multipart ETag verifies nothing.
    #[test]
    fn the_best_checksum_decides() {
        let check = |etag: &str, sha256: Option<&str>, bytes: &[u8]| {
            let (etag, sha256) = (format!("\"{etag}\""), sha256.map(str::to_owned));
            let mut verifier =
                Verifier::for_file(&FileInfo { path: String::new(), size: 3, etag, sha256, modified_ms: 0 });
            verifier.update(bytes);
            verifier.finish()
        };
        let md5 = "900150983cd24fb0d6963f7d28e17f72";
        let sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(check("x", Some(sha256), b"abc"), Some(true));
        assert_eq!(check(md5, Some(&"0".repeat(64)), b"abc"), Some(false));
        assert_eq!(check(md5, None, b"abc"), Some(true));
        assert_eq!(check(md5, None, b"abd"), Some(false));
        assert_eq!(check(&format!("{md5}-2"), None, b"abc"), None);
    }
}
