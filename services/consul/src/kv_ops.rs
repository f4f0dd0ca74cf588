//! Operations on Consul's keys, alone or as one transaction. `/v1/kv` and `/v1/txn` share these rules.
//!
//! The operations run in order against a [`TxnDraft`], which reads what they need. Its commit is conditional on all of these reads;
//! if one has changed, the operations run again.

use crate::answer::Refusal;
use crate::entry::{About, Entry, done};
use crate::kv_draft::TxnDraft;
use crate::locks::EndedSession;
use crate::retry_queues::RetryQueues;
use bytes::Bytes;
use client::Client;
use serde::Deserialize;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A request that keeps conflicting with other writers fails after this time.
const CONTENTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Consul's verbs for keys, by their names in `/v1/txn`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verb {
    Set,
    Cas,
    Lock,
    Unlock,
    #[default]
    Get,
    GetOrEmpty,
    GetTree,
    CheckIndex,
    CheckSession,
    CheckNotExists,
    Delete,
    DeleteCas,
    DeleteTree,
}

/// A verb with its arguments; each verb uses only some.
#[derive(Clone, Debug, Default)]
pub(crate) struct Operation {
    pub(crate) verb: Verb,
    pub(crate) key: String,
    pub(crate) value: Bytes,
    pub(crate) flags: u64,
    pub(crate) index: u64,
    pub(crate) session: String,
}

/// Why an operation failed. The texts are Consul's, which clients such as Vault match.
#[derive(Debug)]
pub(crate) enum OpError {
    /// Its condition does not hold; `/v1/kv` answers `false`.
    Conflict(String),
    /// It cannot succeed; `/v1/kv` answers 500.
    Invalid(String),
}

/// A key as an operation left it.
#[derive(Debug)]
pub(crate) struct OpResult {
    pub(crate) key: String,
    pub(crate) entry: Entry,
}

/// The result of a list of operations. If there are errors, nothing was written.
pub(crate) struct TxnOutcome<'a> {
    pub(crate) results: Vec<OpResult>,
    /// With the position of the operation.
    pub(crate) errors: Vec<(usize, OpError)>,
    pub(crate) draft: TxnDraft<'a>,
}

/// What ends an operation early.
enum OpAbort {
    Failed(OpError),
    /// The draft is out of date.
    Retry,
    Refused(Refusal),
}

impl From<Refusal> for OpAbort {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Applies all operations or none.
pub(crate) async fn execute<'a>(
    keys: &'a Client,
    retries: &RetryQueues,
    operations: &[Operation],
) -> Result<TxnOutcome<'a>, Refusal> {
    // After a commit with an unknown outcome, the others would take their own write for a conflict.
    let is_idempotent = matches!(operations, [Operation { verb: Verb::Set | Verb::Delete | Verb::Lock, .. }]);
    let (deadline, mut turn) = (Instant::now() + CONTENTION_TIMEOUT, None);
    loop {
        if let Some(outcome) = attempt(keys, operations).await? {
            let commit = match (outcome.errors.is_empty(), operations.len()) {
                (true, _) => outcome.draft.commit(),
                (false, 1) => None,
                // The errors of several operations must also come from a consistent snapshot.
                (false, _) => outcome.draft.validation(),
            };
            let Some(commit) = commit else { return Ok(outcome) };
            if done(commit.commit().await, is_idempotent)? {
                return Ok(outcome);
            }
        }
        if turn.is_none() {
            let key = operations.first().map_or("", |operation| &operation.key);
            turn = timeout_at(deadline, retries.turn(key)).await.ok();
        }
        if Instant::now() >= deadline {
            return Err(Refusal::failed(
                "the write is not confirmed: its keys are busy or the cluster is slow",
            ));
        }
    }
}

/// `None` if the operations must run again.
async fn attempt<'a>(keys: &'a Client, operations: &[Operation]) -> Result<Option<TxnOutcome<'a>>, Refusal> {
    let mut outcome = TxnOutcome { results: Vec::new(), errors: Vec::new(), draft: TxnDraft::new(keys) };
    for (position, operation) in operations.iter().enumerate() {
        match operation.apply(&mut outcome.draft).await {
            Ok(results) => outcome.results.extend(results),
            Err(OpAbort::Failed(error)) => outcome.errors.push((position, error)),
            Err(OpAbort::Retry) => return Ok(None),
            Err(OpAbort::Refused(refusal)) => return Err(refusal),
        }
    }
    Ok(Some(outcome))
}

