//! A restore's progress, and the rules to reinstate if it is interrupted. Stored in the cluster, so that any machine can
//! resume.
//!
//! Fences concurrent commands, as after a machine slept mid-restore: only the latest to take over may change the checkpoint.

use super::shortage::retry_while_full;
use crate::error::Error;
use crate::random_id::random_u64;
use bincode::{Decode, Encode};
use bytes::Bytes;
use client::{Client, Code, Range, Transaction, TransactionCommitResult, Value, WritePrecondition};
use futures_util::future::try_join_all;
use key_files::backup_entry::EntrySortKey;
use kvserver::service::SpaceJson;
use serde::{Deserialize, Serialize};
pub(super) use service_host::RESTORE_SPACE as SPACE;
use service_host::{RestoreGap, RestorePlan, RestoreStage, RestoreTarget};
use std::collections::BTreeSet;
use std::time::Duration;

/// The most keys deleted in one transaction.
const DELETED_KEYS_MAX: u32 = 500;

const KEY: &str = "note";

/// The key of the id of the [`RestoreOwnershipClaim`] that may write.
const RUN: &str = "run";

/// The prefix of the [fences](RestoreOwnershipClaim::create_fence).
const FENCE_PREFIX: &str = "fence/";

/// The key of [`PreRestoreState`], as JSON.
const BEFORE: &str = "before";

/// The key of [`PreRestoreState::command`] as plain text, to which `flotilla doctor` refers.
const COMMAND: &str = "command";

/// Present unless the restore is a bulk load. Pub/sub reads it, and then goes on creating topics.
const COMPARED: &str = "compared";

/// Earlier releases count chunks under this key, and in another order.
const EARLIER_CHUNK_COUNT: &str = "chunks";

/// The limits of one transaction of keys, which one key may exceed. Each key takes up to four of its 1,024 conditions and actions.
const BATCH_KEYS_MAX: usize = 250;
const BATCH_BYTES_MAX: usize = 512 << 10;

/// A count of what is restored so far, apart from ordinary keys.
#[derive(Clone, Copy, Debug)]
pub(super) enum RestoreCounter {
    BlobRecords,
    Chunks,
    Stage(RestoreStage),
    /// No count, but the id of the loads of trees.
    TreeLoadId,
    /// No count, but a hash of the chain in whose order the chunks are counted.
    ChunkOrder,
    /// No count, but how far the last run has moved expiries, in two's complement.
    ExpiryShiftMs,
}

impl RestoreCounter {
    fn key(self) -> String {
        match self {
            Self::BlobRecords => "count/blob-records".to_owned(),
            Self::TreeLoadId => "tree-load".to_owned(),
            Self::ChunkOrder => "chunk-order".to_owned(),
            Self::ExpiryShiftMs => "expiry-shift".to_owned(),
            Self::Chunks => "count/chunks".to_owned(),
            Self::Stage(stage) => format!("count/{stage:?}"),
        }
    }
}

/// Writes a sequence of keys, which must be the same in every run, exactly once: each batch is one transaction with its count.
pub(super) struct CountedWriter<'a> {
    run: &'a RestoreOwnershipClaim,
    counter: RestoreCounter,
    /// The stored count.
    saved: Option<u64>,
    /// The keys that this run has passed, written or not.
    seen: u64,
    batch: Vec<FencedPut<'a>>,
    batch_bytes: usize,
}

/// A restore's progress.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct RestoreCheckpoint {
    /// The backup's id, then a space and the options that select its spaces, if any.
    backup: String,
    /// Everything up to here is restored.
    place: Option<EntrySortKey>,
}

/// The cluster's state before the restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PreRestoreState {
    /// Whether the cluster was new. False if unknown, so that its tokens are left alone.
    pub(super) is_new: bool,
    /// Spaces whose rules are lifted for the restore, with the rules to reinstate if it is interrupted.
    pub(super) spaces: Vec<SpaceJson>,
    /// The automations whose restored rules could delete data that the cluster had.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) review: BTreeSet<String>,
    /// The automations that a restore of parts pauses. A resumed run finds fewer changes, and so could not tell.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) paused: BTreeSet<String>,
    /// `--at` as it was typed. The same words mean the same backup until the restore ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) at: Option<String>,
    /// The command that resumes the restore; empty if an earlier release began it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) command: String,
}

