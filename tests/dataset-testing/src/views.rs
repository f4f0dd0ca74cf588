//! A view in memory, which stands for a backup, and one over a client. Neither learns the expiry of keys from a cluster.

use bytes::Bytes;
use client::{Client, Range};
use futures_util::{TryFutureExt, TryStreamExt, stream};
use proto::{Code, Error};
use service_host::chunks::{Blob, BlobId};
use service_host::dataset::{
    DataFuture, DataStream, DataView, DatasetKind, Expiry, Selection, ViewRecord, ViewTime,
};
use service_recipes::missing_space_as_empty;
use std::collections::BTreeMap;
use std::future::ready;

/// Keys and blobs in memory.
#[derive(Clone, Debug, Default)]
pub struct MemoryView {
    /// When it was taken.
    pub time: ViewTime,
    /// The records, by space and key.
    pub spaces: BTreeMap<String, BTreeMap<Vec<u8>, ViewRecord>>,
    blobs: BTreeMap<BlobId, Bytes>,
}

impl MemoryView {
    /// Copies the keys of these spaces.
    pub async fn snapshot(client: &Client, spaces: &[&str]) -> Self {
        let cluster = ClientView::new(client, spaces).await;
        let mut view = Self { time: cluster.time, ..Self::default() };
        for space in spaces {
            let records = cluster.scan(space, b"").map_ok(|record| (record.key.clone(), record));
            view.spaces.insert((*space).to_owned(), records.try_collect().await.expect("the scan succeeds"));
        }
        view
    }

    /// Sets a key, and returns its record.
    pub fn insert(&mut self, space: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut ViewRecord {
        let record = new_record(key.as_ref(), Bytes::copy_from_slice(value.as_ref()), 1);
        let records = self.spaces.entry(space.to_owned()).or_default();
        records.remove(&record.key);
        records.entry(record.key.clone()).or_insert(record)
    }

    /// Sets the whole contents of a blob.
    pub fn insert_blob(&mut self, blob: Blob, contents: impl Into<Bytes>) {
        self.blobs.insert(blob.id, contents.into());
    }

    /// Drops the keys that a backup's view for `selection` would lack.
    pub fn retain_needed(&mut self, kind: &dyn DatasetKind, selection: Option<&Selection>) {
        for (space, records) in &mut self.spaces {
            records.retain(|key, _| kind.needs_key(selection, space, key));
        }
    }
}

impl DataView for MemoryView {
    fn space_names(&self) -> Vec<String> {
        self.spaces.keys().cloned().collect()
    }

    fn time(&self) -> ViewTime {
        self.time
    }

    fn get<'a>(&'a self, space: &str, key: &[u8]) -> DataFuture<'a, Option<ViewRecord>> {
        Box::pin(ready(Ok(self.spaces.get(space).and_then(|records| records.get(key)).cloned())))
    }

    fn scan<'a>(&'a self, space: &str, prefix: &[u8]) -> DataStream<'a, ViewRecord> {
        let prefix = prefix.to_vec();
        let records =
            self.spaces.get(space).map(|records| records.range(prefix.clone()..)).unwrap_or_default();
        let records = records.take_while(move |(key, _)| key.starts_with(&prefix));
        Box::pin(stream::iter(records.map(|(_, record)| Ok(record.clone()))))
    }

    fn has_lost_chunks<'a>(&'a self, blobs: &'a [Blob]) -> DataFuture<'a, bool> {
        Box::pin(ready(Ok(blobs.iter().any(|blob| !self.blobs.contains_key(&blob.id)))))
    }

    fn read_chunk(&self, blob: Blob, number: u32) -> DataFuture<'_, Bytes> {
        let range = blob.chunk_range(number);
        let chunk = self.blobs.get(&blob.id).map(|all| all.slice(range.start as usize..range.end as usize));
        Box::pin(ready(chunk.ok_or_else(|| missing_blob(blob))))
    }
}

/// The current keys of a cluster, without its blobs.
pub struct ClientView {
    /// When it was opened.
    pub time: ViewTime,
    /// The blobs that it reports as having lost chunks.
    pub damaged_blobs: Vec<Blob>,
    client: Client,
    spaces: Vec<String>,
}

impl ClientView {
    /// A view that lists these spaces, and reads any. The time is 0 if the cluster serves none.
    pub async fn new(client: &Client, spaces: &[&str]) -> Self {
        let now = client.fetch_uncached_time().await;
        let time = now.map(|now| ViewTime { unix_ms: now.agreed_unix_ms(), cluster_ms: now.latest_ms() });
        let spaces = spaces.iter().map(ToString::to_string).collect();
        Self { time: time.unwrap_or_default(), damaged_blobs: Vec::new(), client: client.clone(), spaces }
    }
}

impl DataView for ClientView {
    fn space_names(&self) -> Vec<String> {
        self.spaces.clone()
    }

    fn time(&self) -> ViewTime {
        self.time
    }

    fn get<'a>(&'a self, space: &str, key: &[u8]) -> DataFuture<'a, Option<ViewRecord>> {
        let (client, key) = (self.client.space(space), key.to_vec());
        Box::pin(async move {
            let found = missing_space_as_empty(client.get(&key).await).map_err(read_failure)?;
            Ok(found.map(|found| new_record(&key, found.bytes, found.version.0)))
        })
    }

    fn scan<'a>(&'a self, space: &str, prefix: &[u8]) -> DataStream<'a, ViewRecord> {
        let scan = self.client.space(space).scan(Range::prefix(prefix));
        let records = async move {
            let all = missing_space_as_empty(scan.collect(usize::MAX).await).map_err(read_failure)?;
            Ok::<_, Error>(stream::iter(
                all.into_iter().map(|it| Ok(new_record(&it.key, it.value, it.version.0))),
            ))
        };
        Box::pin(records.try_flatten_stream())
    }

    fn has_lost_chunks<'a>(&'a self, blobs: &'a [Blob]) -> DataFuture<'a, bool> {
        Box::pin(ready(Ok(blobs.iter().any(|blob| self.damaged_blobs.contains(blob)))))
    }

    fn read_chunk(&self, blob: Blob, _: u32) -> DataFuture<'_, Bytes> {
        Box::pin(ready(Err(missing_blob(blob))))
    }
}

fn new_record(key: &[u8], value: Bytes, version: u64) -> ViewRecord {
    ViewRecord { key: key.to_vec(), value, version, expiry: Expiry::Never }
}

fn missing_blob(blob: Blob) -> Error {
    Error::new(Code::Internal, format!("the view lacks the blob {}", blob.id))
}

fn read_failure(error: client::Error) -> Error {
    Error::new(Code::Internal, error.to_string())
}