impl Operation {
    async fn apply(&self, draft: &mut TxnDraft<'_>) -> Result<Vec<OpResult>, OpAbort> {
        let key = &self.key;
        if matches!(self.verb, Verb::GetTree | Verb::DeleteTree) {
            let mut tree = draft.tree(key).await?;
            if self.verb == Verb::DeleteTree {
                tree.drain(..).for_each(|(key, _)| draft.delete(&key));
            }
            return Ok(tree.into_iter().map(|(key, entry)| OpResult { key, entry }).collect());
        }
        if key.is_empty() {
            return Err(OpAbort::Failed(OpError::Invalid("Must provide key".to_owned())));
        }
        let found = draft.get(key).await?;
        if let Some(holder) = found.as_ref().and_then(|entry| entry.about.session.as_deref())
            && !draft.has_session(holder).await?
        {
            // The sweeper may be late, and an ended session must neither fence a write nor delete a later value.
            EndedSession::new(draft.keys(), holder).release(key).await?;
            return Err(OpAbort::Retry);
        }
        let mut entry = self.apply_to(found, draft).await?;
        if let Some(entry) = entry.as_mut().filter(|_| !matches!(self.verb, Verb::Get | Verb::GetOrEmpty)) {
            entry.value = Bytes::new();
        }
        Ok(Vec::from_iter(entry.map(|entry| OpResult { key: key.clone(), entry })))
    }

    /// Applies a verb for one key, and returns the entry for the reply.
    async fn apply_to(
        &self,
        found: Option<Entry>,
        draft: &mut TxnDraft<'_>,
    ) -> Result<Option<Entry>, OpAbort> {
        let Self { key, index, session, .. } = self;
        let has_index = found.as_ref().is_some_and(|entry| *index > 0 && entry.revision.0 == *index);
        match (self.verb, found) {
            (Verb::Set, found) => Ok(Some(self.store(about(found.as_ref()), draft))),
            (Verb::Cas, found) if has_index || (found.is_none() && *index == 0) => {
                Ok(Some(self.store(about(found.as_ref()), draft)))
            }
            (Verb::Cas, _) => conflict(format!("failed to set key {key:?}, index is stale")),
            (Verb::Lock | Verb::Unlock, _) if session.is_empty() => {
                Err(OpAbort::Failed(OpError::Invalid("missing session".to_owned())))
            }
            (Verb::Lock, found) => self.lock(about(found.as_ref()), draft).await.map(Some),
            (Verb::Unlock, found) => self.unlock(about(found.as_ref()), draft).map(Some),
            (Verb::DeleteCas, Some(_)) if !has_index => {
                conflict(format!("failed to delete key {key:?}, index is stale"))
            }
            (Verb::Delete | Verb::DeleteCas, _) => {
                draft.delete(key);
                Ok(None)
            }
            (Verb::Get, None) => conflict(format!("key {key:?} doesn't exist")),
            (Verb::GetOrEmpty, None) => Ok(Some(Entry::unstored(About::default(), Bytes::new()))),
            (Verb::CheckNotExists, Some(_)) => conflict(format!("key {key:?} exists")),
            (Verb::CheckIndex, None) => conflict(format!("failed to check index, key {key:?} doesn't exist")),
            (Verb::CheckIndex, Some(entry)) if !has_index => conflict(format!(
                "failed index check for key {key:?}, current modify index {} != {index}",
                entry.revision.0
            )),
            (Verb::CheckSession, None) => {
                conflict(format!("failed to check session, key {key:?} doesn't exist"))
            }
            (Verb::CheckSession, Some(entry)) => match entry.about.session.clone().unwrap_or_default() {
                holder if holder == *session => Ok(Some(entry)),
                holder => conflict(format!(
                    "failed session check for key {key:?}, current session {holder:?} != {session:?}"
                )),
            },
            (Verb::Get | Verb::GetOrEmpty | Verb::CheckIndex | Verb::CheckNotExists, found) => Ok(found),
            (Verb::GetTree | Verb::DeleteTree, _) => unreachable!("verbs for a tree are applied by `apply`"),
        }
    }

    fn store(&self, about: About, draft: &mut TxnDraft<'_>) -> Entry {
        draft.put(&self.key, About { flags: self.flags, ..about }, self.value.clone())
    }

    async fn lock(&self, mut about: About, draft: &mut TxnDraft<'_>) -> Result<Entry, OpAbort> {
        let Self { key, session, .. } = self;
        if !draft.has_session(session).await? {
            return Err(OpAbort::Failed(OpError::Invalid(format!("invalid session {session:?}"))));
        }
        match &about.session {
            Some(holder) if holder == session => {}
            Some(_) => return conflict(format!("failed to lock key {key:?}, lock is already held")),
            None if draft.is_delayed(key).await? => {
                return conflict(format!("failed to lock key {key:?} due to lock delay"));
            }
            None => (about.session, about.locks) = (Some(session.clone()), about.locks + 1),
        }
        Ok(self.store(about, draft))
    }

    fn unlock(&self, about: About, draft: &mut TxnDraft<'_>) -> Result<Entry, OpAbort> {
        let Self { key, session, .. } = self;
        if about.session.as_ref() != Some(session) {
            return conflict(format!(
                "failed to unlock key {key:?}, lock isn't held, or is held by another session"
            ));
        }
        Ok(self.store(About { session: None, ..about }, draft))
    }
}

/// What a write keeps of the entry that it replaces.
fn about(found: Option<&Entry>) -> About {
    found.map(|entry| About { created: entry.created(), ..entry.about.clone() }).unwrap_or_default()
}

fn conflict<T>(why: String) -> Result<T, OpAbort> {
    Err(OpAbort::Failed(OpError::Conflict(why)))
}
