//! Changes of keys as they happen. A watch asks any node for what came after its token, and waits there for the next change:
//! it outlives nodes and connections, misses nothing and tells nothing twice. It leaves a node whose keep-alives stop.

use crate::Error;
use crate::call::{Core, Terms};
use crate::operation::owned;
use crate::sync::lock;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use futures_util::stream::try_unfold;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use proto::{Code, Revision, ShardId, Version};
use serde::Deserialize;
use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a node may have nothing to tell before it, or another, is asked anew.
const WAIT: Duration = Duration::from_secs(20);

/// How much longer its answer may take.
const WAIT_GRACE: Duration = Duration::from_secs(10);

/// The pause before nodes are asked again, none of which answered.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Which keys to hear of, and how much.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    keys: Keys,
    values: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Keys {
    One(Bytes),
    Prefix(Bytes),
}

impl Watched {
    /// One key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self { keys: Keys::One(owned(key)), values: false }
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
    core: Arc<Core>,
    terms: Terms,
    watched: Watched,
    token: String,
    in_flight: Option<InflightPoll>,
}

/// A request for what follows the watch's token. It outlives a dropped call of `next`, so that a caller with a short timeout
/// neither repeats the request nor restarts the wait for a keep-alive. The mutex only keeps [`Watch`] `Sync`.
struct InflightPoll(Mutex<BoxFuture<'static, Result<Bytes, Error>>>);

impl fmt::Debug for InflightPoll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("long poll")
    }
}

/// What a node answers.
#[derive(Deserialize)]
struct Answer {
    changes: Vec<Told>,
    #[serde(default)]
    compacted: bool,
    token: String,
}

#[derive(Deserialize)]
struct Told {
    r#type: ChangeKind,
    key: String,
    shard: u32,
    revision: u64,
    version: Option<u64>,
    value: Option<String>,
    #[serde(default)]
    b64: bool,
}

impl Watch {
    pub(crate) async fn begin(core: Arc<Core>, terms: Terms, watched: Watched) -> Result<Self, Error> {
        let mut watch = Self::resumed(core, terms, watched, String::new());
        watch.ask(Duration::ZERO).await?;
        Ok(watch)
    }

    pub(crate) fn resumed(core: Arc<Core>, terms: Terms, watched: Watched, token: String) -> Self {
        Self { core, terms, watched, token, in_flight: None }
    }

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
            let told = self.ask(WAIT).await?;
            if told.compacted || !told.changes.is_empty() {
                return Ok(told);
            }
        }
    }

    /// What [`next`](Self::next) tells, as a stream, up to the first error.
    pub fn stream(self) -> impl Stream<Item = Result<Changes, Error>> + Send {
        try_unfold(self, |mut watch| async move {
            let told = watch.next().await?;
            Ok(Some((told, watch)))
        })
    }

    async fn ask(&mut self, wait: Duration) -> Result<Changes, Error> {
        self.terms.space.check()?;
        let poll = self.in_flight.take().unwrap_or_else(|| {
            let poll = long_poll(self.core.clone(), self.path(wait), wait, self.terms.deadline);
            InflightPoll(Mutex::new(Box::pin(poll)))
        });
        let InflightPoll(poll) = self.in_flight.insert(poll);
        let answer = poll_fn(|context| lock(poll).as_mut().poll(context)).await;
        self.in_flight = None;
        self.take(&answer?)
    }

    fn path(&self, wait: Duration) -> String {
        let escaped = |bytes: &[u8]| percent_encode(bytes, NON_ALPHANUMERIC).to_string();
        let keys = match &self.watched.keys {
            Keys::One(key) => format!("key={}", escaped(key)),
            Keys::Prefix(prefix) => format!("prefix={}", escaped(prefix)),
        };
        let (values, wait, token) = (self.watched.values, wait.as_millis(), escaped(self.token.as_bytes()));
        format!("{}?{keys}&values={values}&wait={wait}&from={token}", self.terms.space.watch_path())
    }

    fn take(&mut self, answer: &[u8]) -> Result<Changes, Error> {
        let senseless =
            |why: String| Error::Unavailable { attempts: 1, last: format!("answer is none: {why}") };
        let answer: Answer = serde_json::from_slice(answer).map_err(|error| senseless(error.to_string()))?;
        let changes: Result<Vec<Change>, base64::DecodeError> =
            answer.changes.into_iter().map(Change::try_from).collect();
        let changes = changes.map_err(|error| senseless(error.to_string()))?;
        self.token = answer.token;
        Ok(Changes { changes, compacted: answer.compacted })
    }
}

/// Asks node after node until one answers, or until none has for `deadline`.
async fn long_poll(
    core: Arc<Core>,
    path: String,
    wait: Duration,
    deadline: Duration,
) -> Result<Bytes, Error> {
    let mut failed_at = None;
    loop {
        let error = match core.directory.long_poll_anywhere(&path, wait + WAIT_GRACE).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let failing = failed_at.get_or_insert_with(Instant::now).elapsed();
        if !error.retryable() || failing >= deadline {
            return Err(error);
        }
        sleep(RETRY_PAUSE).await;
    }
}

impl TryFrom<Told> for Change {
    type Error = base64::DecodeError;

    fn try_from(told: Told) -> Result<Self, Self::Error> {
        let bytes = |text: String| -> Result<Bytes, Self::Error> {
            if told.b64 { Ok(STANDARD.decode(text)?.into()) } else { Ok(text.into()) }
        };
        Ok(Self {
            kind: told.r#type,
            key: bytes(told.key)?,
            shard: ShardId(told.shard),
            revision: Revision(told.revision),
            version: told.version.map(Version),
            value: told.value.map(bytes).transpose()?,
        })
    }
}

impl Watched {
    /// Refuses a key that no cluster can have.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match &self.keys {
            Keys::One(key) if key.is_empty() => {
                Err(Error::rejected(Code::BadRequest, "a key has at least one byte"))
            }
            _ => Ok(()),
        }
    }
}
