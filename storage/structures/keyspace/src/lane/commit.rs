//! Commits the changes of a batch of units as one transaction.
//!
//! No command takes effect twice: a transaction that goes unanswered is not repeated until its [stamp](super::stamp) rules it out.
//!
//! A transaction is conditional on the heads that it has read, but the store cannot check the time that it has used. So the
//! lane recomputes a batch if the process was paused, or a deadline in the batch has passed, before the commit. A batch that
//! starts a duration first reads the clock afresh, which also detects a pause that the machine's clocks have not shown.

use super::context::LaneContext;
use super::evaluation::UncommittedBatch;
use super::prewrite::Prewrite;
use super::stamp::Stamp;
use crate::footprint::group_of_key;
use crate::gc_marker::decode_marker_entry;
use crate::read_cache::StoreKey;
use crate::reservation;
use crate::size::is_in_collections;
use crate::store::{RedisStore, unanswered_error, without_effect};
use crate::sweep::sweep_collections;
use crate::unit::AtomicWriteRequest;
use crate::view::{PendingWrite, ViewChangesAndReads};
use client::{ClusterTime, Code, Error, Transaction, Value, WritePrecondition};
use common::btree::CollectBTree;
use futures_util::FutureExt;
use futures_util::future::FusedFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;
use tokio::time::sleep;

/// Commits one batch.
pub(super) struct BatchCommitter<'a> {
    pub(super) context: &'a LaneContext,
    /// Its reads time out after `read_timeout`.
    pub(super) store: &'a RedisStore,
    pub(super) read_timeout: Duration,
    pub(super) tried: &'a UncommittedBatch,
    pub(super) units: &'a [AtomicWriteRequest],
    /// How often the batch was computed again because its time was out of date.
    pub(super) recomputes: u32,
    /// Whether a reserved head is a conflict.
    pub(super) yields: bool,
    /// Whether keys were read [speculatively](super::speculation). An unchanged head then says nothing about its items.
    pub(super) is_speculative: bool,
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

