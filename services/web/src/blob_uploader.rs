//! Stores the contents of a site's files, and their compressed copies, unless the cluster has them already.

use crate::blobs::{CHUNK_BYTES, chunk_key, hex_digest, store_blob};
use crate::content_type::{COMPRESSED_MIN, content_type_of, gzip_compress, is_compressible};
use crate::folder::mtime_seconds;
use crate::site::{CompressedBlob, ManifestEntry};
use client::{Client, Error};
use service_host::Failure;
use sha2::{Digest, Sha256};
use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

/// A file up to this many bytes is read into memory, and compressed if that helps.
pub(crate) const IN_MEMORY_BYTES_MAX: u64 = 32 << 20;

/// A file that has been compressed and hashed, which may take a second.
pub(crate) struct PreparedFile {
    content: HashedBlob,
    gzip: Option<HashedBlob>,
}

struct HashedBlob {
    hash: String,
    bytes: Vec<u8>,
}

impl PreparedFile {
    pub(crate) fn new(path: &str, bytes: Vec<u8>) -> io::Result<Self> {
        let gzip = match is_compressible(&content_type_of(path)) && bytes.len() >= COMPRESSED_MIN {
            true => Some(gzip_compress(&bytes)?).filter(|smaller| smaller.len() < bytes.len() / 10 * 9),
            false => None,
        };
        let hashed = |bytes: Vec<u8>| HashedBlob { hash: hex_digest(Sha256::new_with_prefix(&bytes)), bytes };
        Ok(Self { content: hashed(bytes), gzip: gzip.map(hashed) })
    }
}

/// Uploads file contents to the cluster.
pub(crate) struct BlobUploader<'a> {
    client: &'a Client,
    /// Hashes that are already stored.
    known: HashSet<String>,
    pub(crate) uploaded_bytes: u64,
}

impl<'a> BlobUploader<'a> {
    pub(crate) fn new(client: &'a Client, known: HashSet<String>) -> Self {
        Self { client, known, uploaded_bytes: 0 }
    }

    /// `modified` is in seconds since 1970.
    pub(crate) async fn upload_prepared(
        &mut self,
        file: PreparedFile,
        modified: u64,
    ) -> Result<ManifestEntry, Error> {
        let PreparedFile { content, gzip } = file;
        for HashedBlob { hash, bytes } in std::iter::once(&content).chain(&gzip) {
            if !self.known.contains(hash) {
                store_blob(self.client, hash, bytes).await?;
                self.known.insert(hash.clone());
                self.uploaded_bytes += bytes.len() as u64;
            }
        }
        let gzip = gzip.map(|gzip| CompressedBlob { hash: gzip.hash, bytes: gzip.bytes.len() as u64 });
        Ok(ManifestEntry { hash: content.hash, bytes: content.bytes.len() as u64, modified, gzip })
    }

    /// Uploads a file too large for memory. It is read twice and must not change meanwhile.
    async fn upload_large_file(&mut self, place: &Path) -> Result<String, Failure> {
        let (mut hasher, mut file) = (Sha256::new(), File::open(place)?);
        while let Some(piece) = read_next_chunk(&mut file)? {
            hasher.update(&piece);
        }
        let hash = hex_digest(hasher);
        if self.known.contains(&hash) {
            return Ok(hash);
        }
        let (mut hasher, mut file) = (Sha256::new(), File::open(place)?);
        for number in 0.. {
            let Some(piece) = read_next_chunk(&mut file)? else { break };
            hasher.update(&piece);
            self.client.put(chunk_key(&hash, number), &piece).await?;
            self.uploaded_bytes += piece.len() as u64;
        }
        match hex_digest(hasher) == hash {
            true => Ok(hash),
            false => Err("it changed while it was being published".into()),
        }
    }

    pub(crate) async fn upload_file(&mut self, path: &str, place: &Path) -> Result<ManifestEntry, Failure> {
        let metadata = fs::metadata(place)?;
        let modified = mtime_seconds(&metadata);
        if metadata.len() > IN_MEMORY_BYTES_MAX {
            let hash = self.upload_large_file(place).await?;
            return Ok(ManifestEntry { hash, bytes: metadata.len(), modified, gzip: None });
        }
        Ok(self.upload_prepared(PreparedFile::new(path, fs::read(place)?)?, modified).await?)
    }
}

fn read_next_chunk(file: &mut File) -> io::Result<Option<Vec<u8>>> {
    let mut piece = Vec::with_capacity(CHUNK_BYTES);
    file.take(CHUNK_BYTES as u64).read_to_end(&mut piece)?;
    Ok((!piece.is_empty()).then_some(piece))
}
