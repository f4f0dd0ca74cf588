//! Reads the cluster's files for sites. A file's metadata is cached for a second, and small content for as long as the chunk
//! cache keeps it.

use crate::blobs::CachedBlobReader;
use crate::content_type::{COMPRESSED_MIN, gzip_compress, is_compressible};
use crate::site::{ClusterFile, ContentLocation, SiteFile, UNSENT_BYTES_MAX};
use bytes::Bytes;
use client::files::FileUrl;
use common::task::spawn_blocking;
use service_host::chunks::Chunks;
use service_host::{BoundedCache, Failure, Host, MemoryClass};
use service_objects::{Error, INLINE_BYTES_MAX, Object, ObjectPath, Objects};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// How long a lookup is reused, and so how soon a site shows a change.
const LOOKUP_TTL: Duration = Duration::from_secs(1);

/// How long a request waits for the cluster before it uses an expired lookup.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// The size of a large node's cached lookups. Visitors choose the paths, and a lookup holds the content of a very small file.
const LOOKUPS_BYTES_MAX: usize = 16 << 20;

/// Larger files are streamed from the disks.
const CACHED_BYTES_MAX: u64 = 1 << 20;

/// Larger files are not compressed, because the first visitor would wait too long.
const COMPRESSED_BYTES_MAX: u64 = 4 << 20;

/// The most files that are read into memory at a time.
const LOADS_MAX: usize = 8;

/// How the names of a file's two representations end in the cache.
const PLAIN: &str = "";
const GZIP: &str = ".gz";

/// A file, or the fact that it does not exist.
pub(crate) type Lookup = Option<Arc<Object>>;

/// A node's access to the files of all sites.
#[derive(Debug)]
pub(crate) struct ClusterFileReader {
    /// Not the host: the console page holds this reader, and the host owns its pages.
    objects: Result<Objects, Error>,
    cache: Arc<CachedBlobReader>,
    chunks: Option<Chunks>,
    lookups: LookupCache,
    loads: Semaphore,
}

/// By `BUCKET/KEY`, each with the time at which it was requested and its size.
type LookupCache<T = Lookup> = BoundedCache<String, (Instant, T, usize)>;

impl ClusterFileReader {
    pub(crate) fn new(host: &Host, cache: Arc<CachedBlobReader>) -> Self {
        Self {
            objects: Objects::of(host),
            cache,
            chunks: host.chunks().ok().cloned(),
            lookups: BoundedCache::new(host.memory().cache_bytes(LOOKUPS_BYTES_MAX)),
            loads: Semaphore::new(LOADS_MAX),
        }
    }

    pub(crate) fn objects(&self) -> Result<Objects, Error> {
        self.objects.clone()
    }

    /// The current version of a file. While the cluster is unreachable, the last one that this node saw.
    pub(crate) async fn lookup(&self, url: &FileUrl) -> Result<Lookup, Error> {
        let Ok(path) = ObjectPath::new(url.bucket(), url.key()) else { return Ok(None) };
        let (name, asked) = (url.path(), Instant::now());
        let cached = self.lookups.get_cloned(&name);
        let found = match cached {
            Some((at, found, _)) if at.elapsed() < LOOKUP_TTL => return Ok(found),
            Some((_, stale, _)) => match timeout(REFRESH_TIMEOUT, self.fetch(&path)).await {
                Ok(Ok(found)) => found,
                Ok(Err(_)) | Err(_) => {
                    return Ok(renew(&self.lookups, name).unwrap_or(stale));
                }
            },
            None => self.fetch(&path).await?,
        };
        remember(&self.lookups, name, asked, found.clone());
        Ok(found)
    }

