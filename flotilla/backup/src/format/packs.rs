//! The chunks of files in a backup: uncompressed, because most large files are compressed already.
//!
//! ```text
//! chunks-00001: "flotilla chunks 1\n", then for each chunk:
//!     blob id (32 hex digits), number (u32 LE), length (u32 LE), SHA-256 (32 bytes), data
//! ```
//!
//! A blob's chunks follow each other in order, and may continue in the next pack. A chunk that the cluster had lost is left out.

use super::parts::corruption_error;
use super::rolling_files::{RollingFileFormat, RollingFileWriter};
use crate::error::Result;
use crate::store::path::BackupPath;
use crate::store::stream::{BackupFileReader, ChecksumWriter};
use bytes::Bytes;
use service_host::chunks::{BlobId, CHUNK_BYTES};
use sha2::{Digest, Sha256};
use std::io::{self, BufRead, Read, Write};

/// The header of each pack; its last digit is the format version.
const MAGIC: &[u8; 18] = b"flotilla chunks 1\n";

/// A chunk's blob id, number, length and checksum.
const HEADER_BYTES: u64 = 32 + 4 + 4 + 32;

/// Writes chunks to packs in a folder.
pub(crate) type PackWriter = RollingFileWriter<ChecksumWriter>;

impl RollingFileFormat for ChecksumWriter {
    fn name(number: usize) -> String {
        format!("chunks-{number:05}")
    }

    fn begin(mut file: Self) -> io::Result<Self> {
        file.write_all(MAGIC).map(|()| file)
    }

    fn end(self) -> io::Result<Self> {
        Ok(self)
    }
}

impl PackWriter {
    /// Appends a chunk of at most [`CHUNK_BYTES`].
    pub(crate) fn append_chunk(&mut self, blob: BlobId, number: u32, data: &[u8]) -> Result<()> {
        assert!(data.len() <= CHUNK_BYTES, "the caller has checked the chunk's length");
        let (id, length, sha256) = (blob.to_string(), data.len() as u32, Sha256::digest(data));
        self.append(|file| {
            for field in [id.as_bytes(), &number.to_le_bytes(), &length.to_le_bytes(), &sha256, data] {
                file.write_all(field)?;
            }
            Ok(length.into())
        })
    }
}

/// What precedes a chunk's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PackEntryHeader {
    pub(crate) blob: BlobId,
    pub(crate) number: u32,
    pub(crate) length: u32,
    sha256: [u8; 32],
}

impl PackEntryHeader {
    /// The size of the header and its data.
    pub(crate) fn entry_bytes(&self) -> u64 {
        HEADER_BYTES + u64::from(self.length)
    }

    /// Adds the chunk's identity and checksum to `digest`.
    pub(crate) fn add_to_digest(&self, digest: &mut Sha256) {
        digest.update(proto::encode(&(self.blob, self.number, self.sha256)));
    }
}

/// Reads one pack.
pub(crate) struct PackReader {
    path: BackupPath,
    file: BackupFileReader,
    /// The length of the last header's data, unless it has been read.
    unread_bytes: u32,
}

impl PackReader {
    pub(crate) fn open(path: BackupPath) -> Result<Self> {
        let mut pack =
            Self { file: BackupFileReader::open(&path).map_err(path.cannot("read"))?, path, unread_bytes: 0 };
        match pack.read_array()? == *MAGIC {
            true => Ok(pack),
            false => Err(corruption_error(&pack.path, "it holds no chunks")),
        }
    }

    /// Opens a pack at the chunk that follows `offset` [bytes of entries](PackEntryHeader::entry_bytes).
    pub(crate) fn open_at(path: BackupPath, offset: u64) -> Result<Self> {
        let mut file = BackupFileReader::open(&path).map_err(path.cannot("read"))?;
        file.skip_bytes(MAGIC.len() + offset as usize);
        Ok(Self { path, file, unread_bytes: 0 })
    }

    /// Skips to the next chunk; `None` at the end.
    pub(crate) fn next_header(&mut self) -> Result<Option<PackEntryHeader>> {
        self.file.skip_bytes(std::mem::take(&mut self.unread_bytes) as usize);
        let is_at_end = self.file.fill_buf().map(<[u8]>::is_empty);
        if is_at_end.map_err(self.path.cannot("read"))? {
            return Ok(None);
        }
        let id: [u8; 32] = self.read_array()?;
        let (number, length) =
            (u32::from_le_bytes(self.read_array()?), u32::from_le_bytes(self.read_array()?));
        let blob = str::from_utf8(&id).ok().and_then(|id| id.parse().ok());
        let (Some(blob), true) = (blob, length as usize <= CHUNK_BYTES) else {
            return Err(corruption_error(&self.path, "a chunk's header is invalid"));
        };
        self.unread_bytes = length;
        Ok(Some(PackEntryHeader { blob, number, length, sha256: self.read_array()? }))
    }

    /// The verified data of `header`, which [`next_header`](Self::next_header) has just returned.
    pub(crate) fn read_data(&mut self, header: &PackEntryHeader) -> Result<Bytes> {
        let mut data = vec![0; std::mem::take(&mut self.unread_bytes) as usize];
        self.file.read_exact(&mut data).map_err(|error| corruption_error(&self.path, error))?;
        if Sha256::digest(&data)[..] != header.sha256 {
            let why = format!("chunk {} of blob {} is not what was written", header.number, header.blob);
            return Err(corruption_error(&self.path, why));
        }
        Ok(data.into())
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        self.file.read_exact(&mut bytes).map_err(|error| corruption_error(&self.path, error))?;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    const ID: &str = "000102030405060708090a0b0c0d0e0f";

    fn read_all(path: &Path) -> Result<Vec<(u32, Bytes)>> {
        let (mut pack, mut chunks) = (PackReader::open(path.into())?, Vec::new());
        while let Some(header) = pack.next_header()? {
            chunks.push((header.number, pack.read_data(&header)?));
        }
        Ok(chunks)
    }

    /// A pack's layout does not change, and no flipped or missing byte yields other data.
    #[test]
    fn golden_pack_and_its_damage() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut packs = PackWriter::new(&folder.path().into());
        packs.append_chunk(ID.parse().expect("an id"), 7, b"abc").expect("written");
        let path = folder.path().join(&packs.finish_files().expect("written")[0].name);
        let bytes = std::fs::read(&path).expect("a pack");
        assert_eq!(bytes[..58], *format!("flotilla chunks 1\n{ID}\x07\0\0\0\x03\0\0\0").as_bytes());
        let sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!((common::hex::encode(&bytes[58..90]).as_str(), &bytes[90..]), (sha256, &b"abc"[..]));
        assert_eq!(read_all(&path).expect("whole"), [(7, Bytes::from("abc"))]);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 0x81;
            for damaged in [&flipped[..], &bytes[..at]] {
                std::fs::write(&path, damaged).expect("written");
                assert!(read_all(&path).unwrap_or_default().iter().all(|(_, data)| data == "abc"), "{at}");
            }
        }
    }
}
