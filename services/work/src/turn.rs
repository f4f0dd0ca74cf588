//! One attempt under way, as the hand that makes it sees it.

use crate::SPACE;
use crate::claim::Claim;
use crate::environment::Environment;
use crate::journal::{Journal, Piece};
use crate::order::Order;
use client::{Client, Expect, Transaction};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// One attempt under way. Dropped or told that it is [over](Self::over) where the worker loses its claim: then nothing more of it
/// takes effect. Clones are the same.
#[derive(Clone, Debug)]
pub struct Turn(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    claim: Claim,
    worker: String,
    environment: Arc<Environment>,
    client: Client,
    folder: PathBuf,
    told: Mutex<Told>,
    over: watch::Receiver<Option<Cause>>,
}

/// Why an attempt ends before its hand has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The task is not this worker's any more: it was called off, or another has it.
    Lost,
    /// It took longer than it may.
    Late,
    /// The worker stops.
    Stopped,
}

/// What the attempt has told of itself.
#[derive(Debug)]
struct Told {
    journal: Journal,
    progress: Value,
    /// The progress that others know.
    known: Value,
}

/// What others do not know yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct News {
    pub(crate) progress: Option<Value>,
    pub(crate) piece: Option<Piece>,
}

impl Turn {
    pub(crate) fn new(
        claim: Claim,
        (worker, environment): (String, Arc<Environment>),
        client: Client,
        folder: PathBuf,
        over: watch::Receiver<Option<Cause>>,
        journal: Journal,
    ) -> Self {
        let told = Mutex::new(Told { journal, progress: Value::Null, known: Value::Null });
        Self(Arc::new(Inner { claim, worker, environment, client, folder, told, over }))
    }

    fn told(&self) -> MutexGuard<'_, Told> {
        self.0.told.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What was asked.
    pub fn order(&self) -> &Order {
        &self.0.claim.record.order
    }

    /// The number of this attempt at the task, from 1.
    pub fn attempt(&self) -> u32 {
        self.0.claim.attempt
    }

    /// The worker's name.
    pub fn worker(&self) -> &str {
        &self.0.worker
    }

    /// What a program finds in its environment that the attempt starts: [`surround`](Environment::surround) each with it.
    pub fn environment(&self) -> &Environment {
        &self.0.environment
    }

    /// The way into the cluster, as the worker was given it.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// The attempt's own folder: empty at first but for the order's files, and removed afterwards.
    pub fn folder(&self) -> &Path {
        &self.0.folder
    }

    /// Adds lines to the attempt's log. Where they are too many, the newest are kept.
    pub fn say(&self, line: &str) {
        self.told().journal.say(self.0.claim.clock.now().wall_ms(), line);
    }

    /// Says how far the attempt is, in whatever form. Others are told at most once a second.
    pub fn progress(&self, now: Value) {
        self.told().progress = now;
    }

    /// Resolves when the attempt is to end: the task was called off, is another worker's by now or took too long, or the worker stops.
    pub async fn over(&self) {
        // An error says that the worker is gone, which is the same.
        drop(self.0.over.clone().wait_for(Option::is_some).await);
    }

    /// Why it is [over](Self::over), once it is.
    pub fn cause(&self) -> Option<Cause> {
        *self.0.over.borrow()
    }

    /// A condition for transactions that must only commit while this attempt holds the task. The key is in the space
    /// [`SPACE`](crate::SPACE), whatever others a transaction has: see [`transaction`](Self::transaction).
    pub fn guard(&self) -> (String, Expect) {
        (self.0.claim.key.clone(), self.0.claim.expect)
    }

    /// Begins a transaction that only commits while this attempt holds the task. Say [`Transaction::space`] before the keys that come
    /// next: they are in `default` unless told otherwise.
    pub fn transaction(&self) -> Transaction {
        let (key, expect) = self.guard();
        self.client().transaction().space(SPACE).when(key, expect).space("default")
    }

    pub(crate) fn claim(&self) -> &Claim {
        &self.0.claim
    }

    /// What was told since others have [`heard`](Self::heard).
    pub(crate) fn news(&self) -> News {
        let told = self.told();
        let progress = (told.progress != told.known).then(|| told.progress.clone());
        News { progress, piece: told.journal.piece() }
    }

    /// Others know this.
    pub(crate) fn heard(&self, news: News) {
        let mut told = self.told();
        if let Some(progress) = news.progress {
            told.known = progress;
        }
        if let Some(piece) = news.piece {
            told.journal.kept(&piece);
        }
    }

    pub(crate) fn last_progress(&self) -> Value {
        self.told().progress.clone()
    }
}
