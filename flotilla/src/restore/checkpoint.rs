//! A restore's progress, and the rules to reinstate if it is interrupted. Stored in the cluster, so that any machine can
//! resume.
//!
//! Fences concurrent commands, as after a machine slept mid-restore: only the latest to take over may change the checkpoint.

pub(super) use crate::backup::RESTORE_SPACE as SPACE;
use crate::backup::{EntrySortKey, random_u64};
use bincode::{Decode, Encode};
use bytes::Bytes;
use client::{Client, Code, Error, Transaction, TransactionCommitResult, WritePrecondition};
use kvserver::service::SpaceJson;
use serde::{Deserialize, Serialize};
use service_cli::Failure;
use std::time::Duration;

const KEY: &str = "note";

/// The key of the id of the [`RestoreOwnershipClaim`] that may write.
const RUN: &str = "run";

/// The key of [`PreRestoreState`], as JSON.
const BEFORE: &str = "before";

/// A count of what is restored so far, apart from ordinary keys.
#[derive(Clone, Copy, Debug)]
pub(super) enum RestoreCounter {
    /// It is absent until all blobs have their records.
    Chunks,
    TopicSteps,
    InboxEntries,
}

impl RestoreCounter {
    fn key(self) -> &'static str {
        match self {
            Self::Chunks => "chunks",
            Self::TopicSteps => "topic-steps",
            Self::InboxEntries => "inbox-entries",
        }
    }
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
}

/// One command's claim to run the restore.
#[derive(Clone, Debug)]
pub(super) struct RestoreOwnershipClaim {
    /// A client for the checkpoint's space.
    client: Client,
    /// `None` if no command has taken over yet, or only one of an earlier build.
    number: Option<Bytes>,
}

/// A key for [`RestoreOwnershipClaim::put_batch`].
#[derive(Debug)]
pub(super) struct FencedPut<'a> {
    pub(super) space: &'a str,
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) ttl: Option<Duration>,
    /// Whether a key that exists already stays as it is.
    pub(super) keeps_existing: bool,
}

/// The state of an unfinished restore; `None` if there is none.
pub(super) async fn read_checkpoint(
    client: &Client,
    spaces: &[SpaceJson],
) -> Result<Option<(RestoreCheckpoint, PreRestoreState, RestoreOwnershipClaim)>, Failure> {
    if spaces.iter().all(|space| space.name != SPACE) {
        return Ok(None);
    }
    let client = client.space(SPACE);
    // Read first, so that taking over fails if another run intervenes.
    let number = client.get(RUN).await?.map(|number| number.bytes);
    let Some(note) = client.get(KEY).await? else { return Ok(None) };
    let note = proto::decode(&note.bytes).map_err(|error| unreadable_checkpoint_error(&error))?;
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
) -> Result<bool, Failure> {
    let note = RestoreCheckpoint { backup: backup.to_owned(), place: None };
    let begun = client.space(SPACE).transaction().when(KEY, WritePrecondition::Absent);
    let begun = begun.put(BEFORE, before.to_json()).put(KEY, proto::encode(&note)).commit().await?;
    Ok(begun.held)
}

impl RestoreOwnershipClaim {
    /// A transaction that commits only if no other run has taken over.
    fn fenced_transaction(&self) -> Transaction {
        let change = self.client.transaction();
        match &self.number {
            Some(number) => change.when_value(RUN, number),
            None => change.when(RUN, WritePrecondition::Absent),
        }
    }

    /// Takes over the restore; the previous run fails at its next checkpoint.
    ///
    /// # Errors
    /// If another run took over first.
    pub(super) async fn take_over_restore(&mut self) -> Result<(), Failure> {
        let number = Bytes::from(format!("{:016x}", random_u64()));
        check_not_superseded(self.fenced_transaction().put(RUN, &number).commit().await)?;
        self.number = Some(number);
        Ok(())
    }

    async fn fenced_put(&self, key: &str, value: &[u8]) -> Result<(), Failure> {
        let write = || self.fenced_transaction().put(key, value).commit();
        check_not_superseded(match write().await {
            // A node may have died. The write is idempotent.
            Err(Error::Indeterminate { .. }) => write().await,
            written => written,
        })
    }

    /// `None` if the count was never saved.
    pub(super) async fn read_count(&self, counter: RestoreCounter) -> Result<Option<u64>, Failure> {
        let count = self.client.get(counter.key()).await?.map(|count| proto::decode(&count.bytes));
        count.transpose().map_err(|error| unreadable_checkpoint_error(&error))
    }

    /// # Errors
    /// As [`RestoreCheckpoint::save_checkpoint`].
    pub(super) async fn save_count(&self, counter: RestoreCounter, count: u64) -> Result<(), Failure> {
        self.fenced_put(counter.key(), &proto::encode(&count)).await
    }