/// One command's claim to run the restore.
#[derive(Clone, Debug)]
pub(super) struct RestoreOwnershipClaim {
    /// A client for the checkpoint's space.
    client: Client,
    /// `None` if no command has taken over yet, or only one of an earlier build.
    number: Option<Bytes>,
}

/// A key for a [`CountedWriter`].
pub(super) struct FencedPut<'a> {
    pub(super) space: &'a str,
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) ttl: Option<Duration>,
    /// Whether a key that exists already stays as it is.
    pub(super) keeps_existing: bool,
    pub(super) guard: Option<PutGuard<'a>>,
}

/// The [guard](RestorePlan::guard_key) of a key, and the plan that judges it.
pub(super) struct PutGuard<'a> {
    pub(super) key: Vec<u8>,
    pub(super) plan: &'a dyn RestorePlan,
}

/// The state of an unfinished restore; `None` if there is none.
pub(super) async fn read_checkpoint(
    client: &Client,
    spaces: &[SpaceJson],
) -> Result<Option<(RestoreCheckpoint, PreRestoreState, RestoreOwnershipClaim)>, Error> {
    if spaces.iter().all(|space| space.name != SPACE) {
        return Ok(None);
    }
    let client = client.space(SPACE);
    // Read first, so that taking over fails if another run intervenes.
    let number = client.get(RUN).await?.map(|number| number.bytes);
    let Some(note) = client.get(KEY).await? else { return Ok(None) };
    let note = proto::decode(&note.bytes).map_err(|error| unreadable_checkpoint_error(&error))?;
    if client.get(EARLIER_CHUNK_COUNT).await?.is_some() {
        return Err(Error::Failed(format!(
            "an earlier release began to restore files here: resume with that release, or abandon the restore with `flotilla \
             space delete {SPACE}`"
        )));
    }
    let before = match client.get(BEFORE).await? {
        Some(before) => {
            serde_json::from_slice(&before.bytes).map_err(|error| unreadable_checkpoint_error(&error))?
        }
        // An earlier build began it.
        None => PreRestoreState::default(),
    };
    Ok(Some((note, before, RestoreOwnershipClaim { client, number })))
}

/// Records the start of a restore of `backup`; returns false if one has begun already.
pub(super) async fn try_create_checkpoint(
    client: &Client,
    backup: &str,
    before: &PreRestoreState,
) -> Result<bool, Error> {
    let note = RestoreCheckpoint { backup: backup.to_owned(), place: None };
    let begun = client.space(SPACE).transaction().when(KEY, WritePrecondition::Absent);
    let begun = begun.put(COMMAND, before.command.as_bytes());
    let begun = begun.put(BEFORE, before.to_json()).put(KEY, proto::encode(&note)).commit().await?;
    Ok(begun.held)
}

impl RestoreOwnershipClaim {
    /// A transaction that commits only if no other run has taken over.
    fn fenced_transaction(&self) -> Transaction {
        self.fence(self.client.transaction())
    }

    fn fence(&self, transaction: Transaction) -> Transaction {
        match &self.number {
            Some(number) => transaction.space(SPACE).when_value(RUN, number),
            None => transaction.space(SPACE).when(RUN, WritePrecondition::Absent),
        }
    }

    /// What the services' plans need to write to the cluster of `client` in this run's name.
    pub(super) fn target(&self, client: &Client, gap: RestoreGap) -> RestoreTarget {
        let run = self.clone();
        RestoreTarget::new(client.clone(), gap, move |transaction| run.fence(transaction))
    }

