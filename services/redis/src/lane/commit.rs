//! Commits the changes of a batch of units as one transaction.
//!
//! No command takes effect twice. Each transaction also increments the version of the lane's own key, conditional on the
//! previous version. Once another write has advanced that key, an unanswered transaction can no longer take effect.
//!
//! A transaction is conditional on the heads that it has read, but the store cannot check the time that it has used. So the
//! lane recomputes a batch if the process was paused, or a deadline in the batch has passed, before the commit. A batch that
//! starts a duration first reads the clock afresh, which also detects a pause that the machine's clocks have not shown.

use super::CONFLICT_BACKOFF;
use super::evaluation::UncommittedBatch;
use crate::gc_marker::{UNCLAIMED, encode_marker};
use crate::read_cache::StoreKey;
use crate::reservation;
use crate::size::{CHUNK_CHANGES_MAX, TAG_BYTES_MAX, change_size, is_in_collections};
use crate::store::RedisStore;
use crate::unit::AtomicWriteRequest;
use crate::view::{PendingWrite, ViewChangesAndReads};
use client::{ClusterTime, Error, Value, Version, WritePrecondition};
use service_host::Host;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A lane that was idle for this long switches to a new key. The key's TTL, below, is longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const STAMP_TTL: Duration = Duration::from_secs(3_600);

/// How long the lane tries to resolve the outcome of an unanswered transaction.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The values of the lane's key after a transaction was applied, and after it was voided.
const DONE: &str = "done";
const VOID: &str = "void";

/// Commits the transactions of one lane.
pub(super) struct BatchCommitter {
    host: Host,
    store: RedisStore,
    /// The key that counts them, and its version.
    stamp: String,
    version: u64,
    last: Instant,
}

/// The outcome of a commit.
pub(super) enum CommitOutcome {
    Applied,
    /// A head has changed since it was read, or is reserved.
    Conflict,
    /// It was not sent, because the time that it used is out of date.
    Outdated,
    /// It was not sent, because the client of one of its units has disconnected.
    Abandoned,
}

impl BatchCommitter {
    pub(super) fn new(host: Host, store: RedisStore) -> Self {
        let stamp = format!("lane/{:016x}", rand::random::<u64>());
        Self { host, store, stamp, version: 0, last: Instant::now() }
    }

    /// Commits the changes of `units`, after writing the items of the new collections `ahead`. If it `yields`, a reserved
    /// head is a conflict.
    pub(super) async fn commit_batch(
        &mut self,
        tried: &UncommittedBatch,
        ahead: &BTreeSet<StoreKey>,
        units: &[AtomicWriteRequest],
        recomputes: u32,
        yields: bool,
    ) -> Result<CommitOutcome, Error> {
        match self.try_commit(tried, ahead, units, recomputes, yields).await {
            // A read creates a database's space, but a transaction that enters it from another space does not.
            Err(Error::Rejected { code: client::Code::UnknownSpace, .. }) => {
                for db in tried.effects.changes.keys().map(|at| at.0).collect::<BTreeSet<_>>() {
                    self.store.database_client(db).get(&self.stamp).await?;
                }
                self.try_commit(tried, ahead, units, recomputes, yields).await
            }
            result => result,
        }
    }

    async fn try_commit(
        &mut self,
        tried: &UncommittedBatch,
        ahead: &BTreeSet<StoreKey>,
        units: &[AtomicWriteRequest],
        recomputes: u32,
        yields: bool,
    ) -> Result<CommitOutcome, Error> {
        let UncommittedBatch {
            effects: ViewChangesAndReads { changes, heads, .. }, cache: known, time, ..
        } = tried;
        if changes.is_empty() {
            let is_so =
                known.read_count <= 1 || self.store.find_changed_heads(heads, known).await?.is_empty();
            return Ok(if is_so { CommitOutcome::Applied } else { CommitOutcome::Conflict });
        }
        let mut markers = BTreeMap::new();
        if !ahead.is_empty() {
            let items: Vec<(&StoreKey, &PendingWrite)> =
                changes.iter().filter(|(at, _)| is_in_collections(ahead, at)).collect();
            markers = self.prewrite_collection_items(&items, ahead, *time).await?;
        }
        let now = match tried.effects.starts_duration {
            true => self.host.fresh_time().await?,
            false => self.host.cluster_time().await?,
        };
        if tried.must_be_recomputed(now, self.host.pause_count(), recomputes)? {
            return Ok(CommitOutcome::Outdated);
        }
        if units.iter().any(AtomicWriteRequest::is_abandoned) {
            return Ok(CommitOutcome::Abandoned);
        }
        if self.last.elapsed() > IDLE_TIMEOUT {
            *self = Self::new(self.host.clone(), self.store.clone());
        }
        let mut db = 0;
        let mut transaction = self.store.database_client(0).transaction();
        let expected = if self.version == 0 {
            WritePrecondition::Absent
        } else {
            WritePrecondition::Version(Version(self.version))
        };
        transaction = transaction.when(&self.stamp, expected).put_for(&self.stamp, DONE, STAMP_TTL);
        for (of, marker) in &markers {
            transaction = self.store.switch_database(transaction, &mut db, *of).when(marker, UNCLAIMED);
        }
        for at in heads {
            transaction = self.store.switch_database(transaction, &mut db, at.0);
            transaction = transaction.when(&at.1, Value::unchanged(known.cached_value(at).flatten()));
        }
        for at in if yields { tried.reservation_checked_heads() } else { Vec::new() } {
            transaction = self
                .store
                .switch_database(transaction, &mut db, at.0)
                .when(reservation::reservation_key(&at), WritePrecondition::Absent);
        }
        for (at, change) in changes.iter().filter(|(at, _)| !is_in_collections(ahead, at)) {
            transaction = self.store.add_change(transaction, &mut db, (at, change), now);
        }
        let held = match transaction.commit().await {
            Ok(done) => done.held,
            Err(Error::Indeterminate { .. }) => self.resolve_unknown_outcome().await?,
            Err(error) => return Err(error),
        };
        if held {
            (self.version, self.last) = (self.version + 1, Instant::now());
        }
        Ok(if held { CommitOutcome::Applied } else { CommitOutcome::Conflict })
    }

