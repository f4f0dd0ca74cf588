//! Writes and reads one file of a backup, wherever it is, and whether or not it is encrypted.

use super::encryption::{FileCipher, SEALED_SEGMENT_BYTES, SEGMENT_BYTES};
use super::path::BackupPath;
use super::s3::{S3Bucket, S3Upload};
use aws_lc_rs::digest;
use bytes::{Buf, Bytes};
use common::hex;
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::{self, BufRead, Read, Seek, SeekFrom, Write};
use std::sync::Arc;

/// Bytes between syncs. Small, because a node on the same disk waits for its own log syncs.
const SYNC_BYTES: usize = 4 << 20;

/// The most segments that one request to a bucket fetches. Each backup of a chain has a file open.
const READ_AHEAD_SEGMENTS_MAX: usize = 64;

/// A file writer that hashes what it stores.
pub(crate) struct ChecksumWriter {
    sink: FileSink,
    cipher: Option<FileCipher>,
    sum: Sha256,
    /// The plaintext of the open segment, which is never full.
    segment: Vec<u8>,
    segment_index: u64,
}

enum FileSink {
    Local { file: File, unsynced_bytes: usize },
    S3(S3Upload),
}

impl ChecksumWriter {
    /// Creates the file, which must not exist.
    pub(crate) fn create(path: &BackupPath) -> io::Result<Self> {
        let sink = match path.lock.clone() {
            Some(lock) => FileSink::S3(S3Upload::new(lock, path.file_name())),
            None => FileSink::Local { file: File::create_new(&path.address)?, unsynced_bytes: 0 },
        };
        Ok(Self {
            sink,
            cipher: path.file_cipher(),
            sum: Sha256::new(),
            segment: Vec::new(),
            segment_index: 0,
        })
    }

    /// Makes the file durable and returns its SHA-256.
    pub(crate) fn finish(mut self) -> io::Result<String> {
        self.store_segment()?;
        match self.sink {
            FileSink::Local { file, .. } => file.sync_all()?,
            FileSink::S3(upload) => upload.finish_upload()?,
        }
        Ok(hex::encode(&self.sum.finalize()))
    }

    fn store_segment(&mut self) -> io::Result<()> {
        let mut segment = std::mem::replace(&mut self.segment, Vec::with_capacity(SEALED_SEGMENT_BYTES));
        if let Some(cipher) = &self.cipher {
            cipher.seal_segment(self.segment_index, &mut segment);
        }
        self.segment_index += 1;
        self.sum.update(&segment);
        match &mut self.sink {
            FileSink::S3(upload) => upload.append_bytes(&segment),
            FileSink::Local { file, unsynced_bytes } => {
                file.write_all(&segment)?;
                *unsynced_bytes += segment.len();
                if *unsynced_bytes >= SYNC_BYTES {
                    *unsynced_bytes = 0;
                    file.sync_data()?;
                }
                Ok(())
            }
        }
    }
}

impl Write for ChecksumWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(SEGMENT_BYTES - self.segment.len());
        self.segment.extend_from_slice(&bytes[..taken]);
        if self.segment.len() == SEGMENT_BYTES {
            self.store_segment()?;
        }
        Ok(taken)
    }

    /// A short segment would end the file.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a file's plaintext.
pub(crate) struct BackupFileReader {
    source: FileSource,
    cipher: Option<FileCipher>,
    /// The offset of `unread` in the plaintext.
    position: u64,
    /// The rest of the current segment.
    unread: Bytes,
    is_last_segment: bool,
}

enum FileSource {
    Local(File),
    S3 { bucket: Arc<S3Bucket>, key: String, window_offset: u64, window: Bytes },
}

impl BackupFileReader {
    pub(crate) fn open(path: &BackupPath) -> io::Result<Self> {
        let source = match path.bucket.clone() {
            Some(bucket) => {
                FileSource::S3 { bucket, key: path.object_key(), window_offset: 0, window: Bytes::new() }
            }
            None => FileSource::Local(File::open(&path.address)?),
        };
        Ok(Self {
            source,
            cipher: path.file_cipher(),
            position: 0,
            unread: Bytes::new(),
            is_last_segment: false,
        })
    }

    /// Moves ahead without reading.
    pub(crate) fn skip_bytes(&mut self, count: usize) {
        self.position += count as u64;
        self.unread.advance(count.min(self.unread.len()));
    }
}

impl FileSource {
    /// The segment `index`, where full ones have `size` bytes. Indexes must not fall.
    fn read_segment(&mut self, index: u64, size: usize) -> io::Result<Bytes> {
        let offset = index * size as u64;
        match self {
            Self::Local(file) => {
                let mut segment = Vec::with_capacity(size);
                file.seek(SeekFrom::Start(offset))?;
                file.take(size as u64).read_to_end(&mut segment)?;
                Ok(segment.into())
            }
            Self::S3 { bucket, key, window_offset, window } => {
                let end = *window_offset + window.len() as u64;
                if offset >= end {
                    // Reads further ahead only while the caller skips nothing.
                    let segments = if offset == end { 8 * window.len() / size } else { 1 };
                    let length = segments.clamp(1, READ_AHEAD_SEGMENTS_MAX) * size;
                    (*window, *window_offset) =
                        (bucket.run_blocking(bucket.get_range(key, offset, length))?, offset);
                }
                let start = (offset - *window_offset) as usize;
                Ok(window.slice(start..window.len().min(start + size)))
            }
        }
    }
}

