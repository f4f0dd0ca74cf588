//! Changes of keys as they happen. A watch asks any node for what came after its token, and waits there for the next change:
//! it outlives nodes and connections, misses nothing and tells nothing twice. It leaves a node whose keep-alives stop.

use crate::failover::Retry;
use crate::operation::owned;
use crate::sync::lock;
use crate::{Client, Error};
use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use futures_util::stream::try_unfold;
use proto::request::{self, KeyChange, Operation, WatchRequest, Watched as Keys};
use proto::{Code, Revision, ShardId, Version};
use serde::Deserialize;
use std::fmt;
use std::future::poll_fn;
use std::sync::Mutex;
use std::time::Duration;

/// How long a node may have nothing to tell before it, or another, is asked anew.
const WAIT: Duration = Duration::from_secs(20);

/// Which keys to hear of, and how much.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    keys: Keys,
    values: bool,
}

impl Watched {
    /// One key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self { keys: Keys::Key(owned(key)), values: false }
    }

    /// All keys that start with `prefix`; all there are, where it is empty.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self { keys: Keys::Prefix(owned(prefix)), values: false }
    }

    /// Values, too: [`Change::value`].
    #[must_use]
    pub fn with_values(self) -> Self {
        Self { values: true, ..self }
    }
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeKind {
    /// It was created, or has got another value.
    Put,
    /// It was removed.
    Delete,
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// What happened.
    pub kind: ChangeKind,
    /// To which key.
    pub key: Bytes,
    /// The key's shard: changes are told in its order.
    pub shard: ShardId,
    /// The shard's revision after the change, as [`Written::revision`](crate::Written) has it.
    pub revision: Revision,
    /// The key's version since; `None` where it was removed, and where a later change has replaced it already, which is
    /// told as well.
    pub version: Option<Version>,
    /// The value that goes with [`version`](Self::version), where values are watched.
    pub value: Option<Bytes>,
}

/// What a watch has told at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Those of each key in order.
    pub changes: Vec<Change>,
    /// Whether some changes are forgotten, for the watch was too far behind: list the keys, what is told from now on comes
    /// after that.
    pub compacted: bool,
}

/// A watch: made by [`Client::watch`](crate::Client::watch).
#[derive(Debug)]
pub struct Watch {
    client: Client,
    watched: Watched,
    token: String,
    in_flight: Option<InflightPoll>,
}

/// A request for what follows the watch's token. It outlives a dropped call of `next`, so that a caller with a short timeout
/// neither repeats the request nor restarts the wait for a keep-alive. The mutex only keeps [`Watch`] `Sync`.
struct InflightPoll(Mutex<BoxFuture<'static, Result<request::Changes, Error>>>);

impl fmt::Debug for InflightPoll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("long poll")
    }
}

impl Client {
    /// Begins to watch keys: whatever changes them once this has returned is told.
    ///
    /// ```no_run
    /// # async fn example(client: flotilla_client::Client) -> Result<(), flotilla_client::Error> {
    /// use flotilla_client::Watched;
    /// let mut watch = client.watch(Watched::prefix("jobs/").with_values()).await?;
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
    pub async fn watch(&self, watched: Watched) -> Result<Watch, Error> {
        if matches!(&watched.keys, Keys::Key(key) if key.is_empty()) {
            return Err(Error::rejected(Code::BadRequest, "a key has at least one byte"));
        }
        let mut watch = self.watch_from(watched, "");
        watch.long_poll(Duration::ZERO).await?;
        Ok(watch)
    }

    /// Goes on from where an earlier watch of the same keys stood, see [`Watch::token`].
    pub fn watch_from(&self, watched: Watched, token: impl Into<String>) -> Watch {
        Watch { client: self.clone(), watched, token: token.into(), in_flight: None }
    }
}

impl Watch {
    /// Where the watch stands: [`Client::watch_from`](crate::Client::watch_from) goes on from here, whenever and wherever.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Waits for the next changes. May be dropped: nothing is lost.
    ///
    /// # Errors
    /// [`Error::Unavailable`] where no node has answered for as long as a call may take: the watch can go on.
    /// [`Error::Rejected`] where it may not.
    pub async fn next(&mut self) -> Result<Changes, Error> {
        loop {
            let changes = self.long_poll(WAIT).await?;
            if changes.compacted || !changes.changes.is_empty() {
                return Ok(changes);
            }
        }
    }

    /// What [`next`](Self::next) tells, as a stream, up to the first error.
    pub fn stream(self) -> impl Stream<Item = Result<Changes, Error>> + Send {
        try_unfold(self, |mut watch| async move {
            let changes = watch.next().await?;
            Ok(Some((changes, watch)))
        })
    }

    async fn long_poll(&mut self, wait: Duration) -> Result<Changes, Error> {
        let Watched { keys, values } = &self.watched;
        let InflightPoll(poll) = self.in_flight.get_or_insert_with(|| {
            let token = (!self.token.is_empty()).then(|| owned(&self.token));
            let request = WatchRequest { watched: keys.clone(), values: *values, token, wait: Some(wait) };
            let client = self.client.clone();
            let poll = async move { client.send(Operation::Watch(request), Retry::LongPoll(wait)).await };
            InflightPoll(Mutex::new(Box::pin(poll)))
        });
        let reply = poll_fn(|context| lock(poll).as_mut().poll(context)).await;
        self.in_flight = None;
        let request::Changes { changes, compacted, token } = reply?;
        self.token = token;
        Ok(Changes {
            changes: changes.iter().map(|change| Change::new(change, *values)).collect(),
            compacted,
        })
    }
}

impl Change {
    /// A node shares a change among its watchers, so it may have a value that this one did not ask for.
    fn new(change: &KeyChange, with_value: bool) -> Self {
        let KeyChange { shard, revision, key, deleted, version, value } = change.clone();
        let kind = if deleted { ChangeKind::Delete } else { ChangeKind::Put };
        Self { kind, key, shard, revision, version, value: value.filter(|_| with_value) }
    }
}