    /// Deletes the keys with `prefix` in the space of `keys`.
    ///
    /// # Errors
    /// If the cluster fails, or another run has taken over.
    pub(super) async fn delete_prefix(&self, keys: &Client, prefix: Vec<u8>) -> Result<(), Error> {
        let mut pages = keys.scan(Range { page_records: DELETED_KEYS_MAX, ..Range::prefix(prefix) });
        while let Some(page) = pages.next_page().await? {
            let removal =
                page.records.iter().fold(keys.transaction(), |removal, record| removal.delete(&record.key));
            check_not_superseded(self.fence(removal).commit().await)?;
        }
        Ok(())
    }

    /// Takes over the restore; the previous run fails at its next write.
    ///
    /// # Errors
    /// If another run took over first.
    pub(super) async fn take_over_restore(&mut self) -> Result<(), Error> {
        let number = Bytes::from(format!("{:016x}", random_u64()));
        check_not_superseded(self.fenced_transaction().put(RUN, &number).commit().await)?;
        match self.number.replace(number) {
            Some(_) => self.delete_prefix(&self.client, FENCE_PREFIX.into()).await,
            None => Ok(()),
        }
    }

    /// Creates a key in the shard of `tag` that exists until another run has taken over. A transaction in that shard's group can
    /// require it without a two-phase commit.
    pub(super) async fn create_fence(&self, tag: &[u8]) -> Result<Vec<u8>, Error> {
        let number = self.number.as_deref().unwrap_or_default();
        let fence = format!("{FENCE_PREFIX}{{{}}}{}", tag.escape_ascii(), number.escape_ascii());
        self.fenced_put(&fence, b"").await?;
        Ok(fence.into_bytes())
    }

    async fn fenced_put(&self, key: &str, value: &[u8]) -> Result<(), Error> {
        let write = || self.fenced_transaction().put(key, value).commit();
        check_not_superseded(match write().await {
            // A node may have died. The write is idempotent.
            Err(client::Error::Indeterminate { .. }) => write().await,
            written => written,
        })
    }

    /// Tells the services that this restore leaves no topic half written.
    pub(super) async fn mark_as_compared(&self) -> Result<(), Error> {
        self.fenced_put(COMPARED, b"").await
    }

    /// `None` if the count was never saved.
    pub(super) async fn read_count(&self, counter: RestoreCounter) -> Result<Option<u64>, Error> {
        let count = self.client.get(counter.key()).await?.map(|count| proto::decode(&count.bytes));
        count.transpose().map_err(|error| unreadable_checkpoint_error(&error))
    }

    /// # Errors
    /// As [`RestoreCheckpoint::save_checkpoint`].
    pub(super) async fn save_count(&self, counter: RestoreCounter, count: u64) -> Result<(), Error> {
        self.fenced_put(&counter.key(), &proto::encode(&count)).await
    }

    /// Fails if another run has taken over.
    pub(super) async fn check_ownership(&self) -> Result<(), Error> {
        check_not_superseded(self.fenced_transaction().get(RUN).commit().await)
    }

    /// Replaces `error` if its cause is that another run has taken over.
    pub(super) async fn explain_failure(&self, error: Error) -> Error {
        match self.check_ownership().await {
            Err(superseded @ Error::Failed(_)) => superseded,
            Ok(()) | Err(_) => error,
        }
    }

    /// Whether no other run has taken over.
    ///
    /// # Errors
    /// Also if the checkpoint's space is gone.
    pub(super) async fn still_owns_restore(&self) -> Result<bool, Error> {
        Ok(self.client.get(RUN).await?.map(|number| number.bytes) == self.number)
    }
}

impl<'a> CountedWriter<'a> {
    pub(super) async fn resume(
        run: &'a RestoreOwnershipClaim,
        counter: RestoreCounter,
    ) -> Result<Self, Error> {
        let saved = run.read_count(counter).await?;
        Ok(Self { run, counter, saved, seen: 0, batch: Vec::new(), batch_bytes: 0 })
    }

    /// Adds the next key, unless an earlier run has written it.
    ///
    /// # Errors
    /// As [`RestoreCheckpoint::save_checkpoint`].
    pub(super) async fn put(&mut self, put: FencedPut<'a>) -> Result<(), Error> {
        // A transaction names the key up to three times.
        let size =
            3 * put.key.len() + put.value.len() + put.guard.as_ref().map_or(0, |guard| guard.key.len());
        if self.batch.len() == BATCH_KEYS_MAX || self.batch_bytes + size > BATCH_BYTES_MAX {
            self.flush().await?;
        }
        self.seen += 1;
        if Some(self.seen) > self.saved {
            self.batch.push(put);
            self.batch_bytes += size;
        }
        Ok(())
    }

