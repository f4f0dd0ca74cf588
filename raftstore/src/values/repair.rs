//! Reads a replica's values, and fetches those that its disk has lost from the group's other members.
//!
//! ```text
//! question   group u64 · the last index that the sender has purged u64 · the value's id
//! answer     the whole value; nothing if the member's copy is damaged too, or if it is empty and needs a snapshot
//! ```

use super::read::ValueLoss;
use super::read::{PinnedValue, ValueReadError, read_pinned};
use crate::codec::take_u64;
use crate::consensus::state_machine::SharedStateMachine;
use crate::disk::DiskError;
use crate::locks::lock_mutex;
use crate::services;
use crate::transport::{CallError, CallRejection, PeerTransport};
use crate::types::MetricsReceiver;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use openraft::async_runtime::WatchReceiver;
use proto::{GroupId, NodeId};
use raftstore_machine::{ColdValue, ValueCaching};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The timeout for a member's answer.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// How many values one caller fetches at once, and how many hedged reads a node has in flight to one peer.
pub(super) const FETCHES_MAX: usize = 8;

/// The members that did not answer, and that a caller does not ask again.
pub(super) type SilentMembers = Mutex<BTreeSet<NodeId>>;

/// Why the other members have supplied no value.
enum FetchError {
    /// None has sent it. Names a member that has not confirmed the loss, if there is one.
    Missing(Option<NodeId>, ValueLoss),
    /// These have sent different bytes, and no majority agrees.
    Disputed(NodeId, NodeId),
    /// The disk has failed to record that this replica takes this copy.
    Unrecorded(DiskError, Bytes),
}

/// What the other members have supplied for a batch of values.
#[derive(Default)]
pub(super) struct FetchedCopies {
    /// How many results were replaced.
    pub(super) replaced: u64,
    /// The copies that this replica must not keep, by position. Their results are errors.
    unrecorded: Vec<(usize, Bytes)>,
}

/// See the [module](self).
#[derive(Clone)]
pub(crate) struct ValueReader {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) shared: Arc<SharedStateMachine>,
    pub(crate) transport: Arc<PeerTransport>,
    pub(crate) metrics: MetricsReceiver,
}

