//! A replica's side of a backup: it serves copies of its keys and, as leader, pauses its group's writes.
//!
//! Caches the last chunk of each copy, for a caller that lost the reply.

use super::write_pause::pause_duration;
use super::{INITIAL_EPOCH, LocalReplicas, Replica};
use crate::service::{BACKUP_PIECE_BYTES_MAX, BackupOperation, ReplicaBackupReply, ReplicaBackupRequest};
use bytes::Bytes;
use kvserver_machine::{CopyStep, KvMachine};
use proto::{Command, Epoch, ShardCopyId, ShardId, ShardSet};
use raftstore::{CallRejection, Group, PinnedChunk, RaftRole};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// The request lane's service number for forwarded backup requests.
pub(crate) const BACKUP_SERVICE: u8 = 22;

/// A copy ends after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for confirming leadership, or the read index of an exact chunk.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// The backup copies that a replica serves.
#[derive(Default)]
pub(super) struct BackupCopyRegistry(Mutex<BTreeMap<ShardCopyId, BackupCopyCursor>>);

/// A chunk, and about how many bytes remain after it.
type BackupChunk = Arc<(PinnedChunk, u64)>;

struct BackupCopyCursor {
    /// The number of the next chunk.
    next: u64,
    /// The previous chunk.
    last: Option<BackupChunk>,
    last_request_at: Instant,
}

impl BackupCopyRegistry {
    fn lock_cursors(&self) -> MutexGuard<'_, BTreeMap<ShardCopyId, BackupCopyCursor>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin_copy(&self, machine: &KvMachine, copy: ShardCopyId) -> ReplicaBackupReply {
        if let Err(refused) = machine.backup_begin(copy) {
            return ReplicaBackupReply::Refused(refused.to_string());
        }
        let begun = BackupCopyCursor { next: 0, last: None, last_request_at: Instant::now() };
        self.lock_cursors().entry(copy).or_insert(begun);
        ReplicaBackupReply::Begun { bytes: machine.usage().bytes }
    }

    /// Chunk `number`; `None` if the copy has ended.
    fn take_chunk(
        &self,
        (group, machine): (&Group<KvMachine>, &KvMachine),
        token: ShardCopyId,
        number: u64,
        bytes_max: u32,
    ) -> Option<BackupChunk> {
        let mut copies = self.lock_cursors();
        let copy = copies.get_mut(&token)?;
        copy.last_request_at = Instant::now();
        if number == copy.next {
            let bytes_max = bytes_max.clamp(1, BACKUP_PIECE_BYTES_MAX) as usize;
            let (CopyStep { chunk, remaining }, _) = machine.partial_copy_next(token, bytes_max).ok()?;
            copy.last = Some(Arc::new((group.pin_chunk(chunk), remaining)));
            copy.next += 1;
        }
        copy.last.clone().filter(|_| number.checked_add(1) == Some(copy.next))
    }

    fn take_idle_copies(&self) -> Vec<ShardCopyId> {
        let mut copies = self.lock_cursors();
        copies
            .extract_if(.., |_, copy| copy.last_request_at.elapsed() >= IDLE_TIMEOUT)
            .map(|(token, _)| token)
            .collect()
    }
}

fn encode_backup_reply(word: &ReplicaBackupReply) -> Bytes {
    Bytes::from(proto::encode(word))
}

impl Replica {
    async fn handle_backup_request(
        &self,
        ask: BackupOperation,
        lost: &ShardSet,
        link_allowance: Duration,
    ) -> Bytes {
        let confirm_timeout = CONFIRM_TIMEOUT + link_allowance;
        match ask {
            BackupOperation::Begin(copy) => {
                let begun = self.group.try_read_stale(|machine| self.copies.begin_copy(machine, copy));
                let loading = || format!("replica of {} is loading a snapshot", self.group.id());
                encode_backup_reply(&begun.unwrap_or_else(|| ReplicaBackupReply::Refused(loading())))
            }
            BackupOperation::Next { copy, number, bytes_max, is_exact } => {
                let next = |machine: &KvMachine| {
                    self.copies.take_chunk((&self.group, machine), copy, number, bytes_max)
                };
                let chunk = if is_exact {
                    match timeout(confirm_timeout, self.group.read_following(confirm_timeout, next)).await {
                        Ok(confirmed) => confirmed.map_err(|error| error.to_string()),
                        Err(_) => Err("the leader has not confirmed a read in time".into()),
                    }
                } else {
                    // A copy ends with its machine.
                    Ok(self.group.try_read_stale(next).flatten())
                };
                encode_backup_reply(&match chunk {
                    Ok(Some(chunk)) => self.read_backup_chunk(copy, &chunk).await,
                    Ok(None) => ReplicaBackupReply::Ended,
                    Err(why) => ReplicaBackupReply::Refused(why),
                })
            }
            BackupOperation::End(copy) => {
                self.end_backup(copy);
                encode_backup_reply(&ReplicaBackupReply::Done)
            }
            BackupOperation::Hold { time_ms: 0, .. } => {
                let drained = self.drain_transactions(lost, link_allowance).await;
                encode_backup_reply(
                    &drained.map_or_else(ReplicaBackupReply::Refused, |()| ReplicaBackupReply::Done),
                )
            }
            BackupOperation::Hold { hold, time_ms } => encode_backup_reply(&match self
                .pause_writes(hold, lost, pause_duration(time_ms, link_allowance))
                .await
            {
                Ok(()) => ReplicaBackupReply::Held,
                Err(why) => {
                    drop(self.gate.claim_pause_guard(hold));
                    ReplicaBackupReply::Refused(why)
                }
            }),
            BackupOperation::Release(hold) => {
                encode_backup_reply(&self.resume_writes(hold, lost, confirm_timeout).await)
            }
        }
    }

