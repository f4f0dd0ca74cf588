//! Content-addressed file storage, in chunks spread over all shards. Content under a hash never changes, so any replica can
//! serve it and nodes can cache it.

use bytes::Bytes;
use client::{Client, Consistency, Error};
use common::hex;
use futures_util::future::Either;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use service_host::{MemoryAccount, MemoryClass, RequestMemory};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashMap};

/// The chunk size, in bytes.
pub(crate) const CHUNK_BYTES: usize = 512 << 10;

/// The size of a large node's chunk cache, in bytes.
const CACHE_BYTES_MAX: usize = 256 << 20;

/// The most chunk writes in flight.
const CHUNKS_IN_FLIGHT_MAX: usize = 8;

/// The key prefix of all chunks.
pub(crate) const BLOBS: &str = "blobs/";

/// The content hash, in hexadecimal.
pub(crate) fn hex_digest(hasher: Sha256) -> String {
    hex::encode(&hasher.finalize())
}

/// A chunk's key.
pub(crate) fn chunk_key(hash: &str, piece: u64) -> String {
    format!("{BLOBS}{hash}/{piece:08}")
}

/// Writes the chunks of `bytes` under `hash`.
pub(crate) async fn store_blob(client: &Client, hash: &str, bytes: &[u8]) -> Result<(), Error> {
    let pieces = (0..).zip(bytes.chunks(CHUNK_BYTES).chain(bytes.is_empty().then_some(&[][..])));
    let put = |(piece, bytes)| {
        let (client, key, bytes) = (client.clone(), chunk_key(hash, piece), Bytes::copy_from_slice(bytes));
        async move { client.put(key, bytes).await }
    };
    let putting: Vec<_> = pieces.map(put).collect();
    stream::iter(putting).buffer_unordered(CHUNKS_IN_FLIGHT_MAX).try_collect::<Vec<_>>().await.map(drop)
}

/// An LRU cache of chunks.
#[derive(Debug, Default)]
struct ChunkCache {
    /// By hash and chunk number, each with its last recorded use.
    pieces: HashMap<String, BTreeMap<u64, (Bytes, u64)>>,
    order: BTreeMap<u64, (String, u64)>,
    bytes: usize,
    turn: u64,
}

/// A chunk's recency is updated only after this many accesses to the cache; updating on every hit would cost more than the
/// hit.
const NOTED_TURNS: u64 = 1_000;

impl ChunkCache {
    fn get_chunk(&mut self, hash: &str, piece: u64) -> Option<Bytes> {
        self.turn += 1;
        let (bytes, noted) = self.pieces.get_mut(hash)?.get_mut(&piece)?;
        if self.turn - *noted > NOTED_TURNS {
            self.order.remove(noted);
            *noted = self.turn;
            self.order.insert(self.turn, (hash.to_owned(), piece));
        }
        Some(bytes.clone())
    }

    fn insert_chunk(&mut self, hash: &str, piece: u64, bytes: Bytes, bytes_max: usize) {
        let pieces = self.pieces.entry(hash.to_owned()).or_default();
        if pieces.contains_key(&piece) {
            return;
        }
        self.turn += 1;
        self.bytes += bytes.len();
        pieces.insert(piece, (bytes, self.turn));
        self.order.insert(self.turn, (hash.to_owned(), piece));
        while self.bytes > bytes_max
            && let Some((_, (hash, piece))) = self.order.pop_first()
            && let Some(pieces) = self.pieces.get_mut(&hash)
        {
            self.bytes -= pieces.remove(&piece).map_or(0, |(bytes, _)| bytes.len());
            if pieces.is_empty() {
                self.pieces.remove(&hash);
            }
        }
    }
}

/// Reads chunks through the cache.
#[derive(Debug)]
pub(crate) struct CachedBlobReader {
    client: Client,
    cache: Mutex<ChunkCache>,
    cache_bytes_max: usize,
    loads: MemoryAccount,
    /// Lets one load run while the budget is exhausted, because responses that have begun hold memory until they end.
    fallback_load: tokio::sync::Mutex<()>,
}