    async fn fetch(&self, path: &ObjectPath) -> Result<Lookup, Error> {
        match self.objects()?.get(path).await {
            Ok(object) => Ok(Some(Arc::new(object))),
            Err(Error::NoSuchKey | Error::NoSuchBucket) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// `file` with its content in memory and with a compressed copy, as far as its size, its type and the node's memory allow.
    pub(crate) async fn load_content(&self, file: &SiteFile) -> Result<SiteFile, Failure> {
        let mut file = file.clone();
        let ContentLocation::Cluster(stored) = file.content.clone() else { return Ok(file) };
        let mut plain = None;
        if (INLINE_BYTES_MAX as u64 + 1..=CACHED_BYTES_MAX).contains(&file.bytes) {
            plain = Some(self.load_cached(&stored, PLAIN, None).await?);
        }
        let has_useful_size = (COMPRESSED_MIN as u64..=COMPRESSED_BYTES_MAX).contains(&file.bytes);
        if has_useful_size && is_compressible(&file.content_type) {
            let gzip = self.load_cached(&stored, GZIP, plain.clone()).await?;
            let bytes = gzip.len() as u64;
            if bytes < file.bytes / 10 * 9 {
                file.gzip = self.keep_for_response(gzip).map(|content| (content, bytes));
            }
        }
        if let Some(content) = plain.and_then(|plain| self.keep_for_response(plain)) {
            file.content = content;
        }
        Ok(file)
    }

    /// A slow client keeps `bytes` alive after the cache has dropped them. Without spare memory for that, the file is streamed.
    fn keep_for_response(&self, bytes: Bytes) -> Option<ContentLocation> {
        match bytes.len() {
            ..=UNSENT_BYTES_MAX => Some(ContentLocation::Memory(bytes)),
            _ => self.chunks.as_ref()?.count_as_read_ahead(bytes).map(ContentLocation::Memory),
        }
    }

    /// `plain` is the file's content, if the caller has it already.
    async fn load_cached(
        &self,
        file: &ClusterFile,
        representation: &str,
        plain: Option<Bytes>,
    ) -> Result<Bytes, Failure> {
        let ClusterFile { objects, object } = file;
        // Not by ETag: a writer can choose content with another file's MD5.
        let name = format!(
            "{}/{}#{:x}{representation}",
            object.path.bucket(),
            object.path.key(),
            object.info.version
        );
        if let Some(bytes) = self.cache.cached_chunk(&name) {
            return Ok(bytes);
        }
        let _permit = self.loads.acquire().await?;
        // Another request may have loaded it meanwhile.
        if let Some(bytes) = self.cache.cached_chunk(&name) {
            return Ok(bytes);
        }
        let mut bytes = match plain {
            Some(plain) => plain,
            None => objects.read_all(object, COMPRESSED_BYTES_MAX).await?,
        };
        if representation == GZIP {
            let memory =
                objects.memory_account("web loads", MemoryClass::Read).reserve(2 * bytes.len()).await?;
            let (gzip, _memory) = spawn_blocking(move || (gzip_compress(&bytes), memory)).await?;
            // The cache counts the length, so no spare capacity may stay.
            bytes = gzip?.into_boxed_slice().into();
        }
        self.cache.cache_chunk(name, bytes.clone());
        Ok(bytes)
    }
}

fn remember(lookups: &LookupCache, name: String, asked: Instant, found: Lookup) {
    // The cache holds the name twice.
    let bytes = 2 * name.len() + found.as_deref().map_or(0, Object::memory_bytes);
    // A slow lookup must not bring back a version that a later one has replaced.
    lookups.update(name, |cached| {
        cached.is_none_or(|(at, ..)| *at <= asked).then_some(((asked, found, bytes), bytes))
    });
}

/// Renews and returns the entry that is cached now, which may be newer than the one that a failed lookup began with.
fn renew<T: Clone>(lookups: &LookupCache<T>, name: String) -> Option<T> {
    let mut renewed = None;
    lookups.update(name, |cached| {
        let (_, found, bytes) = cached?;
        renewed = Some(found.clone());
        Some(((Instant::now(), found.clone(), *bytes), *bytes))
    });
    renewed
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Visitors cannot grow the cache beyond its size, and renewing a lookup takes no room.
    #[test]
    fn lookups_are_bounded_in_bytes() {
        let cache = BoundedCache::new(4_000);
        let sizes = [0, 1, 1, 1, 2, 3].map(|name| {
            remember(&cache, format!("{name:500}"), Instant::now(), None);
            cache.entry_count()
        });
        assert_eq!(sizes, [1, 2, 2, 2, 3, 3]);
    }

    #[test]
    fn a_failed_lookup_keeps_the_cached_version() {
        let lookups = BoundedCache::new(4_000);
        lookups.insert("b/a".to_owned(), Arc::new((Instant::now(), "newer", 0)), 0);
        let before = Instant::now();
        assert_eq!(renew(&lookups, "b/a".to_owned()), Some("newer"));
        assert!(lookups.get_cloned("b/a").unwrap().0 >= before);
        assert_eq!(renew(&lookups, "b/evicted".to_owned()), None);
    }
}
