//! Stamps let a lane learn the outcome of a transaction that went unanswered, or rule it out.
//!
//! A stamp is a key that one commit at a time uses. The commit increments its version, conditional on the previous one. Once
//! another write has advanced the key, the transaction can no longer take effect. The stamp lies in a group that the commit
//! changes anyway, so it makes the commit depend on no other.

use crate::footprint::group_of_key;
use client::{Client, ClusterTopology, Error, Transaction, Version, WritePrecondition};
use parking_lot::Mutex;
use proto::GroupId;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A stamp that was idle for this long is discarded. Its key's TTL, below, is longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const STAMP_TTL: Duration = Duration::from_secs(3_600);

/// How long, and how often, a lane tries to resolve the outcome of an unanswered transaction.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
const RESOLVE_INTERVAL: Duration = Duration::from_millis(30);

/// The values of a stamp after a transaction was applied, and after it was voided.
const DONE: &str = "done";
const VOID: &str = "void";

/// The idle stamps of a node's lanes.
#[derive(Debug, Default)]
pub(super) struct StampPool(Mutex<Vec<Stamp>>);

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Stamp {
    key: String,
    /// 0 until the key exists.
    version: u64,
    written_at: Instant,
    /// Whether the last transaction failed on a condition.
    has_conflicted: bool,
}

impl StampPool {
    /// An idle stamp in `group`, which has a shard, or else a new one.
    pub(super) fn take(&self, cluster: &ClusterTopology, group: GroupId) -> Stamp {
        let is_in_group = |key: &String| group_of_key(cluster, key.as_bytes()) == group;
        let mut idle = self.0.lock();
        while let Some(index) = idle.iter().rposition(|stamp| is_in_group(&stamp.key)) {
            let stamp = idle.remove(index);
            if stamp.written_at.elapsed() < IDLE_TIMEOUT {
                return stamp;
            }
        }
        drop(idle);
        let mut keys = std::iter::repeat_with(|| format!("lane/{:016x}", rand::random::<u64>()));
        let key = keys.find(is_in_group).expect("the keys never end");
        Stamp { key, version: 0, written_at: Instant::now(), has_conflicted: false }
    }

    /// Takes back a stamp whose transaction has taken effect.
    pub(super) fn return_advanced(&self, stamp: Stamp) {
        let (version, written_at) = (stamp.version + 1, Instant::now());
        self.0.lock().push(Stamp { version, written_at, has_conflicted: false, ..stamp });
    }

    /// Takes back a stamp whose transaction was refused.
    pub(super) fn return_unused(&self, stamp: Stamp) {
        self.0.lock().push(stamp);
    }

    /// Takes back a stamp whose transaction has failed on a condition, unless that was its own: the removal of the space
    /// deletes its key.
    pub(super) async fn return_after_conflict(&self, stamp: Stamp, keys: &Client, limit: Duration) {
        let is_intact = async || {
            let found = timeout(limit, keys.get(&stamp.key)).await;
            matches!(found, Ok(Ok(found)) if found.as_ref().map_or(0, |found| found.version.0) == stamp.version)
        };
        if !stamp.has_conflicted || is_intact().await {
            self.0.lock().push(Stamp { has_conflicted: true, ..stamp });
        }
    }
}

impl Stamp {
    pub(super) fn is_new(&self) -> bool {
        self.version == 0
    }

    /// Starts the transaction that advances the stamp.
    pub(super) fn begin_transaction(&self, keys: &Client) -> Transaction {
        keys.transaction().when(&self.key, self.unchanged()).put_for(&self.key, DONE, STAMP_TTL)
    }

    fn unchanged(&self) -> WritePrecondition {
        match self.version {
            0 => WritePrecondition::Absent,
            version => WritePrecondition::Version(Version(version)),
        }
    }

    /// Whether the stamp's transaction took effect. If it did not, it no longer can.
    ///
    /// # Errors
    /// [`Error::Indeterminate`].
    pub(super) async fn resolve_outcome(&self, keys: &Client) -> Result<bool, Error> {
        let until = Instant::now() + RESOLVE_TIMEOUT;
        loop {
            let (may_pass, last) = match self.read_outcome_or_void(keys).await {
                Ok(Some(has_happened)) => return Ok(has_happened),
                Ok(None) => (true, "the transaction's stamp keeps changing".to_owned()),
                Err(error) => {
                    (error.retryable() || matches!(error, Error::Indeterminate { .. }), error.to_string())
                }
            };
            if !may_pass || Instant::now() > until {
                return Err(Error::Indeterminate { attempts: 1, last });
            }
            sleep(RESOLVE_INTERVAL).await;
        }
    }

    /// Reads the transaction's outcome. If it has none yet, voids the transaction. `None` if the transaction, or an earlier
    /// attempt to void it, has won the race.
    async fn read_outcome_or_void(&self, keys: &Client) -> Result<Option<bool>, Error> {
        let found = keys.get(&self.key).await?;
        if let Some(found) = found.as_ref().filter(|found| found.version.0 == self.version + 1) {
            return Ok(Some(found.bytes == DONE));
        }
        if found.is_none() && !self.is_new() {
            return Err(Error::NotFound);
        }
        let void = keys.transaction().when(&self.key, self.unchanged()).put_for(&self.key, VOID, STAMP_TTL);
        Ok(void.commit().await?.held.then_some(false))
    }
}