    /// Writes the keys that have been added.
    ///
    /// # Errors
    /// As [`RestoreCheckpoint::save_checkpoint`].
    pub(super) async fn flush(&mut self) -> Result<(), Error> {
        if self.batch.is_empty() {
            return Ok(());
        }
        while !self.try_write().await? {}
        (self.saved, self.batch_bytes) = (Some(self.seen), 0);
        self.batch.clear();
        Ok(())
    }

    /// Drops the keys that their guards outdate, and returns the conditions that the other guards are unchanged, in order.
    async fn check_guards(&mut self) -> Result<Vec<WritePrecondition>, Error> {
        let reads = self.batch.iter().filter_map(|put| Some((put.space, put.guard.as_ref()?.key.clone())));
        let client = &self.run.client;
        let reads = reads.map(|(space, key)| async move { client.space(space).get(key).await });
        let (mut values, mut conditions) = (try_join_all(reads).await?.into_iter(), Vec::new());
        self.batch.retain(|put| {
            let Some(guard) = &put.guard else { return true };
            let value = values.next().flatten();
            let is_outdated =
                value.as_ref().is_some_and(|value| guard.plan.is_outdated(&put.value, &value.bytes));
            conditions.extend((!is_outdated).then(|| Value::unchanged(value.as_ref())));
            !is_outdated
        });
        Ok(conditions)
    }

    /// Returns false after dropping keys that exist and must stay, or if a guard has changed.
    async fn try_write(&mut self) -> Result<bool, Error> {
        let guards = self.check_guards().await?;
        let written = match self.transaction(&guards).commit().await {
            // A node may have died. The count keeps the write from happening twice.
            Err(client::Error::Indeterminate { .. }) => self.transaction(&guards).commit().await,
            written => written,
        };
        if let Ok(TransactionCommitResult { held: false, results }) = &written
            && let [run, count, existing @ ..] = &results[..]
            && run.as_ref().map(|run| &run.bytes) == self.run.number.as_ref()
        {
            let count = count.as_ref().map(|count| count.bytes.to_vec());
            if count == Some(proto::encode(&self.seen)) {
                return Ok(true);
            }
            if existing.iter().any(Option::is_some) {
                let mut existing = existing.iter();
                self.batch.retain(|put| !put.keeps_existing || existing.next().is_none_or(Option::is_none));
                return Ok(false);
            }
            if !guards.is_empty() && count == self.saved.as_ref().map(proto::encode) {
                return Ok(false);
            }
        }
        check_not_superseded(written).map(|()| true)
    }

    /// If it does not hold, it reads the run, the count, and those keys that must be absent, in order.
    fn transaction(&self, guards: &[WritePrecondition]) -> Transaction {
        let (counter, fenced) = (self.counter.key(), self.run.fenced_transaction());
        let unchanged = match self.saved {
            Some(saved) => fenced.when_value(&counter, proto::encode(&saved)),
            None => fenced.when(&counter, WritePrecondition::Absent),
        };
        let writes =
            self.batch.iter().fold(unchanged.put(&counter, proto::encode(&self.seen)), |all, put| {
                let all = all.space(put.space);
                let all =
                    if put.keeps_existing { all.when(&put.key, WritePrecondition::Absent) } else { all };
                match put.ttl {
                    Some(ttl) => all.put_for(&put.key, &put.value, ttl),
                    None => all.put(&put.key, &put.value),
                }
            });
        let guarded = self.batch.iter().filter_map(|put| Some((put.space, &put.guard.as_ref()?.key)));
        let writes =
            guarded.zip(guards).fold(writes, |all, ((space, key), guard)| all.space(space).when(key, *guard));
        let reads = writes.otherwise().space(SPACE).get(RUN).get(&counter);
        let conditional = self.batch.iter().filter(|put| put.keeps_existing);
        conditional.fold(reads, |all, put| all.space(put.space).get(&put.key))
    }
}

