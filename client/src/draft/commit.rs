//! Runs a closure on one draft after another until a commit meets no conflict.

use super::Draft;
use super::state::{DraftState, Precondition, ScannedRange};
use crate::call::{Core, Terms};
use crate::sync::lock;
use crate::transaction::{ActionKind, Key, Transaction};
use crate::{Error, Value};
use futures_util::future::try_join_all;
use proto::{SequenceClaim, SequencePosition, TransactionExtension};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// What happens when the closure returns an error. Nothing is written either way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnError {
    /// The caller gets it at once.
    Return,
    /// The caller gets it if the closure's reads were a consistent snapshot. Otherwise the closure runs again.
    ValidateReads,
}

/// What one commit sends, copied out of the draft.
struct CommitRequest {
    transaction: Transaction,
    ranges: Vec<ScannedRange>,
    sequences: BTreeMap<Key, SequencePosition>,
    preconditions: Vec<Precondition>,
}

pub(crate) async fn run<T, E, F>(
    core: &Arc<Core>,
    terms: &Terms,
    on_error: OnError,
    mut work: impl FnMut(Draft) -> F,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
    E: From<Error>,
{
    let deadline = terms.until();
    let mut attempts = 0;
    loop {
        let draft = Draft::new(core, terms);
        let result = work(draft.clone()).await;
        if result.is_err() {
            let mut state = lock(&draft.state);
            if on_error == OnError::Return || state.has_failed_read {
                return result;
            }
            state.discard_effects();
        }
        if draft.commit(deadline).await? {
            return result;
        }
        attempts += 1;
        core.pause(attempts, deadline).await;
        if Instant::now() >= deadline {
            let last = "others have changed what it read, each time".to_owned();
            return Err(Error::Unavailable { attempts, last }.into());
        }
    }
}

impl Draft {
    /// Applies the writes if everything that the draft read is unchanged; false after a conflict.
    async fn commit(&self, deadline: Instant) -> Result<bool, Error> {
        let request = loop {
            let unread: Vec<Key> = {
                let state = lock(&self.state);
                if is_trivial(&state) {
                    return Ok(true);
                }
                // Appends need the stored value.
                let unread: Vec<_> =
                    state.writes.keys().filter(|key| state.value(key).is_none()).cloned().collect();
                if unread.is_empty() {
                    break self.request(&state);
                }
                unread
            };
            try_join_all(unread.iter().map(|key| self.load(key))).await?;
        };
        let held = request.send(deadline).await?;
        if !held {
            try_join_all(request.preconditions.iter().map(|precondition| self.check(precondition))).await?;
        }
        Ok(held)
    }

    fn request(&self, state: &DraftState) -> CommitRequest {
        let mut transaction = Transaction::new(self.core.clone(), self.terms.clone());
        let reads = state.reads.iter().map(|(key, found)| (key.clone(), Value::unchanged(found.as_ref())));
        for (key, expect) in reads.chain(state.preconditions.iter().map(Precondition::condition)) {
            transaction = transaction.when_key(key, expect);
        }
        for (key, write) in &state.writes {
            transaction = transaction.with(match state.value(key).expect("appended keys were read") {
                Some(value) => ActionKind::Put(key.clone(), value, write.stay()),
                None => ActionKind::Delete(key.clone()),
            });
        }
        CommitRequest {
            transaction: state.leases.iter().copied().fold(transaction, Transaction::while_alive),
            ranges: state.ranges.clone(),
            sequences: state.sequences.clone(),
            preconditions: state.preconditions.clone(),
        }
    }

    /// A refused commit does not say which condition failed, so the draft reads the caller's.
    async fn check(&self, precondition: &Precondition) -> Result<(), Error> {
        precondition.check(self.fetch(&precondition.condition().0).await?.as_ref())
    }
}

/// Whether there is nothing to commit: a single read is a snapshot by itself.
fn is_trivial(state: &DraftState) -> bool {
    let DraftState { reads, ranges, writes, preconditions, leases, .. } = state;
    reads.len() < 2 && ranges.is_empty() && writes.is_empty() && preconditions.is_empty() && leases.is_empty()
}

impl CommitRequest {
    /// Whether all conditions held.
    async fn send(&self, deadline: Instant) -> Result<bool, Error> {
        let claims = self.sequences.iter().map(|(prefix, position)| SequenceClaim {
            prefix: prefix.wire(),
            last: position.last,
            taken: position.next.saturating_sub(1),
        });
        let extension = TransactionExtension {
            ranges: self.ranges.iter().map(ScannedRange::wire).collect(),
            claims: claims.filter(|claim| claim.taken > claim.last).collect(),
            sequences: Vec::new(),
        };
        if extension == TransactionExtension::default() {
            return Ok(self.transaction.send(deadline).await?.held);
        }
        Ok(self.transaction.send_extended(&extension, deadline).await?.held)
    }
}