impl ValueReader {
    /// Reads `values`, and returns those to memory that ask for it. Boxed, so that it is compiled only here.
    pub(crate) fn read_boxed<'a>(
        &'a self,
        values: &'a [PinnedValue],
    ) -> BoxFuture<'a, Vec<Result<Bytes, ValueReadError>>> {
        Box::pin(async move { self.complete_read(values, read_pinned(values).await).await })
    }

    /// Replaces the failures among the `results` of this node's disk, and caches the values.
    pub(super) async fn complete_read(
        &self,
        values: &[PinnedValue],
        mut results: Vec<Result<Bytes, ValueReadError>>,
    ) -> Vec<Result<Bytes, ValueReadError>> {
        let copies = self.replace_failures(values, &mut results, &SilentMembers::default()).await;
        let memory = &self.shared.values.store.memory;
        let returns = |(pinned, _): &(&PinnedValue, _)| match pinned.value.caching {
            ValueCaching::IfRoom => memory.has_spare_room(),
            ValueCaching::Always => memory.is_keeping_up(),
            _ => false,
        };
        for (pinned, result) in values.iter().zip(&results).filter(returns) {
            if let Ok(bytes) = result {
                self.shared.update_values(|machine, _| machine.cache_value(&pinned.value, bytes));
            }
        }
        // A full disk fails no read. These come after the caching, because a repair would store a cached value without asking.
        for (at, bytes) in copies.unrecorded {
            results[at] = Ok(bytes);
        }
        results
    }

    /// Replaces the errors among `results` by intact copies, where there are any. A damaged file without an id may be
    /// another replica's, so even its values whose checksums match are only the last resort.
    pub(super) async fn replace_failures(
        &self,
        values: &[PinnedValue],
        results: &mut [Result<Bytes, ValueReadError>],
        silent: &SilentMembers,
    ) -> FetchedCopies {
        let failed = (0..values.len()).filter(|at| results[*at].is_err() || values[*at].may_be_foreign());
        let fetches = failed.map(|at| async move { (at, self.fetch(&values[at].value, silent).await) });
        let mut fetched = stream::iter(Vec::from_iter(fetches)).buffered(FETCHES_MAX);
        let mut copies = FetchedCopies::default();
        while let Some((at, copy)) = fetched.next().await {
            let key = || {
                self.shared
                    .read_values(|machine| machine.describe_value(&values[at].value.id))
                    .unwrap_or_default()
            };
            match (copy, &mut results[at]) {
                (Ok(bytes), result) => (*result, copies.replaced) = (Ok(bytes), copies.replaced + 1),
                (Err(FetchError::Disputed(one, other)), result) => {
                    let why =
                        format!("{one} and {other} have different copies of key {}; write it again", key());
                    *result = Err(ValueReadError { why, loss: ValueLoss::Unproven });
                }
                (Err(FetchError::Unrecorded(error, bytes)), result) => {
                    copies.unrecorded.push((at, bytes));
                    *result = Err(ValueReadError { why: error.to_string(), loss: ValueLoss::Unproven });
                }
                (Err(FetchError::Missing(undecided, elsewhere)), Err(ValueReadError { why, loss })) => {
                    *why = format!("{why}, and no other replica sent key {}", key());
                    if let Some(node) = undecided {
                        *why = format!("{why}; {node} may still have it");
                    }
                    *loss = elsewhere.min(*loss);
                }
                (Err(FetchError::Missing(..)), Ok(_)) => {}
            }
        }
        copies
    }

    /// The bytes at the value's location, if the machine has them in memory.
    pub(super) fn copy_from_memory(&self, value: &ColdValue) -> Option<Bytes> {
        let copy = self.shared.read_values(|machine| match machine.find_extents(&value.id)? {
            (None, bytes) => bytes.get(value.range()).map(Bytes::copy_from_slice),
            (Some(_), _) => None,
        });
        copy.flatten()
    }

    /// The copy of a majority of the voters, or else of all members that send one. With the first copy alone, this replica and a
    /// diverged one could outvote the right one.
    async fn fetch(&self, value: &ColdValue, silent: &SilentMembers) -> Result<Bytes, FetchError> {
        if let Some(bytes) = self.copy_from_memory(value) {
            return Ok(bytes);
        }
        let (members, voters) = {
            let metrics = self.metrics.borrow_watched();
            let members = metrics.membership_config.membership().nodes().map(|(node, _)| NodeId(*node));
            (
                Vec::from_iter(members.filter(|node| *node != self.node)),
                Vec::from_iter(metrics.membership_config.membership().voter_ids().map(NodeId)),
            )
        };
        let question = self.encode_question(value);
        let range = value.range();
        let mut copies = Vec::<(NodeId, Bytes)>::new();
        let mut undecided = Vec::new();
        for node in members {
            match self.call_member(node, question.clone(), silent).await {
                Some(whole) if whole.len() >= range.end => {
                    let bytes = whole.slice(range.clone());
                    copies.push((node, bytes.clone()));
                    let votes = copies
                        .iter()
                        .filter(|(sender, copy)| voters.contains(sender) && *copy == bytes)
                        .count();
                    if 2 * votes > voters.len() {
                        let others = voters.len() - usize::from(voters.contains(&self.node));
                        return self.accept_copy(bytes, votes == others).await;
                    }
                }
                Some(_) => {}
                None => undecided.push(node),
            }
        }
        let Some((last, bytes)) = copies.pop() else {
            let undecided_voters = undecided.iter().filter(|node| voters.contains(node)).count();
            let loss = match undecided.is_empty() {
                true => ValueLoss::Certain,
                false if 2 * undecided_voters < voters.len() => ValueLoss::Probable,
                false => ValueLoss::Unproven,
            };
            return Err(FetchError::Missing(undecided.pop(), loss));
        };
        if let Some((other, _)) = copies.iter().find(|(_, copy)| *copy != bytes) {
            return Err(FetchError::Disputed(*other, last));
        }
        self.accept_copy(bytes, undecided.is_empty()).await
    }

    pub(super) fn encode_question(&self, value: &ColdValue) -> Bytes {
        let purged: u64 = self.metrics.borrow_watched().purged.map_or(0, |id| id.index());
        Bytes::from([&self.group.0.to_le_bytes(), &purged.to_le_bytes(), &value.id[..]].concat())
    }

    /// A copy `is_unanimous` if no other voter can have different bytes, so that there is nobody to outvote.
    async fn accept_copy(&self, bytes: Bytes, is_unanimous: bool) -> Result<Bytes, FetchError> {
        if !is_unanimous {
            let next_index = self.shared.applied_index() + 1;
            if let Err(error) = self.shared.values.provenance.record_copy(next_index).await {
                return Err(FetchError::Unrecorded(error, bytes));
            }
        }
        Ok(bytes)
    }

    async fn call_member(&self, node: NodeId, question: Bytes, silent: &SilentMembers) -> Option<Bytes> {
        if lock_mutex(silent).contains(&node) {
            return None;
        }
        let answer =
            self.transport.call_peer_service(node, "", services::VALUE, question, REPLY_TIMEOUT).await;
        if let Err(error) = &answer {
            tracing::debug!(group = %self.group, %node, %error, "a member did not send a value");
            if !matches!(error, CallError::Refused(CallRejection::Unavailable(_))) {
                lock_mutex(silent).insert(node);
            }
        }
        answer.ok()
    }

    /// Answers another member from this node alone; `question` begins after the group.
    ///
    /// # Errors
    /// If this replica cannot send the value now, but may have it later.
    pub(crate) async fn serve(&self, mut question: Bytes) -> Result<Bytes, CallRejection> {
        let purged = take_u64(&mut question, "question")
            .map_err(|error| CallRejection::Unsupported(error.to_string()))?;
        let found = self.shared.read_values(|machine| {
            let (cold, rest) = machine.find_extents(&question).ok_or_else(|| self.shared.is_loading())?;
            Ok((cold.map(|cold| self.shared.values.pin(cold)), rest.to_vec()))
        });
        // An entry that is not applied yet may hold the value, and an earlier revision the bytes that were appended to.
        let may_have_bytes = purged == 0 || self.metrics.borrow_watched().last_log_index.is_some();
        let (pinned, rest) = match found {
            Some(Ok(parts)) => parts,
            Some(Err(is_loading)) if is_loading || may_have_bytes => {
                return Err(CallRejection::Unavailable(
                    "the replica is at another revision of the key".into(),
                ));
            }
            Some(Err(_)) | None => return Ok(Bytes::new()),
        };
        match read_pinned(pinned.as_slice()).await.pop().transpose() {
            Ok(head) => Ok([&head.unwrap_or_default()[..], &rest].concat().into()),
            Err(error) if error.is_lost() => Ok(Bytes::new()),
            Err(error) => Err(CallRejection::Unavailable(error.to_string())),
        }
    }
}