/// Converts the result of a fenced transaction.
fn check_not_superseded(change: Result<TransactionCommitResult, client::Error>) -> Result<(), Error> {
    match change {
        Ok(TransactionCommitResult { held: true, .. }) => Ok(()),
        Ok(_) | Err(client::Error::Rejected { code: Code::UnknownSpace, .. }) => Err(superseded_error()),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn superseded_error() -> Error {
    Error::Failed(
        "another `flotilla restore` has gone on with this restore, or brought it to its end".to_owned(),
    )
}

impl RestoreCheckpoint {
    /// Rejects resuming with another backup or other spaces.
    pub(super) fn check_same_backup(&self, backup: &str, before: &PreRestoreState) -> Result<(), Error> {
        if self.backup == backup {
            return Ok(());
        }
        let (id, options) = self.backup.split_once(' ').unwrap_or((&self.backup, ""));
        let which = if backup.split(' ').next() == Some(id) { "this backup" } else { "another backup" };
        let options =
            if options.is_empty() { "for all spaces".to_owned() } else { format!("with {options}") };
        let resume = match before.command.as_str() {
            "" => String::new(),
            command => format!(". This resumes it: {}", command.replace(char::is_control, "?")),
        };
        Err(Error::Failed(format!(
            "the restore of {which} was begun here, {options}: resume that one, or abandon it half done with `flotilla space \
             delete {SPACE}`{resume}"
        )))
    }

    pub(super) fn backup_id(&self) -> &str {
        self.backup.split_once(' ').map_or(self.backup.as_str(), |(id, _)| id)
    }

    pub(super) fn resume_position(&self) -> Option<&EntrySortKey> {
        self.place.as_ref()
    }

    /// Records progress up to `place`; `None` keeps the previous position.
    ///
    /// # Errors
    /// Also if another run has taken over.
    pub(super) async fn save_checkpoint(
        &mut self,
        run: &RestoreOwnershipClaim,
        place: Option<EntrySortKey>,
        timeout: Duration,
    ) -> Result<(), Error> {
        self.place = place.or(self.place.take());
        let encoded = proto::encode(self);
        retry_while_full(timeout, || run.fenced_put(KEY, &encoded)).await
    }
}

impl PreRestoreState {
    /// # Errors
    /// As [`RestoreCheckpoint::save_checkpoint`].
    pub(super) async fn save_prior_state(&self, run: &RestoreOwnershipClaim) -> Result<(), Error> {
        run.fenced_put(BEFORE, self.to_json().as_bytes()).await
    }

    fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

fn unreadable_checkpoint_error(why: &dyn std::fmt::Display) -> Error {
    Error::Failed(format!(
        "another build began a restore here, and its note in {SPACE} cannot be read: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvserver::service::AccessJson;

    /// The checkpoint's format is stable across builds.
    #[test]
    fn golden_notes() {
        let note = RestoreCheckpoint {
            backup: "ab".into(),
            place: Some(EntrySortKey { key: b"k".into(), ..EntrySortKey::default() }),
        };
        let golden = [1, 2, b'a', b'b', 1, 0, 0, 0, 1, b'k'];
        assert_eq!(proto::encode(&note), golden);
        assert_eq!(proto::decode::<RestoreCheckpoint>(&golden), Ok(note));
        let space = SpaceJson { name: "s".into(), id: 3, access: AccessJson::Closed, ..SpaceJson::default() };
        let before = PreRestoreState { is_new: true, spaces: vec![space], ..PreRestoreState::default() };
        let golden = r#"{"is_new":true,"spaces":[{"name":"s","id":3,"keys":0,"bytes":0,"access":"closed","keys_max":null,"bytes_max":null,"value_bytes_max":null}]}"#;
        assert_eq!(serde_json::to_string(&before).expect("JSON"), golden);
        assert_eq!(serde_json::from_str::<PreRestoreState>(golden).expect("a note"), before);
    }
}
