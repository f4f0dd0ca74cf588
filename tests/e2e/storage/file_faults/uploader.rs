//! One client: it uploads files through random nodes, retries as stock clients do, and records what was acknowledged.

use crate::support::Reply;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use reqwest::RequestBuilder;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tests::{Dice, http};
use tokio::time::{sleep, timeout};

pub(super) const BUCKET: &str = "faults";

/// Every file is a range of one pool of random bytes.
pub(super) const POOL_BYTES: usize = 7 << 20;

/// S3's smallest part that is not the last.
const PART_BYTES: usize = 5 << 20;

/// The attempts of one request, and the failed requests of one tus upload.
const ATTEMPTS: usize = 4;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A client that reads its file back gives up on a paused node early, and goes on uploading.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Put,
    Multipart,
    Tus,
}

impl Protocol {
    pub(super) const ALL: [Self; 3] = [Self::Put, Self::Multipart, Self::Tus];
}

/// The base URLs of one node.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) http: String,
    pub(super) s3: String,
}

impl Endpoint {
    /// The file's bytes if it exists; `None` if the node cannot tell.
    pub(super) async fn download(&self, key: &str) -> Option<Option<Bytes>> {
        let reply = Reply::try_fetch(http().get(format!("{}/{BUCKET}/{key}", self.s3))).await.ok()?;
        match reply.status {
            200 => Some(Some(reply.body)),
            404 => Some(None),
            _ => None,
        }
    }
}

/// What all clients share.
pub(super) struct Workload {
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) pool: Bytes,
    /// By protocol.
    pub(super) acknowledged: [AtomicUsize; 3],
    /// The files that were read right after their acknowledgement.
    pub(super) read_back: AtomicUsize,
    pub(super) is_over: AtomicBool,
}

/// The uploads to one key, as ranges of the pool.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The last one that was acknowledged.
    pub(super) acknowledged: Option<Range<usize>>,
    /// Those with a request that failed. A paused node may execute such a request at any later time.
    pub(super) unacknowledged: Vec<Range<usize>>,
}

impl History {
    /// The file has the bytes of its last acknowledged upload, or of one whose outcome is unknown.
    pub(super) fn assert_allows(&self, key: &str, stored: Option<Bytes>, pool: &[u8]) {
        let Some(stored) = stored else {
            assert!(self.acknowledged.is_none(), "{key} was acknowledged and is gone: {self:?}");
            return;
        };
        let mut allowed = self.acknowledged.iter().chain(&self.unacknowledged);
        let is_allowed = allowed.any(|range| pool[range.clone()] == stored);
        assert!(is_allowed, "{key} has {} bytes that match none of {self:?}", stored.len());
    }
}

pub(super) struct Uploader {
    id: u64,
    dice: Dice,
    workload: Arc<Workload>,
    /// Whether a request of the current upload has failed.
    has_failed: bool,
}

impl Uploader {
    pub(super) fn new(id: u64, seed: u64, workload: Arc<Workload>) -> Self {
        Self { id, dice: Dice::from_seed(seed), workload, has_failed: false }
    }

    /// Uploads until the workload is over. One upload in five overwrites an earlier file.
    pub(super) async fn run(mut self) -> BTreeMap<String, History> {
        let mut files = BTreeMap::<String, History>::new();
        while !self.workload.is_over.load(Ordering::Relaxed) {
            let next = files.len() as u64;
            let number = if self.dice.within(0..5) == 0 { self.dice.within(0..next + 1) } else { next };
            let (key, range) = (format!("{}/{number}", self.id), self.choose_content(next));
            let (protocol, data) =
                (Protocol::ALL[self.id as usize % 3], self.workload.pool.slice(range.clone()));
            let outcome = match protocol {
                Protocol::Put => self.put(&key, data).await,
                Protocol::Multipart => self.multipart(&key, data).await,
                Protocol::Tus => self.tus(&key, data).await,
            };
            let history = files.entry(key.clone()).or_default();
            if std::mem::take(&mut self.has_failed) {
                history.unacknowledged.push(range.clone());
            }
            if outcome.is_some() {
                history.acknowledged = Some(range);
                self.workload.acknowledged[protocol as usize].fetch_add(1, Ordering::Relaxed);
                self.read_back(&key, history).await;
            }
            sleep(Duration::from_millis(self.dice.within(0..400))).await;
        }
        files
    }