    /// Writes the items of collections that are not visible yet. Returns the first marker of each database, on which the
    /// commit must depend: the sweep claims markers in the order of their keys, and before it removes any item.
    async fn prewrite_collection_items(
        &self,
        ahead: &[(&StoreKey, &PendingWrite)],
        begun: &BTreeSet<StoreKey>,
        time: ClusterTime,
    ) -> Result<BTreeMap<u16, Vec<u8>>, Error> {
        const HOUR_MS: u64 = 3_600_000;
        let (mut db, mut first_markers) = (0, BTreeMap::<u16, Vec<u8>>::new());
        let mut marking = self.store.database_client(0).transaction();
        for (of, base) in begun {
            let (place, id) = base.split_at(base.len() - 9);
            let id = id.last_chunk::<8>().map_or(0, |id| u64::from_be_bytes(*id));
            // Lets the sweep remove the collection if it never becomes visible.
            let (key, value) = encode_marker(place, id, time.latest_ms() + HOUR_MS);
            if first_markers.get(of).is_none_or(|first| key < *first) {
                first_markers.insert(*of, key.clone());
            }
            marking = self.store.add_change(
                marking,
                &mut db,
                (&(*of, key), &PendingWrite { value: Some(value), expires_at_ms: 0 }),
                time,
            );
        }
        marking.commit().await?;
        let mut rest = ahead;
        while !rest.is_empty() {
            let (mut count, mut bytes) = (0, 0);
            for change in rest.iter().take(CHUNK_CHANGES_MAX) {
                bytes += change_size(*change);
                if bytes > TAG_BYTES_MAX && count > 0 {
                    break;
                }
                count += 1;
            }
            let (part, others) = rest.split_at(count);
            let mut db = 0;
            let writing = part.iter().fold(self.store.database_client(0).transaction(), |writing, change| {
                self.store.add_change(writing, &mut db, *change, time)
            });
            writing.commit().await?;
            rest = others;
        }
        Ok(first_markers)
    }

    /// Resolves whether an unanswered transaction took effect. If it did not, it no longer can.
    async fn resolve_unknown_outcome(&mut self) -> Result<bool, Error> {
        let until = Instant::now() + RESOLVE_TIMEOUT;
        loop {
            let error = match self.read_outcome_or_void().await {
                Ok(Some(has_happened)) => {
                    self.version += u64::from(!has_happened);
                    return Ok(has_happened);
                }
                Ok(None) => continue,
                Err(error) => error,
            };
            let may_pass = error.retryable() || matches!(error, Error::Indeterminate { .. });
            if !may_pass || Instant::now() > until {
                *self = Self::new(self.host.clone(), self.store.clone());
                return Err(Error::Indeterminate { attempts: 1, last: error.to_string() });
            }
            sleep(100 * CONFLICT_BACKOFF).await;
        }
    }

    /// Reads the last transaction's outcome from the lane's key. If it has none yet, voids the transaction.
    async fn read_outcome_or_void(&self) -> Result<Option<bool>, Error> {
        let keys = self.store.database_client(0);
        let found = keys.get(&self.stamp).await?;
        if let Some(found) = found.filter(|found| found.version.0 == self.version + 1) {
            return Ok(Some(found.bytes == DONE));
        }
        match keys.compare_and_set(&self.stamp, Version(self.version), VOID).await {
            Ok(_) => Ok(Some(false)),
            // The transaction or an earlier attempt to void it won the race; the next read shows which.
            Err(Error::VersionMismatch { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
