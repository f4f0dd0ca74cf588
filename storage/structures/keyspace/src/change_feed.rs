//! The keys that change in a database, read from a node's `watch` route as server-sent events.
//!
//! The feed streams from the local node instead of using the client's long polls: it costs no request per change, a busy
//! group cannot starve a slower one, and a paused peer does not delay it. It never resumes from a token, and reports
//! [`WakeupScope::All`] wherever changes may be missing. A group without a quorum ends the watch of a database and lets no
//! new one start, so the waiters of the other groups' keys poll meanwhile.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::TransportError;
use common::sort::SortIndirect;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use service_host::{Failure, Host};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a node may take to begin a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(6);

/// A node sends an event at least every 5 s. A stream that is silent for this long is broken.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(12);

/// The bounds of the exponential reconnect backoff.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// How often waiters read their keys while the stream is being opened.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The longest event on a large node, in bytes. A longer one restarts the feed, which wakes all waiters.
const EVENT_BYTES_MAX: usize = 32 << 20;

/// How much of its buffer a feed keeps after a large event.
const IDLE_BUFFER_BYTES: usize = 64 << 10;

/// The keys that a feed watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WatchScope {
    Key(Vec<u8>),
    Database,
}

/// Which waiters have to read again.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WakeupScope {
    Keys(Vec<Vec<u8>>),
    All,
}

struct ChangeFeed {
    host: Host,
    path: String,
    events: Option<WatchSseReader>,
    opening: Option<BoxFuture<'static, Result<WatchSseReader, Failure>>>,
    retry_delay: Duration,
}

struct WatchSseReader {
    chunks: BoxStream<'static, Result<Bytes, TransportError>>,
    buffer: Vec<u8>,
    /// The length of the prefix of `buffer` that contains no end of an event.
    scanned: usize,
    has_begun: bool,
    event_bytes_max: usize,
}

#[derive(Deserialize)]
struct WatchEventData {
    changes: Vec<ChangedKey>,
}

#[derive(Deserialize)]
struct ChangedKey {
    key: String,
    #[serde(default)]
    b64: bool,
}

/// Follows `scope` in a space until the service stops. While no node serves a watch, waiters poll by [`WakeupScope::All`].
pub(crate) fn watch_changes(host: &Host, space: &str, scope: &WatchScope) -> BoxStream<'static, WakeupScope> {
    let query = match scope {
        WatchScope::Key(key) => {
            key.iter().fold("key=".to_owned(), |query, byte| query + &format!("%{byte:02X}"))
        }
        WatchScope::Database => "prefix=".to_owned(),
    };
    let path = format!("/v1/spaces/{space}/watch?{query}");
    let feed =
        ChangeFeed { host: host.clone(), path, events: None, opening: None, retry_delay: RETRY_DELAY_MIN };
    let wakeups = stream::unfold(feed, |mut feed| async move { Some((feed.next_wakeup().await, feed)) });
    wakeups.take_until(host.stopping()).boxed()
}

impl ChangeFeed {
    async fn next_wakeup(&mut self) -> WakeupScope {
        match self.try_next_wakeup().await {
            Ok(wakeup @ WakeupScope::Keys(_)) => {
                self.retry_delay = RETRY_DELAY_MIN;
                wakeup
            }
            Ok(WakeupScope::All) => WakeupScope::All,
            Err(error) => {
                tracing::debug!(service = self.host.name(), %error, "the watch for blocked readers failed; retrying");
                self.events = None;
                sleep(self.retry_delay).await;
                self.retry_delay = (2 * self.retry_delay).min(RETRY_DELAY_MAX);
                WakeupScope::All
            }
        }
    }

    async fn try_next_wakeup(&mut self) -> Result<WakeupScope, Failure> {
        if let Some(events) = &mut self.events {
            return events.next_wakeup().await;
        }
        let opening = self.opening.get_or_insert_with(|| {
            let (host, path) = (self.host.clone(), self.path.clone());
            Box::pin(async move { open_watch_stream(&host, &path).await })
        });
        let Ok(opened) = timeout(POLL_INTERVAL, opening).await else { return Ok(WakeupScope::All) };
        self.opening = None;
        self.events.insert(opened?).next_wakeup().await
    }
}