impl BatchCommitter<'_> {
    /// Commits the changes, after writing the records with the prefixes `ahead`. Calls `on_stall` if the transaction's keys
    /// stop answering.
    pub(super) async fn commit_batch(
        &self,
        ahead: &BTreeSet<StoreKey>,
        on_stall: &mut (dyn FnMut() + Send),
    ) -> Result<CommitOutcome, Error> {
        let ahead = &Prewrite { store: self.store, prefixes: ahead, time: self.tried.time };
        let result = match self.try_commit(ahead, on_stall).await {
            // A read creates a database's space, but a transaction that enters it from another space does not.
            Err(Error::Rejected { code: Code::UnknownSpace, .. }) => {
                let by_db: BTreeMap<u16, &Vec<u8>> =
                    self.tried.effects.changes.keys().map(|at| (at.0, &at.1)).collect_map();
                for (db, key) in by_db {
                    self.store.within_read_timeout(self.store.database_client(db).get(key)).await?;
                }
                self.try_commit(ahead, on_stall).await
            }
            result => result,
        };
        let has_failed = match &result {
            Ok(outcome) => !matches!(outcome, CommitOutcome::Applied),
            Err(error) => matches!(error, Error::Rejected { .. }),
        };
        if has_failed && !ahead.prefixes.is_empty() {
            Box::pin(ahead.abandon()).await;
        }
        result
    }

    async fn try_commit(
        &self,
        ahead: &Prewrite<'_>,
        on_stall: &mut (dyn FnMut() + Send),
    ) -> Result<CommitOutcome, Error> {
        let UncommittedBatch { effects: ViewChangesAndReads { changes, heads, .. }, cache, time, .. } =
            self.tried;
        let outcome = |held| if held { CommitOutcome::Applied } else { CommitOutcome::Conflict };
        let Some(((_, first_key), _)) = changes.first_key_value() else {
            let is_joint = self.units.iter().any(|unit| unit.commands.footprint.heads.len() > 1);
            return self.store.is_snapshot(heads, cache, is_joint).await.map(outcome);
        };
        if !ahead.prefixes.is_empty() {
            tokio::select! {
                biased;
                written = ahead.write_records(changes) => written.map_err(without_effect)?,
                () = self.wait_for_stall() => return Err(unanswered_error()),
            }
        }
        let LaneContext { host, stamps, .. } = self.context;
        let now = match self.units.iter().any(|unit| unit.commands.footprint.uses_clock) {
            true if self.tried.effects.starts_duration => {
                self.store.within_read_timeout(host.fresh_time()).await?
            }
            true => self.store.within_read_timeout(host.cluster_time()).await?,
            false => *time,
        };
        if self.tried.must_be_recomputed(now, host.pause_count(), self.recomputes)? {
            return Ok(CommitOutcome::Outdated);
        }
        if self.units.iter().any(AtomicWriteRequest::is_abandoned) {
            return Ok(CommitOutcome::Abandoned);
        }
        let (cluster, keys) = (self.store.cluster(), self.store.database_client(0));
        let stamp = stamps.take(&cluster, group_of_key(&cluster, first_key));
        let (is_new, transaction) =
            (stamp.is_new(), self.add_batch(stamp.begin_transaction(keys), ahead, now, true));
        match self.commit_stamped(transaction, stamp, on_stall).await {
            Err(Error::Rejected { code: Code::InsufficientStorage, .. })
                if is_new || changes.iter().any(|change| self.removed_collection(change).is_some()) =>
            {
                Box::pin(self.commit_in_full_space(ahead, now, on_stall)).await.map(outcome)
            }
            held => held.map(outcome),
        }
    }

    /// A full space has no room for another stamp or a marker, but still lets commands remove data. So this commits without
    /// them, and does the sweep's work itself.
    async fn commit_in_full_space(
        &self,
        ahead: &Prewrite<'_>,
        now: ClusterTime,
        on_stall: &mut (dyn FnMut() + Send),
    ) -> Result<bool, Error> {
        if !self
            .add_batch(self.store.database_client(0).transaction(), ahead, now, false)
            .commit()
            .await?
            .held
        {
            return Ok(false);
        }
        let mut removed = BTreeMap::<u16, Vec<_>>::new();
        for (at, change) in &self.tried.effects.changes {
            if let Some(collection) = self.removed_collection((at, change)) {
                removed.entry(at.0).or_default().push(collection);
            }
        }
        for (db, collections) in removed {
            on_stall();
            if let Err(error) = sweep_collections(self.store.database_client(db), &collections).await {
                tracing::warn!(%error, "the items of deleted keys stay until the hourly scan finds them");
            }
        }
        Ok(true)
    }

    /// The head's key and the id of the collection, if a change is a marker that is due at once.
    fn removed_collection(&self, ((_, key), change): (&StoreKey, &PendingWrite)) -> Option<(Vec<u8>, u64)> {
        let (due_ms, place, id) = decode_marker_entry(key, change.value.as_ref()?)?;
        (due_ms <= self.tried.time.earliest_ms()).then_some((place, id))
    }

    /// Adds the batch's conditions and changes to a transaction in database 0.
    fn add_batch(
        &self,
        mut transaction: Transaction,
        ahead: &Prewrite<'_>,
        now: ClusterTime,
        with_due_markers: bool,
    ) -> Transaction {
        let (UncommittedBatch { effects, cache, .. }, mut db) = (self.tried, 0);
        transaction = ahead.add_to_commit(transaction, &mut db);
        for at in &effects.heads {
            transaction = self.store.switch_database(transaction, &mut db, at.0);
            transaction = transaction.when(&at.1, Value::unchanged(cache.cached_value(at).flatten()));
        }
        if self.is_speculative {
            for (at, found) in cache.single_reads().filter(|(at, _)| !effects.heads.contains(at)) {
                transaction = self.store.switch_database(transaction, &mut db, at.0);
                transaction = transaction.when(&at.1, Value::unchanged(found));
            }
        }
        for at in if self.yields { self.tried.reservation_checked_heads() } else { Vec::new() } {
            transaction = self
                .store
                .switch_database(transaction, &mut db, at.0)
                .when(reservation::reservation_key(&at), WritePrecondition::Absent);
        }
        for (at, change) in effects.changes.iter().filter(|(at, _)| !is_in_collections(ahead.prefixes, at)) {
            if with_due_markers || self.removed_collection((at, change)).is_none() {
                transaction = self.store.add_change(transaction, &mut db, (at, change), now);
            }
        }
        transaction
    }

    /// Commits a transaction that advances `stamp`; returns whether its conditions held. One that stalls is voided if
    /// possible, so that the units whose keys are available can run without the others.
    async fn commit_stamped(
        &self,
        transaction: Transaction,
        stamp: Stamp,
        on_stall: &mut (dyn FnMut() + Send),
    ) -> Result<bool, Error> {
        let (stamps, keys) = (&self.context.stamps, self.store.database_client(0));
        let mut commit = pin!(transaction.commit());
        let answer = tokio::select! {
            biased;
            answer = &mut commit => Some(answer),
            () = self.wait_for_stall() => {
                self.context.outage.record_stall();
                on_stall();
                // A single client's unit holds up nobody else, and a large one may be waiting for its own locks.
                let is_alone = matches!(self.units, [unit] if !unit.commands.is_shared);
                if is_alone { Some(commit.as_mut().await) } else { None }
            }
        };
        let is_pending = answer.is_none();
        match answer {
            Some(Ok(done)) => {
                match done.held {
                    true => stamps.return_advanced(stamp),
                    false => stamps.return_after_conflict(stamp, keys, self.read_timeout).await,
                }
                return Ok(done.held);
            }
            None | Some(Err(Error::Indeterminate { .. })) => {}
            Some(Err(error)) => {
                stamps.return_unused(stamp);
                return Err(error);
            }
        }
        on_stall();
        // From here on the stamp may be voided at any time, so no later commit uses it.
        let answer = async {
            match commit.await {
                Err(Error::Indeterminate { .. }) => None,
                answer => Some(answer.map(|done| done.held)),
            }
        };
        let mut answer = pin!(answer.fuse());
        let resolved = tokio::select! {
            biased;
            Some(answer) = &mut answer, if is_pending => return answer,
            resolved = stamp.resolve_outcome(keys) => resolved,
        };
        match resolved {
            Ok(true) => Ok(true),
            Ok(false) => Err(unanswered_error()),
            // A space that refuses the voiding write says nothing about the transaction, which may still answer.
            Err(unknown) if is_pending && !answer.is_terminated() => answer.await.unwrap_or(Err(unknown)),
            Err(unknown) => Err(unknown),
        }
    }

    /// Resolves once the units' keys do not answer reads either. A commit that is only large or slow is left alone.
    async fn wait_for_stall(&self) {
        sleep(self.read_timeout / 2).await;
        let heads =
            self.units.iter().flat_map(|unit| unit.commands.footprint.heads.iter().cloned()).collect_set();
        while !matches!(Box::pin(self.store.probe_heads(&heads)).await, Err(Error::Unavailable { .. })) {
            sleep(self.read_timeout / 2).await;
        }
    }
}
