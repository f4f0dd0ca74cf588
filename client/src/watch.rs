//! Watches on keys. A watch long-polls any node for changes after its token, so it survives node and connection failures
//! without gaps or duplicates. It fails over when a node's keep-alives stop.

use crate::failover::RetryAndTimeoutPolicy;
use crate::fault::AttemptFailure;
use crate::operation::copy_to_bytes;
use crate::sync::lock_ignoring_poison;
use crate::{Client, Error};
use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use futures_util::stream::try_unfold;
use proto::request::{self, KeyChange, Operation, WatchRequest, WatchStream, WatchTarget as Keys};
use proto::{Code, Revision, ShardId, Version};
use serde::Deserialize;
use std::fmt;
use std::future::poll_fn;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long one long poll waits for changes.
const WAIT: Duration = Duration::from_secs(20);

/// How long a client's own node may take to open a stream.
const STREAM_OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The keys to watch, and whether to include values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchTarget {
    keys: Keys,
    values: bool,
}

impl WatchTarget {
    /// One key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self { keys: Keys::Key(copy_to_bytes(key)), values: false }
    }

    /// All keys that start with `prefix`; an empty prefix matches every key.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self { keys: Keys::Prefix(copy_to_bytes(prefix)), values: false }
    }

    /// Includes values in the changes; see [`Change::value`].
    #[must_use]
    pub fn with_values(self) -> Self {
        Self { values: true, ..self }
    }
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeKind {
    /// The key was created or updated.
    Put,
    /// It was removed.
    Delete,
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// What happened.
    pub kind: ChangeKind,
    /// The key that changed.
    pub key: Bytes,
    /// The key's shard. Changes are ordered within a shard.
    pub shard: ShardId,
    /// The shard's revision after the change, as [`Written::revision`](crate::Written) has it.
    pub revision: Revision,
    /// The key's new version. `None` if the key was removed, or if a later change, which is also delivered, has already
    /// replaced it.
    pub version: Option<Version>,
    /// The value that goes with [`version`](Self::version), where values are watched.
    pub value: Option<Bytes>,
}

/// A batch of changes delivered by a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchChanges {
    /// The changes, in order for each key.
    pub changes: Vec<Change>,
    /// Whether changes were lost because the watch fell too far behind. Scan the keys to resynchronise; the watch delivers
    /// later changes.
    pub compacted: bool,
}

/// A watch: made by [`Client::watch`](crate::Client::watch).
#[derive(Debug)]
pub struct Watch {
    client: Client,
    watched: WatchTarget,
    token: String,
    in_flight: Option<InflightWatchPoll>,
}

/// A long poll for changes after the watch's token. It outlives a dropped call of `next`, so that a caller with a short timeout
/// neither repeats the request nor restarts the wait for a keep-alive. The mutex only keeps [`Watch`] `Sync`.
struct InflightWatchPoll(Mutex<BoxFuture<'static, Result<request::WatchLongPollResult, Error>>>);

impl fmt::Debug for InflightWatchPoll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("long poll")
    }
}

impl Client {
    /// Starts a watch, which delivers every change made after this call returns.
    ///
    /// ```no_run
    /// # async fn example(client: flotilla_client::Client) -> Result<(), flotilla_client::Error> {
    /// use flotilla_client::WatchTarget;
    /// let mut watch = client.watch(WatchTarget::prefix("jobs/").with_values()).await?;
    /// loop {
    ///     for change in watch.next().await?.changes {
    ///         println!("{:?}: {:?}", change.key, change.value);
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Unavailable`] or [`Error::Rejected`].
    pub async fn watch(&self, watched: WatchTarget) -> Result<Watch, Error> {
        if matches!(&watched.keys, Keys::Key(key) if key.is_empty()) {
            return Err(Error::rejected(Code::BadRequest, "a key has at least one byte"));
        }
        let mut watch = self.watch_from(watched, "");
        watch.long_poll(Duration::ZERO).await?;
        Ok(watch)
    }

    /// Internal: opens a stream of the later changes at the node that this client is a part of. It neither retries nor fails over.
    #[doc(hidden)]
    pub async fn watch_at_own_node(&self, watched: &WatchTarget) -> Result<Box<dyn WatchStream>, Error> {
        let shared = &self.core.shared;
        let local =
            shared.local.as_ref().ok_or_else(|| Error::unavailable("this client is not part of a node"))?;
        let watch =
            WatchRequest { watched: watched.keys.clone(), values: watched.values, token: None, wait: None };
        let space = self.options.space.checked_name()?;
        let deadline = Instant::now() + STREAM_OPEN_TIMEOUT;
        let request =
            request::Request::new(space, deadline, shared.random.new_request_id(), Operation::Watch(watch));
        let reply = timeout_at(deadline, local.send(request, &|| {})).await;
        let reply = reply.map_err(|_| Error::unavailable("the node did not open the watch in time"))?;
        let reply = reply.map_err(|error| AttemptFailure::from_local_rejection(error).into_error())?;
        reply.try_into().map_err(Error::malformed_reply)
    }

    /// Resumes an earlier watch of the same keys from its [`Watch::token`].
    pub fn watch_from(&self, watched: WatchTarget, token: impl Into<String>) -> Watch {
        Watch { client: self.clone(), watched, token: token.into(), in_flight: None }
    }
}

impl Watch {
    /// The watch's position, from which [`Client::watch_from`](crate::Client::watch_from) can resume later, in any process.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Waits for the next changes. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no node responded for a whole call deadline; the watch can continue. [`Error::Rejected`] if
    /// it cannot.
    pub async fn next(&mut self) -> Result<WatchChanges, Error> {
        loop {
            let changes = self.long_poll(WAIT).await?;
            if changes.compacted || !changes.changes.is_empty() {
                return Ok(changes);
            }
        }
    }

    /// The results of [`next`](Self::next) as a stream that ends at the first error.
    pub fn stream(self) -> impl Stream<Item = Result<WatchChanges, Error>> + Send {
        try_unfold(self, |mut watch| async move {
            let changes = watch.next().await?;
            Ok(Some((changes, watch)))
        })
    }

    async fn long_poll(&mut self, wait: Duration) -> Result<WatchChanges, Error> {
        let WatchTarget { keys, values } = &self.watched;
        let InflightWatchPoll(poll) = self.in_flight.get_or_insert_with(|| {
            let token = (!self.token.is_empty()).then(|| copy_to_bytes(&self.token));
            let request = WatchRequest { watched: keys.clone(), values: *values, token, wait: Some(wait) };
            let client = self.client.clone();
            let poll = async move {
                client.send_operation(Operation::Watch(request), RetryAndTimeoutPolicy::LongPoll(wait)).await
            };
            InflightWatchPoll(Mutex::new(Box::pin(poll)))
        });
        let reply = poll_fn(|context| lock_ignoring_poison(poll).as_mut().poll(context)).await;
        self.in_flight = None;
        let request::WatchLongPollResult { changes, compacted, token } = reply?;
        self.token = token;
        Ok(WatchChanges {
            changes: changes.iter().map(|change| Change::new(change, *values)).collect(),
            compacted,
        })
    }
}

impl Change {
    /// A node shares a change among its watchers, so the change may carry a value that this watch did not request.
    fn new(change: &KeyChange, with_value: bool) -> Self {
        let KeyChange { shard, revision, key, deleted, version, value } = change.clone();
        let kind = if deleted { ChangeKind::Delete } else { ChangeKind::Put };
        Self { kind, key, shard, revision, version, value: value.filter(|_| with_value) }
    }
}