/// Opens the stream at this node, or at another if this one refuses it.
async fn open_watch_stream(host: &Host, path: &str) -> Result<WatchSseReader, Failure> {
    let mut nodes = host.nodes().await?;
    nodes.sort_indirect_by_key(|node| node.id != host.node());
    let transport = host.transport();
    let mut last = "the cluster lists no node".to_owned();
    for node in nodes {
        last = match timeout(OPEN_TIMEOUT, transport.listen(&node.http, path)).await {
            Ok(Ok((200, pieces))) => {
                return Ok(WatchSseReader::new(pieces, host.memory().cache_bytes(EVENT_BYTES_MAX)));
            }
            Ok(Ok((404, _))) => return Err("the space does not exist yet".into()),
            Ok(Ok((status, _))) => format!("{} answered with status {status}", node.id),
            Ok(Err(error)) => format!("{}: {error}", node.id),
            Err(_) => format!("{} did not answer in time", node.id),
        };
    }
    Err(last.into())
}

impl WatchSseReader {
    fn new(pieces: BoxStream<'static, Result<Bytes, TransportError>>, event_bytes_max: usize) -> Self {
        Self { chunks: pieces, buffer: Vec::new(), scanned: 0, has_begun: false, event_bytes_max }
    }

    async fn next_wakeup(&mut self) -> Result<WakeupScope, Failure> {
        loop {
            let event = self.next_event().await?;
            let field = |name| event.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            match field("event: ") {
                "message" => return changed_keys(field("data: ")).map(WakeupScope::Keys),
                "compacted" => return Ok(WakeupScope::All),
                "progress" if !std::mem::replace(&mut self.has_begun, true) => return Ok(WakeupScope::All),
                "refused" => return Err(format!("the watch was refused: {}", field("data: ")).into()),
                _ => {}
            }
        }
    }

    async fn next_event(&mut self) -> Result<String, Failure> {
        loop {
            if let Some(at) = self.buffer[self.scanned..].windows(2).position(|pair| pair == b"\n\n") {
                let end = std::mem::take(&mut self.scanned) + at + 2;
                let event = self.buffer.drain(..end).collect();
                self.buffer.shrink_to(IDLE_BUFFER_BYTES.max(2 * self.buffer.len()));
                return Ok(String::from_utf8(event)?);
            }
            if self.buffer.len() > self.event_bytes_max {
                return Err(format!("an event is longer than {} bytes", self.event_bytes_max).into());
            }
            self.scanned = self.buffer.len().saturating_sub(1);
            let piece = timeout(SILENCE_TIMEOUT, self.chunks.next()).await?.ok_or("the stream ended")??;
            self.buffer.extend_from_slice(&piece);
        }
    }
}

fn changed_keys(data: &str) -> Result<Vec<Vec<u8>>, Failure> {
    let WatchEventData { changes } = serde_json::from_str(data)?;
    let decoded = |ChangedKey { key, b64 }| Ok(if b64 { STANDARD.decode(key)? } else { key.into_bytes() });
    changes.into_iter().map(decoded).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// However events are chunked, the start and a gap wake all waiters, a message wakes its keys, and silence is an error.
    #[tokio::test(start_paused = true)]
    async fn events_become_wakeups() {
        let text = concat!(
            "event: progress\nid: a\ndata: {}\n\n",
            "event: progress\nid: b\ndata: {}\n\n",
            "event: message\nid: c\ndata: {\"changes\":[{\"key\":\"a\\n\"},{\"key\":\"/w==\",\"b64\":true}]}\n\n",
            "event: compacted\nid: d\ndata: {}\n\n",
        );
        for length in [1, 7, text.len()] {
            let pieces = text.as_bytes().chunks(length).map(|piece| Ok(Bytes::from_static(piece)));
            let mut events =
                WatchSseReader::new(stream::iter(pieces).chain(stream::pending()).boxed(), EVENT_BYTES_MAX);
            for expected in
                [WakeupScope::All, WakeupScope::Keys(vec![b"a\n".to_vec(), vec![0xff]]), WakeupScope::All]
            {
                assert_eq!(events.next_wakeup().await.unwrap(), expected);
            }
            assert!(events.next_wakeup().await.is_err());
        }
    }
}