impl BufRead for BackupFileReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.unread.is_empty() && !self.is_last_segment {
            let (index, start) =
                (self.position / SEGMENT_BYTES as u64, (self.position % SEGMENT_BYTES as u64) as usize);
            let segment = match &self.cipher {
                Some(cipher) => cipher
                    .open_segment(index, self.source.read_segment(index, SEALED_SEGMENT_BYTES)?.into())?
                    .into(),
                None => self.source.read_segment(index, SEGMENT_BYTES)?,
            };
            self.is_last_segment = segment.len() < SEGMENT_BYTES;
            self.unread = segment.slice(start.min(segment.len())..);
        }
        Ok(&self.unread)
    }

    fn consume(&mut self, count: usize) {
        self.skip_bytes(count);
    }
}

impl Read for BackupFileReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(into)?;
        self.consume(count);
        Ok(count)
    }
}

/// Durably writes a whole file, and returns its SHA-256.
pub(crate) fn write_file(path: &BackupPath, bytes: &[u8]) -> io::Result<String> {
    let mut file = ChecksumWriter::create(path)?;
    file.write_all(bytes)?;
    file.finish()
}

/// Whether the file is what was written. With a key it must decrypt, since anybody can compute a new `sha256`.
/// `on_read` gets the length of each piece.
pub(crate) fn is_file_intact(path: &BackupPath, sha256: &str, on_read: &dyn Fn(u64)) -> io::Result<bool> {
    let mut file = BackupFileReader::open(path)?;
    // Faster than `sha2` on processors without SHA instructions.
    let mut sum = path.key.is_none().then(|| digest::Context::new(&digest::SHA256));
    loop {
        let bytes = match file.fill_buf() {
            Ok([]) => return Ok(sum.is_none_or(|sum| hex::encode(sum.finish().as_ref()) == sha256)),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(false),
            read => read?,
        };
        sum.iter_mut().for_each(|sum| sum.update(bytes));
        let count = bytes.len();
        file.consume(count);
        on_read(count as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::encryption::Passphrase;

    fn encrypted(folder: &tempfile::TempDir) -> BackupPath {
        BackupPath { key: Some(Arc::new(Passphrase::new("p".into()).create_key().1)), ..folder.path().into() }
    }

    /// Files of every length around a segment's are read back from any offset, with and without encryption.
    #[test]
    fn files_round_trip() {
        let folder = tempfile::tempdir().unwrap();
        for length in [0, 1, SEGMENT_BYTES - 1, SEGMENT_BYTES, SEGMENT_BYTES + 1, 3 * SEGMENT_BYTES] {
            let bytes = Vec::from_iter((0..length).map(|at| (at % 251) as u8));
            for path in [
                encrypted(&folder).join(format!("e{length}")),
                BackupPath::from(folder.path()).join(length.to_string()),
            ] {
                assert!(is_file_intact(&path, &write_file(&path, &bytes).unwrap(), &drop).unwrap());
                for skipped in [0, length / 2, length] {
                    let (mut file, mut rest) = (BackupFileReader::open(&path).unwrap(), Vec::new());
                    file.fill_buf().unwrap();
                    file.skip_bytes(skipped);
                    file.read_to_end(&mut rest).unwrap();
                    assert!(rest == bytes[skipped..], "{path:?} from {skipped}");
                }
            }
        }
    }

    /// An encrypted file that is cut, extended, reordered, changed or moved is damaged, even with a matching checksum.
    #[test]
    fn tampering_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        let (backup, size) = (encrypted(&folder), SEALED_SEGMENT_BYTES);
        let path = backup.join("a");
        write_file(&path, &vec![7; 2 * SEGMENT_BYTES]).unwrap();
        let good = std::fs::read(&path.address).unwrap();
        let is_accepted = |path: &BackupPath, bytes: &[u8]| {
            std::fs::write(&path.address, bytes).unwrap();
            is_file_intact(path, &hex::encode(&Sha256::digest(bytes)), &drop).unwrap()
        };
        for at in [0, 1, 16, size - 1, size, size + 16, 2 * size, good.len() - 1] {
            let mut flipped = good.clone();
            flipped[at] ^= 1;
            assert!(!is_accepted(&path, &good[..at]) && !is_accepted(&path, &flipped), "{at}");
        }
        let (first, second, last) = (&good[..size], &good[size..2 * size], &good[2 * size..]);
        for wrong in [[second, first, last].concat(), [first, last].concat(), [&good[..], last].concat()] {
            assert!(!is_accepted(&path, &wrong));
        }
        assert!(!is_accepted(&backup.join("b"), &good) && !is_accepted(&encrypted(&folder).join("a"), &good));
        assert!(is_accepted(&path, &good));
    }
}
