//! A replica's side of a backup: it serves copies of its keys and, as leader, pauses its group's writes.
//!
//! Caches the last chunk of each copy, for a caller that lost the reply.

use super::{BIRTH, LocalReplicas, Replica};
use crate::machine::KvMachine;
use crate::service::{BACKUP_PIECE_BYTES_MAX, BackupAsk, BackupQuestion, BackupWord};
use bytes::Bytes;
use proto::{Command, ShardCopyId, ShardSet};
use raftstore::{CallRejection, RaftRole};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// The request lane's service number for forwarded backup requests.
pub(crate) const BACKUP_SERVICE: u8 = 22;

/// A copy ends after this long without a request.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The timeout for confirming leadership, or the read index of an exact chunk.
const CONFIRM_TIME: Duration = Duration::from_secs(1);

/// The backup copies that a replica serves.
#[derive(Default)]
pub(super) struct Copies(Mutex<BTreeMap<ShardCopyId, Copy>>);

struct Copy {
    /// The number of the next chunk.
    next: u64,
    /// The encoded reply with the previous chunk.
    last: Bytes,
    asked: Instant,
}

impl Copies {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ShardCopyId, Copy>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(&self, machine: &KvMachine, copy: ShardCopyId) -> BackupWord {
        if let Err(refused) = machine.backup_begin(copy) {
            return BackupWord::Refused(refused.to_string());
        }
        let begun = Copy { next: 0, last: Bytes::new(), asked: Instant::now() };
        self.lock().entry(copy).or_insert(begun);
        BackupWord::Begun { bytes: machine.usage().bytes }
    }

    /// The reply with chunk `number`.
    fn hand_out(&self, machine: &KvMachine, token: ShardCopyId, number: u64, bytes_max: u32) -> Bytes {
        let ended = || encoded(&BackupWord::Ended);
        let mut copies = self.lock();
        let Some(copy) = copies.get_mut(&token) else { return ended() };
        copy.asked = Instant::now();
        if number == copy.next {
            let bytes_max = bytes_max.clamp(1, BACKUP_PIECE_BYTES_MAX) as usize;
            let Ok(step) = machine.backup_next(token, bytes_max) else { return ended() };
            copy.last = encoded(&BackupWord::Piece { bytes: step.bytes, remaining: step.remaining });
            copy.next += 1;
        }
        if number.checked_add(1) == Some(copy.next) { copy.last.clone() } else { ended() }
    }

    fn take_idle(&self) -> Vec<ShardCopyId> {
        let mut copies = self.lock();
        copies.extract_if(.., |_, copy| copy.asked.elapsed() >= IDLE_MAX).map(|(token, _)| token).collect()
    }
}

fn encoded(word: &BackupWord) -> Bytes {
    Bytes::from(proto::encode(word))
}

impl Replica {
    async fn answer_backup(&self, ask: BackupAsk) -> Bytes {
        match ask {
            BackupAsk::Begin(copy) => {
                encoded(&self.group.read_stale(|machine| self.copies.begin(machine, copy)))
            }
            BackupAsk::Next { copy, number, bytes_max, is_exact } => {
                let next = |machine: &KvMachine| self.copies.hand_out(machine, copy, number, bytes_max);
                if !is_exact {
                    return self.group.read_stale(next);
                }
                match timeout(CONFIRM_TIME, self.group.read_following(CONFIRM_TIME, next)).await {
                    Ok(Ok(answer)) => answer,
                    Ok(Err(error)) => encoded(&BackupWord::Refused(error.to_string())),
                    Err(_) => {
                        encoded(&BackupWord::Refused("the leader has not confirmed a read in time".into()))
                    }
                }
            }
            BackupAsk::End(copy) => {
                self.end_backup(copy);
                encoded(&BackupWord::Done)
            }
            BackupAsk::Hold { hold, time_ms } => encoded(&match self.hold(hold, time_ms).await {
                Ok(()) => BackupWord::Held,
                Err(why) => {
                    drop(self.gate.take(hold));
                    BackupWord::Refused(why)
                }
            }),
            BackupAsk::Release(hold) => encoded(&self.release(hold).await),
        }
    }

    /// Pauses writes, and waits until none is in flight and no transaction locks a key.
    async fn hold(&self, hold: u64, time_ms: u32) -> Result<(), String> {
        let status = self.group.status();
        if status.role != RaftRole::Leader {
            return Err(format!("this node does not lead {}", self.group.id()));
        }
        let until = Instant::now() + Duration::from_millis(time_ms.into());
        self.gate.hold(hold, status.term, time_ms).await?;
        // Writes whose callers have gone may still be in flight to the log. A later command is applied after them.
        let nothing = Command::Own { shards: ShardSet::default(), epoch: BIRTH };
        let still = async {
            let proposed = self.group.propose(Bytes::from(proto::encode(&nothing))).await;
            proposed.map_err(|error| error.to_string())?;
            let mut applied = self.group.applied();
            loop {
                applied.borrow_and_update();
                if let Some(shards) = self.group.read_stale(KvMachine::still_shards) {
                    return self.gate.stands_still(hold, shards);
                }
                applied.changed().await.map_err(|_| "the replica has stopped".to_owned())?;
            }
        };
        let late = |_| "writes did not come to a standstill in time".to_owned();
        timeout_at(until, still).await.map_err(late)?
    }

    /// Resumes writes and reports whether the group stayed quiescent: no other node led since the pause began, and no shard
    /// arrived.
    async fn release(&self, hold: u64) -> BackupWord {
        let held = self.gate.take(hold);
        let was_still = match &held {
            Some(held) => {
                let shards = timeout(CONFIRM_TIME, self.group.read(KvMachine::still_shards)).await;
                let shards = shards.ok().and_then(Result::ok).flatten();
                held.was_still(self.group.status().term, shards.as_deref())
            }
            None => false,
        };
        drop(held);
        BackupWord::Released { was_still }
    }

    fn end_backup(&self, copy: ShardCopyId) {
        self.copies.lock().remove(&copy);
        self.group.read_stale(|machine| machine.shard_copy_end(copy));
    }
}

impl LocalReplicas {
    /// Answers a backup request for a replica on this node.
    ///
    /// # Errors
    /// [`CallRejection::Unsupported`] if the request cannot be decoded.
    pub(crate) async fn answer_backup(&self, question: &[u8]) -> Result<Bytes, CallRejection> {
        let question: BackupQuestion =
            proto::decode(question).map_err(|error| CallRejection::Unsupported(error.to_string()))?;
        Ok(match self.get(question.group) {
            Some(replica) => replica.answer_backup(question.ask).await,
            None => encoded(&BackupWord::Refused(format!("{} has no replica here", question.group))),
        })
    }

    /// Ends the idle backup copies.
    pub(crate) fn end_idle_backups(&self) {
        for replica in self.all() {
            replica.copies.take_idle().into_iter().for_each(|copy| replica.end_backup(copy));
        }
    }
}
