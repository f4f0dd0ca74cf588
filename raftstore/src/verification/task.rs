//! The task that runs a replica's verifications. It never stops the node: the machine may be the last intact copy.

use super::report::VerificationReport;
use crate::error::StorageError;
use crate::storage::log::GroupLog;
use crate::storage::snapshot::SnapshotStore;
use crate::values::read::ValueReadError;
use crate::values::repair::ValueReader;
use raftstore_machine::StateHash;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

/// The timeout of one read.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a verification waits for a repair, which continues afterwards, and how often it looks.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The rounds of repair that it waits for: the first may have begun before the damage was known.
const REPAIR_ROUNDS: u64 = 2;

/// See the [module](self).
pub(crate) struct VerificationTask {
    pub(crate) reader: ValueReader,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) log: GroupLog,
}

/// Why a replica is not known to be intact.
enum VerificationFailure {
    Damage(String),
    Interruption(String),
}

impl From<StorageError> for VerificationFailure {
    fn from(error: StorageError) -> Self {
        if error.is_corruption() {
            Self::Damage(error.to_string())
        } else {
            Self::Interruption(error.to_string())
        }
    }
}

/// What reading the values has shown.
#[derive(Default)]
struct ValueFindings {
    sum: StateHash,
    damaged_files: BTreeSet<u32>,
    /// That of a value that no replica sent; of a lost one, if there is any.
    error: Option<ValueReadError>,
    /// That of a value that was lost in this group, and that the sum leaves out.
    left_out: Option<ValueReadError>,
}

impl VerificationTask {
    /// Never returns.
    pub(crate) async fn run(&self) {
        let state = &self.reader.shared.verification;
        let mut reports = state.reports.subscribe();
        state.is_enabled.store(true, Ordering::Relaxed);
        loop {
            let begun = reports.borrow_and_update().back().filter(|report| !report.is_done).cloned();
            let Some(begun) = begun else {
                reports.changed().await.expect("the sender lives in what this task shares");
                continue;
            };
            let result = Box::pin(self.verify(&begun)).await;
            self.update_report(|report| {
                report.is_done = true;
                match result {
                    Ok(()) => {}
                    Err(VerificationFailure::Damage(what)) => report.damage = Some(what),
                    Err(VerificationFailure::Interruption(why)) => report.interruption = Some(why),
                }
            });
        }
    }

    fn update_report(&self, update: impl FnOnce(&mut VerificationReport)) {
        let reports = &self.reader.shared.verification.reports;
        reports.send_modify(|reports| update(reports.back_mut().expect("a verification has a report")));
    }

    async fn verify(&self, begun: &VerificationReport) -> Result<(), VerificationFailure> {
        let asked = Instant::now();
        let (shared, is_whole) = (&self.reader.shared, begun.request.part.is_none());
        let total_bytes = shared.size().disk_bytes;
        self.update_report(|report| report.total_bytes = total_bytes);
        let has_markers = shared.values.store.allows_loss_markers();
        let findings = self.read_values(has_markers && !is_whole).await;
        shared.lock_machine(|machine, _| shared.verification.end_hash(machine));
        let ValueFindings { sum, mut damaged_files, error, left_out } = findings?;
        if error.is_none() {
            let is_copy = read_in_time(shared.values.provenance.is_unconfirmed_copy()).await?;
            self.update_report(|report| (report.hash, report.is_unconfirmed_copy) = (Some(sum.0), is_copy));
        }
        if let Some(loss) = error.as_ref().filter(|error| error.is_lost()).or(left_out.as_ref()) {
            return Err(VerificationFailure::Damage(format!("{loss}; see `flotilla damage list`")));
        }
        if is_whole {
            damaged_files.extend(shared.values.lock_files().damaged_files());
        }
        match (self.wait_for_value_repair(&damaged_files).await, error) {
            (0, None) if is_whole => self.verify_tables(asked).await,
            (0, None) => Ok(()),
            (0, Some(error)) => Err(VerificationFailure::Interruption(error.to_string())),
            (_, Some(error)) => Err(VerificationFailure::Damage(error.to_string())),
            (left, None) => Err(VerificationFailure::Damage(format!(
                "{left} damaged value files are not replaced yet; the repair continues, and needs free disk space"
            ))),
        }
    }

