//! Content-addressed file storage, in chunks spread over all shards. Content under a hash never changes, so any replica can
//! serve it and nodes can cache it.

use bytes::Bytes;
use client::{Client, Consistency, Error};
use common::hex;
use futures_util::future::Either;
use futures_util::{StreamExt, TryStreamExt, stream};
use service_host::{BoundedCache, MemoryAccount, MemoryClass, RequestMemory};
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::sync::Arc;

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

/// Reads chunks through the cache.
#[derive(Debug)]
pub(crate) struct CachedBlobReader {
    client: Client,
    cache: BoundedCache<String, Bytes>,
    loads: MemoryAccount,
    /// Lets one load run while the budget is exhausted, because responses that have begun hold memory until they end.
    fallback_load: tokio::sync::Mutex<()>,
}

impl CachedBlobReader {
    /// A reader for manifests that are read once. It caches nothing.
    pub(crate) fn new(client: Client) -> Self {
        Self { cache: BoundedCache::new(0), ..Self::with_memory(client, &RequestMemory::default()) }
    }

    pub(crate) fn with_memory(client: Client, memory: &RequestMemory) -> Self {
        let loads = memory.account("web loads", MemoryClass::Read);
        Self {
            client,
            cache: BoundedCache::new(memory.cache_bytes(CACHE_BYTES_MAX)),
            loads,
            fallback_load: tokio::sync::Mutex::default(),
        }
    }

    /// Reads a chunk; `None` if it does not exist.
    pub(crate) async fn read_chunk(&self, hash: &str, piece: u64) -> Result<Option<Bytes>, Error> {
        let name = cache_name(hash, piece);
        if let Some(bytes) = self.cached_chunk(&name) {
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
        self.cache_chunk(name.into_owned(), found.bytes.clone());
        Ok(Some(found.bytes))
    }

    async fn reserve_for_load(&self) -> impl Send {
        tokio::select! {
            biased;
            reservation = self.loads.reserve_without_deadline(CHUNK_BYTES..=CHUNK_BYTES) => Either::Left(reservation),
            turn = self.fallback_load.lock() => Either::Right(turn),
        }
    }

    pub(crate) fn cached_chunk(&self, name: &str) -> Option<Bytes> {
        self.cache.get_cloned(name)
    }

    /// Caches a chunk under a name whose content never changes.
    pub(crate) fn cache_chunk(&self, name: String, chunk: Bytes) {
        let bytes = name.len() + chunk.len();
        self.cache.insert(name, Arc::new(chunk), bytes);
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

/// A chunk's name in the cache. Most files have one chunk, and a hit on it allocates nothing.
fn cache_name(hash: &str, piece: u64) -> Cow<'_, str> {
    if piece == 0 { hash.into() } else { chunk_key(hash, piece).into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cache evicts the least recently used chunk at its limit.
    #[test]
    fn the_oldest_goes() {
        let kept = BoundedCache::<String, u64>::new(35_000);
        let get = |piece| kept.get_cloned(&*cache_name("h", piece));
        for piece in 0..4 {
            kept.insert(cache_name("h", piece).into_owned(), Arc::new(piece), 10_000);
            assert_eq!(get(0), Some(0));
        }
        kept.insert("i".to_owned(), Arc::new(0), 40_000);
        assert_eq!(Vec::from_iter((0..4).filter_map(get)), [0, 2, 3]);
        assert_eq!(kept.entry_count(), 3);
    }

    #[test]
    fn sums_are_as_others_write_them() {
        let hash = hex_digest(Sha256::new_with_prefix(b"abc"));
        assert_eq!(hash, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        assert_eq!(chunk_key("a", 7), "blobs/a/00000007");
    }
}