    /// Writes `keys` to `space` and saves a count, atomically. It is not retried: the next run learns the outcome from the count.
    ///
    /// # Errors
    /// As [`RestoreCheckpoint::save_checkpoint`].
    pub(super) async fn put_counted(
        &self,
        space: &str,
        keys: &[(impl AsRef<[u8]>, Vec<u8>)],
        (counter, count): (RestoreCounter, u64),
    ) -> Result<(), Failure> {
        let counted = self.fenced_transaction().put(counter.key(), proto::encode(&count)).space(space);
        check_not_superseded(
            keys.iter().fold(counted, |all, (key, value)| all.put(key, value)).commit().await,
        )
    }

    /// Writes `puts`, unless another run has taken over. Each takes up to one condition and two actions of a transaction.
    ///
    /// # Errors
    /// As [`RestoreCheckpoint::save_checkpoint`].
    pub(super) async fn put_batch(&self, mut puts: Vec<FencedPut<'_>>) -> Result<(), Failure> {
        while !puts.is_empty() {
            let write = || put_or_read_existing(self.fenced_transaction(), &puts).commit();
            let written = match write().await {
                // A node may have died. The write is idempotent.
                Err(Error::Indeterminate { .. }) => write().await,
                written => written,
            };
            match written {
                Ok(TransactionCommitResult { held: false, results })
                    if results.iter().any(Option::is_some) =>
                {
                    let mut existing = results.into_iter();
                    puts.retain(|put| !put.keeps_existing || existing.next().flatten().is_none());
                }
                written => return check_not_superseded(written),
            }
        }
        Ok(())
    }

    /// Whether no other run has taken over.
    ///
    /// # Errors
    /// Also if the checkpoint's space is gone.
    pub(super) async fn still_owns_restore(&self) -> Result<bool, Failure> {
        Ok(self.client.get(RUN).await?.map(|number| number.bytes) == self.number)
    }
}

/// Adds `puts` to a transaction. If it does not hold, it reads those keys that must be absent, in order.
fn put_or_read_existing(transaction: Transaction, puts: &[FencedPut<'_>]) -> Transaction {
    let writes = puts.iter().fold(transaction, |all, put| {
        let all = all.space(put.space);
        let all = if put.keeps_existing { all.when(&put.key, WritePrecondition::Absent) } else { all };
        match put.ttl {
            Some(ttl) => all.put_for(&put.key, &put.value, ttl),
            None => all.put(&put.key, &put.value),
        }
    });
    let conditional = puts.iter().filter(|put| put.keeps_existing);
    conditional.fold(writes.otherwise(), |all, put| all.space(put.space).get(&put.key))
}

/// Converts the result of a fenced transaction.
fn check_not_superseded(change: Result<TransactionCommitResult, Error>) -> Result<(), Failure> {
    match change {
        Ok(TransactionCommitResult { held: true, .. }) => Ok(()),
        Ok(_) | Err(Error::Rejected { code: Code::UnknownSpace, .. }) => Err(Failure::Failed(
            "another `flotilla restore` has gone on with this restore, or brought it to its end".to_owned(),
        )),
        Err(error) => Err(error.into()),
    }
}

impl RestoreCheckpoint {
    /// Rejects resuming with another backup or other spaces.
    pub(super) fn check_same_backup(&self, backup: &str) -> Result<(), Failure> {
        if self.backup == backup {
            return Ok(());
        }
        let (id, options) = self.backup.split_once(' ').unwrap_or((&self.backup, ""));
        let which = if backup.split(' ').next() == Some(id) { "this backup" } else { "another backup" };
        let options =
            if options.is_empty() { "for all spaces".to_owned() } else { format!("with {options}") };
        Err(Failure::Failed(format!(
            "the restore of {which} was begun here, {options}: resume that one, or abandon it half done with `flotilla space \
             remove {SPACE}`"
        )))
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
    ) -> Result<(), Failure> {
        self.place = place.or(self.place.take());
        run.fenced_put(KEY, &proto::encode(self)).await
    }
}

impl PreRestoreState {
    /// # Errors
    /// As [`RestoreCheckpoint::save_checkpoint`].
    pub(super) async fn save_prior_state(&self, run: &RestoreOwnershipClaim) -> Result<(), Failure> {
        run.fenced_put(BEFORE, self.to_json().as_bytes()).await
    }

    fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

fn unreadable_checkpoint_error(why: &dyn std::fmt::Display) -> Failure {
    Failure::Failed(format!(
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
        let before = PreRestoreState { is_new: true, spaces: vec![space] };
        let golden = r#"{"is_new":true,"spaces":[{"name":"s","id":3,"keys":0,"bytes":0,"access":"closed","keys_max":null,"bytes_max":null,"value_bytes_max":null}]}"#;
        assert_eq!(serde_json::to_string(&before).expect("JSON"), golden);
        assert_eq!(serde_json::from_str::<PreRestoreState>(golden).expect("a note"), before);
    }
}
