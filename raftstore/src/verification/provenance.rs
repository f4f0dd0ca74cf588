//! Whether a replica is an unconfirmed copy: it has taken a snapshot or a value from another since a verification last confirmed it.
//! Its hash may then only repeat that of a diverged replica.
//!
//! ```text
//! cell "provenance-<group's number>"   version u8 (1) · 0 if confirmed, 255 if not
//! ```
//!
//! A replica without the cell has copied nothing. A damaged cell counts as unconfirmed. The cell outlasts a dropped replica, which
//! costs its successor one verification at most.

use crate::disk::{Disk, DiskError, run_blocking_io};
use crate::locks::lock_mutex;
use futures_util::future::BoxFuture;
use proto::GroupId;
use std::sync::{Arc, Mutex};

const CONFIRMED: &[u8] = &[1, 0];
const UNCONFIRMED: &[u8] = &[1, 255];

/// See the [module](self).
#[derive(Clone, Debug)]
pub(crate) struct ReplicaProvenance {
    disk: Arc<dyn Disk>,
    group: GroupId,
    /// The disk's thread holds the lock while it uses the cell, so a cancelled caller leaves the two consistent.
    copies: Arc<Mutex<UnconfirmedCopies>>,
}

/// The copies since the replica opened or was confirmed.
#[derive(Debug, Default)]
struct UnconfirmedCopies {
    /// The first index whose hash covers them all; `None` if there are none.
    covered_from: Option<u64>,
    /// Whether the cell was written for them.
    is_durable: bool,
}

#[derive(Clone, Copy)]
enum ProvenanceOperation {
    Read,
    RecordCopy(u64),
    Confirm(u64),
}

impl ReplicaProvenance {
    pub(crate) fn new(disk: Arc<dyn Disk>, group: GroupId) -> Self {
        Self { disk, group, copies: Arc::default() }
    }

    /// Also true if the cell cannot be read.
    pub(crate) async fn is_unconfirmed_copy(&self) -> bool {
        self.execute(ProvenanceOperation::Read).await.unwrap_or(true)
    }

    /// Must succeed before a copy is stored or cached. Only hashes from `index` on are sure to cover that copy. If the write fails,
    /// the replica is unconfirmed in memory, which suffices for a hash: reports do not survive a restart either.
    pub(crate) async fn record_copy(&self, index: u64) -> Result<(), DiskError> {
        self.execute(ProvenanceOperation::RecordCopy(index)).await.map(drop)
    }

    /// Records that the hash at `index` was right, unless the replica has copied more since.
    pub(crate) async fn confirm(&self, index: u64) -> Result<(), DiskError> {
        self.execute(ProvenanceOperation::Confirm(index)).await.map(drop)
    }

    /// Returns whether the replica is unconfirmed afterwards. Boxed, so that it is compiled once.
    fn execute(&self, operation: ProvenanceOperation) -> BoxFuture<'_, Result<bool, DiskError>> {
        let provenance = self.clone();
        Box::pin(async move {
            run_blocking_io(&self.disk, async move { provenance.execute_blocking(operation) }).await?
        })
    }

    fn execute_blocking(&self, operation: ProvenanceOperation) -> Result<bool, DiskError> {
        let name = format!("provenance-{}", self.group.0);
        let mut copies = lock_mutex(&self.copies);
        match operation {
            ProvenanceOperation::Read if copies.covered_from.is_none() => {
                return Ok(self.disk.read_cell(&name)?.is_some_and(|cell| cell != CONFIRMED));
            }
            ProvenanceOperation::RecordCopy(index) => {
                copies.covered_from = Some(index).max(copies.covered_from);
                if !copies.is_durable {
                    self.disk.write_cell(&name, UNCONFIRMED)?;
                    copies.is_durable = true;
                }
            }
            ProvenanceOperation::Confirm(index) if copies.covered_from <= Some(index) => {
                *copies = UnconfirmedCopies::default();
                self.disk.write_cell(&name, CONFIRMED)?;
            }
            ProvenanceOperation::Read | ProvenanceOperation::Confirm(_) => {}
        }
        Ok(copies.covered_from.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DiskFault;
    use crate::disk::SimulatedDisk;

    /// A copy is remembered, in stable bytes, until a hash that covers it is confirmed.
    #[tokio::test]
    async fn a_copy_is_remembered_until_it_is_confirmed() {
        let (disk, name) = (Arc::new(SimulatedDisk::new()), "provenance-3");
        let open = || ReplicaProvenance::new(disk.clone(), GroupId(3));
        let provenance = open();
        assert!(!provenance.is_unconfirmed_copy().await);
        disk.fail_next_cell_write(name, DiskFault::Full);
        assert!(provenance.record_copy(7).await.is_err());
        assert!(provenance.is_unconfirmed_copy().await, "a hash may have used the copy");
        provenance.record_copy(7).await.unwrap();
        for (index, golden, expected) in [(6, [1_u8, 255], true), (7, [1, 0], false)] {
            provenance.confirm(index).await.unwrap();
            assert_eq!(disk.read_cell(name).unwrap().unwrap()[..], golden);
            assert_eq!(open().is_unconfirmed_copy().await, expected);
        }
        disk.write_cell(name, &[1]).unwrap();
        assert!(open().is_unconfirmed_copy().await);
    }
}