impl CachedBlobReader {
    /// A reader for manifests that are read once. It caches nothing.
    pub(crate) fn new(client: Client) -> Self {
        Self { cache_bytes_max: 0, ..Self::with_memory(client, &RequestMemory::default()) }
    }

    pub(crate) fn with_memory(client: Client, memory: &RequestMemory) -> Self {
        let loads = memory.account("web loads", MemoryClass::Read);
        Self {
            client,
            cache: Mutex::default(),
            cache_bytes_max: memory.cache_bytes(CACHE_BYTES_MAX),
            loads,
            fallback_load: tokio::sync::Mutex::default(),
        }
    }

    /// Reads a chunk; `None` if it does not exist.
    pub(crate) async fn read_chunk(&self, hash: &str, piece: u64) -> Result<Option<Bytes>, Error> {
        if let Some(bytes) = self.cached_chunk(hash, piece) {
            return Ok(Some(bytes));
        }
        let key = chunk_key(hash, piece);
        let _memory = self.reserve_for_load().await;
        let near = self.client.with_consistency(Consistency::Stale { lag_ms_max: None }).get(&key).await?;
        let found = match near {
            Some(found) => Some(found),
            // This replica may be behind.
            None => self.client.get(&key).await?,
        };
        let Some(found) = found else { return Ok(None) };
        self.cache_chunk(hash, piece, found.bytes.clone());
        Ok(Some(found.bytes))
    }

    async fn reserve_for_load(&self) -> impl Send {
        tokio::select! {
            biased;
            reservation = self.loads.reserve_without_deadline(CHUNK_BYTES..=CHUNK_BYTES) => Either::Left(reservation),
            turn = self.fallback_load.lock() => Either::Right(turn),
        }
    }

    pub(crate) fn cached_chunk(&self, hash: &str, piece: u64) -> Option<Bytes> {
        self.cache.lock().get_chunk(hash, piece)
    }

    /// Caches a chunk. `hash` may be any name whose content never changes.
    pub(crate) fn cache_chunk(&self, hash: &str, piece: u64, bytes: Bytes) {
        self.cache.lock().insert_chunk(hash, piece, bytes, self.cache_bytes_max);
    }

    /// Reads a whole blob.
    pub(crate) async fn read_blob(&self, hash: &str) -> Result<Option<Vec<u8>>, Error> {
        let mut whole = Vec::new();
        for piece in 0.. {
            let Some(bytes) = self.read_chunk(hash, piece).await? else { break };
            whole.extend_from_slice(&bytes);
            if bytes.len() < CHUNK_BYTES {
                return Ok(Some(whole));
            }
        }
        Ok((!whole.is_empty()).then_some(whole))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cache evicts the least recently used chunk at its limit.
    #[test]
    fn the_oldest_goes() {
        let mut kept = ChunkCache::default();
        for piece in 0..4 {
            kept.insert_chunk("h", piece, Bytes::from(vec![0; 10]), 30);
            (0..=NOTED_TURNS).for_each(|_| drop(kept.get_chunk("h", 0)));
        }
        let there: Vec<u64> = (0..4).filter(|piece| kept.get_chunk("h", *piece).is_some()).collect();
        assert_eq!((there, kept.bytes, kept.order.len()), (vec![0, 2, 3], 30, 3));
        kept.insert_chunk("i", 0, Bytes::from(vec![0; 40]), 30);
        assert_eq!((kept.bytes, kept.pieces.len()), (0, 0));
    }

    #[test]
    fn sums_are_as_others_write_them() {
        let hash = hex_digest(Sha256::new_with_prefix(b"abc"));
        assert_eq!(hash, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        assert_eq!(chunk_key("a", 7), "blobs/a/00000007");
    }
}