    /// A failed read reports its file, which reclamation then replaces.
    ///
    /// For a shard that `is_moving`, the sum leaves out the values that every replica has lost, so its source can be compared. The loss
    /// is still damage unless the value came that way: a source must not drop what only the destination has lost.
    async fn read_values(&self, is_moving: bool) -> Result<ValueFindings, VerificationFailure> {
        let (shared, mut findings) = (&self.reader.shared, ValueFindings::default());
        loop {
            let _turn = shared.values.store.verifying_values.acquire().await;
            let batch =
                shared.lock_machine(|machine, _| shared.verification.next_batch(machine, &shared.values));
            let batch = batch.map_err(|why| VerificationFailure::Interruption(why.into()))?;
            let results = read_in_time(self.reader.read_boxed(&batch.values)).await?;
            findings.sum += batch.sum;
            for ((&(hasher, offset, tail), pinned), result) in
                batch.hashers.iter().zip(&batch.values).zip(results)
            {
                let is_expected = is_moving && pinned.value.location.was_lost_before();
                findings.damaged_files.extend(pinned.damaged_files().filter(|_| !is_expected));
                match result {
                    Ok(bytes) => findings.sum += hasher.hash(offset, &bytes),
                    Err(error) if is_expected || is_moving && error.is_lost() => {
                        // Replicas cut a value at different places.
                        findings.sum -= tail;
                        findings.left_out = findings.left_out.or((!is_expected).then_some(error));
                    }
                    Err(error) if error.is_lost() || findings.error.is_none() => findings.error = Some(error),
                    Err(_) => {}
                }
            }
            self.update_report(|report| report.passed_bytes += batch.passed_bytes);
            if batch.is_last {
                return Ok(findings);
            }
            yield_now().await;
        }
    }

    /// Returns how many of the `damaged` files are left. The replica releases one only once a restart would not need it.
    async fn wait_for_value_repair(&self, damaged: &BTreeSet<u32>) -> usize {
        let values = &self.reader.shared.values;
        let rounds = || values.repair_rounds.load(Ordering::Relaxed);
        let (last_round, until) = (rounds() + REPAIR_ROUNDS, Instant::now() + REPAIR_TIMEOUT);
        loop {
            let is_late = rounds() >= last_round || Instant::now() >= until;
            let left = values.lock_files().damaged_files().filter(|file| damaged.contains(file)).count();
            if left == 0 || is_late {
                self.update_report(|report| report.repaired_files += (damaged.len() - left) as u64);
                return left;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads what a restart would: the snapshot, and the node's log, cells and mark.
    async fn verify_tables(&self, asked: Instant) -> Result<(), VerificationFailure> {
        let mut turn = self.reader.shared.values.store.verifying_tables.lock().await;
        let snapshot_damage = self.read_snapshot().await?;
        let mut log_damage = self.log.damage();
        // A complete read that began after this verification counts for it too, whichever group made it.
        if turn.is_none_or(|began| began <= asked) {
            let began = Instant::now();
            for segment in self.log.segments_to_verify() {
                read_in_time(self.log.verify_segment(segment)).await??;
                log_damage = self.log.damage().or(log_damage);
            }
            *turn = Some(began);
        }
        drop(turn);
        if snapshot_damage.is_some() || log_damage.is_some() {
            // Wakes the compactor, which then finds the damage.
            self.reader.shared.values.wants_snapshot.send_modify(|_| {});
        }
        let repaired = read_in_time(self.log.repair_cells_and_mark()).await??;
        self.update_report(|report| report.repaired_files += repaired);
        if let Some(damage) = log_damage {
            let failure = format!(
                "{damage}; keep the node running until snapshots have replaced that part of its log, which needs free disk \
                 space and all of its replicas open"
            );
            self.wait_for_table_repair(|| self.log.damage().is_some(), failure).await?;
        }
        if let Some(damage) = snapshot_damage {
            let is_damaged = || self.snapshots.current_snapshot().is_some_and(|it| it.damage().is_some());
            self.wait_for_table_repair(is_damaged, format!("{damage}; no other snapshot is written yet"))
                .await?;
        }
        Ok(())
    }

    /// Returns the snapshot's damage.
    async fn read_snapshot(&self) -> Result<Option<StorageError>, VerificationFailure> {
        let Some(snapshot) = self.snapshots.current_snapshot() else { return Ok(None) };
        let mut reader = snapshot.open_uncached_reader();
        loop {
            match read_in_time(reader.next()).await? {
                Ok(Some(_)) => yield_now().await,
                Err(error) if snapshot.damage().is_none() => {
                    return Err(VerificationFailure::Interruption(error.to_string()));
                }
                Ok(None) | Err(_) => return Ok(snapshot.damage()),
            }
        }
    }

    async fn wait_for_table_repair(
        &self,
        is_damaged: impl Fn() -> bool,
        failure: String,
    ) -> Result<(), VerificationFailure> {
        let until = Instant::now() + REPAIR_TIMEOUT;
        while is_damaged() {
            if Instant::now() >= until {
                return Err(VerificationFailure::Damage(failure));
            }
            sleep(POLL_INTERVAL).await;
        }
        self.update_report(|report| report.repaired_files += 1);
        Ok(())
    }
}

impl Drop for VerificationTask {
    /// Releases the writers that wait for this task's reads.
    fn drop(&mut self) {
        self.reader.shared.verification.is_enabled.store(false, Ordering::Relaxed);
    }
}

async fn read_in_time<T>(read: impl Future<Output = T>) -> Result<T, VerificationFailure> {
    timeout(READ_TIMEOUT, read).await.map_err(|_| {
        VerificationFailure::Interruption(format!(
            "its disk did not answer within {} s",
            READ_TIMEOUT.as_secs()
        ))
    })
}