    /// An unreadable value ends the copy, which its caller abandons without a word.
    async fn read_backup_chunk(
        &self,
        copy: ShardCopyId,
        (chunk, remaining): &(PinnedChunk, u64),
    ) -> ReplicaBackupReply {
        match self.group.read_chunk(chunk).await {
            Ok(bytes) => ReplicaBackupReply::Piece { bytes, remaining: *remaining },
            Err(error) => {
                self.end_backup(copy);
                ReplicaBackupReply::Refused(error.to_string())
            }
        }
    }

    /// Rejects prepares, and waits until no transaction locks a key.
    async fn drain_transactions(&self, lost: &ShardSet, link_allowance: Duration) -> Result<(), String> {
        self.leading_term()?;
        let until = self.gate.begin_drain(link_allowance)?;
        let late = |_| "transactions did not finish in time".to_owned();
        timeout_at(until, self.wait_until_unlocked(lost)).await.map_err(late)?.map(drop)
    }

    /// Pauses writes, and waits until none is in flight and no transaction locks a key.
    async fn pause_writes(&self, hold: u64, lost: &ShardSet, time: Duration) -> Result<(), String> {
        let until = Instant::now() + time;
        self.gate.pause_writes(hold, self.leading_term()?, time).await?;
        let late = |_| "writes did not pause in time".to_owned();
        let shards = timeout_at(until, self.wait_until_unlocked(lost)).await.map_err(late)??;
        self.gate.mark_quiescent(hold, shards)
    }

    fn leading_term(&self) -> Result<u64, String> {
        let status = self.group.status();
        match status.role {
            RaftRole::Leader => Ok(status.term),
            _ => Err(format!("this node does not lead {}", self.group.id())),
        }
    }

    /// Returns the served shards once all proposed writes are applied and no transaction locks a key.
    async fn wait_until_unlocked(&self, lost: &ShardSet) -> Result<Vec<(ShardId, Epoch)>, String> {
        // Writes whose callers have gone may still be in flight to the log. A later command is applied after them.
        let nothing = Command::Own { shards: ShardSet::default(), epoch: INITIAL_EPOCH };
        let proposed = self.group.propose(Bytes::from(proto::encode(&nothing))).await;
        proposed.map_err(|error| error.to_string())?;
        let mut applied = self.group.applied();
        loop {
            applied.borrow_and_update();
            if let Some(shards) =
                self.group.try_read_stale(|machine| machine.served_shards_if_unlocked(lost)).flatten()
            {
                return Ok(shards);
            }
            applied.changed().await.map_err(|_| "the replica has stopped".to_owned())?;
        }
    }

    /// Resumes writes and reports whether the group stayed quiescent: no other node led since the pause began, and no shard
    /// arrived.
    async fn resume_writes(
        &self,
        hold: u64,
        lost: &ShardSet,
        confirm_timeout: Duration,
    ) -> ReplicaBackupReply {
        let term = self.group.status().term;
        let shards = self.group.try_read_stale(|machine| machine.served_shards_if_unlocked(lost)).flatten();
        let seems_still = self
            .gate
            .claim_pause_guard(hold)
            .is_some_and(|held| held.stayed_quiescent(term, shards.as_deref()));
        // Writes need not wait for this round trip: they change neither the term nor the shards.
        let is_confirmed = async {
            let served = timeout(confirm_timeout, self.group.read(KvMachine::served_shard_epochs)).await;
            served.ok().and_then(Result::ok) == shards && self.group.status().term == term
        };
        ReplicaBackupReply::Released { was_still: seems_still && is_confirmed.await }
    }

    fn end_backup(&self, copy: ShardCopyId) {
        self.copies.lock_cursors().remove(&copy);
        self.group.read_stale(|machine| machine.shard_copy_end(copy));
    }
}

impl LocalReplicas {
    /// Answers a backup request for a replica on this node. Its waits grow by `link_allowance` on slow links.
    ///
    /// # Errors
    /// [`CallRejection::Unsupported`] if the request cannot be decoded.
    pub(crate) async fn handle_backup_request(
        &self,
        question: &[u8],
        link_allowance: Duration,
    ) -> Result<Bytes, CallRejection> {
        let (question, lost) = ReplicaBackupRequest::decode_with_shards(question)
            .map_err(|error| CallRejection::Unsupported(error.to_string()))?;
        Ok(match self.get(question.group) {
            Some(replica) => replica.handle_backup_request(question.ask, &lost, link_allowance).await,
            None => encode_backup_reply(&ReplicaBackupReply::Refused(format!(
                "{} has no replica here",
                question.group
            ))),
        })
    }

    /// Ends the idle backup copies.
    pub(crate) fn end_idle_backups(&self) {
        for replica in self.all() {
            replica.copies.take_idle_copies().into_iter().for_each(|copy| replica.end_backup(copy));
        }
    }
}