    /// Any node that answers must show the upload that was just acknowledged, even one that is cut off or has just woken up.
    async fn read_back(&mut self, key: &str, history: &History) {
        let endpoints = &self.workload.endpoints;
        let endpoint = &endpoints[self.dice.within(0..endpoints.len() as u64) as usize];
        if let Ok(Some(stored)) = timeout(READ_BACK_TIMEOUT, endpoint.download(key)).await {
            history.assert_allows(key, stored, &self.workload.pool);
            self.workload.read_back.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Inline files, files of one chunk, and from one client of each protocol some of two chunks and two parts.
    fn choose_content(&mut self, earlier_files: u64) -> Range<usize> {
        let length = match self.dice.within(0..4) {
            _ if self.id < 3 && earlier_files % 8 == 1 => PART_BYTES as u64 + self.dice.within(1..100_000),
            0 => self.dice.within(1..4_097),
            _ => self.dice.within(4_097..60_000),
        };
        let start = self.dice.within(0..POOL_BYTES as u64 - length);
        start as usize..(start + length) as usize
    }

    async fn put(&mut self, key: &str, data: Bytes) -> Option<()> {
        self.retry(|node| http().put(format!("{}/{BUCKET}/{key}", node.s3)).body(data.clone()))
            .await
            .map(drop)
    }

    async fn multipart(&mut self, key: &str, data: Bytes) -> Option<()> {
        let url = |node: &Endpoint, query: &str| format!("{}/{BUCKET}/{key}?{query}", node.s3);
        let created = self.retry(|node| http().post(url(node, "uploads"))).await?.text();
        let id = created.split_once("<UploadId>").and_then(|(_, rest)| rest.split_once('<'));
        let upload = format!("uploadId={}", id.expect("the reply names the upload").0);
        let mut parts = String::new();
        for (part, number) in data.chunks(PART_BYTES).zip(1..) {
            let query = format!("{upload}&partNumber={number}");
            let reply = self.retry(|node| http().put(url(node, &query)).body(data.slice_ref(part))).await?;
            parts += &format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>",
                reply.header("etag")
            );
        }
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        self.retry(|node| http().post(url(node, &upload)).body(body.clone())).await.map(drop)
    }

    /// Sends the file in up to three requests, and asks for the offset after a failure. A client takes an offset at the file's
    /// end as the acknowledgement, whichever request reports it.
    async fn tus(&mut self, key: &str, data: Bytes) -> Option<()> {
        let tus = |request: RequestBuilder| request.header("tus-resumable", "1.0.0");
        let metadata = format!("path {}", STANDARD.encode(format!("{BUCKET}/{key}")));
        let create = |node: &Endpoint| {
            let request = tus(http().post(format!("{}/v1/files/-/tus", node.http)));
            request.header("upload-length", data.len()).header("upload-metadata", &metadata)
        };
        let created = self.retry(create).await?;
        let id = created.header("location").rsplit('/').next().expect("at least one piece");
        let url = |node: &Endpoint| format!("{}/v1/files/-/tus/{id}", node.http);
        let (mut offset, mut failures) = (0, 0);
        while offset < data.len() {
            let piece = data.slice(offset..data.len().min(offset + data.len().div_ceil(3)));
            let patch = |node: &Endpoint| {
                let request = tus(http().patch(url(node))).header("upload-offset", offset);
                request.header("content-type", "application/offset+octet-stream").body(piece.clone())
            };
            let reply = match self.send(patch).await {
                Some(reply) => reply,
                None if failures == ATTEMPTS => return None,
                None => {
                    failures += 1;
                    self.retry(|node| tus(http().head(url(node)))).await?
                }
            };
            offset = reply.header("upload-offset").parse().expect("a number");
        }
        Some(())
    }

    async fn retry(&mut self, request: impl Fn(&Endpoint) -> RequestBuilder) -> Option<Reply> {
        for _ in 0..ATTEMPTS {
            if let Some(reply) = self.send(&request).await {
                return Some(reply);
            }
        }
        None
    }

    /// Sends a request to a random node; `None` if it failed in a way that a fault explains. An acknowledged bucket, upload or
    /// part that is missing is no such way.
    async fn send(&mut self, request: impl Fn(&Endpoint) -> RequestBuilder) -> Option<Reply> {
        let endpoints = &self.workload.endpoints;
        let request = request(&endpoints[self.dice.within(0..endpoints.len() as u64) as usize]);
        let reply = Reply::try_fetch(request.timeout(REQUEST_TIMEOUT)).await.ok();
        // S3 reports the failure of a slow completion in the body of a 200.
        let succeeded = |reply: &Reply| {
            let is_explained = !(400..500).contains(&reply.status) || [408, 409, 429].contains(&reply.status);
            assert!(is_explained, "client {} got {}: {}", self.id, reply.status, reply.text());
            reply.is_success() && !reply.text().contains("<Error>")
        };
        let reply = reply.filter(succeeded);
        self.has_failed |= reply.is_none();
        reply
    }
}
