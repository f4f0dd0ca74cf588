//! The [rollback check](super::rollback_check) among stopped disks, from the cells that their nodes have left.

use crate::amnesia::disk_rollback::DiskRollbackRecord;
use crate::amnesia::position::{DiskHistoryPosition, load_start_count};
use crate::amnesia::start_history::StartHistory;
use crate::amnesia::witness::PeerDiskWitness;
use crate::disk::Disk;
use crate::error::FatalNodeError;
use proto::{Incarnation, NodeId};
use std::sync::Arc;

/// What a stopped disk knows of its own position and of its peers'.
#[derive(Debug)]
pub(crate) struct RollbackEvidence {
    incarnation: Incarnation,
    position: DiskHistoryPosition,
    history: StartHistory,
    witness: PeerDiskWitness,
    /// The rollback that its node has recorded, because it took part in its groups afterwards.
    pub(crate) recorded: Option<String>,
}

impl RollbackEvidence {
    /// Reads the cells of a disk whose log ends at `record`.
    pub(crate) async fn load(
        disk: &Arc<dyn Disk>,
        incarnation: Incarnation,
        record: u64,
    ) -> Result<Self, FatalNodeError> {
        let position = DiskHistoryPosition { starts: load_start_count(disk).await?, record };
        Ok(Self {
            incarnation,
            position,
            history: StartHistory::load(disk, position).await?,
            witness: PeerDiskWitness::load(disk).await?,
            recorded: DiskRollbackRecord::load(disk, incarnation).await?.map(|rollback| rollback.to_string()),
        })
    }

    /// Describes the rollback if `other`, the disk of node `by`, knew this one at a position that it never had.
    pub(crate) fn disproved_by(&self, by: NodeId, other: &Self) -> Option<String> {
        let known = other.witness.known_position(self.incarnation)?;
        let here = self.history.find_rollback(self.position, known)?;
        Some(DiskRollbackRecord { by, at: String::new(), known, here }.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;

    /// A stopped disk is an older copy if a peer knew it further, or if it has recorded so, however far it has come since.
    #[tokio::test]
    async fn either_cell_shows_a_rollback() {
        let [own, peer] = [(); 2].map(|()| Arc::new(SimulatedDisk::new()) as Arc<dyn Disk>);
        let (disk, by) = (Incarnation(1), NodeId(2));
        let [here, known] = [19, 20].map(|record| DiskHistoryPosition { starts: 0, record });
        PeerDiskWitness::load(&peer)
            .await
            .unwrap()
            .record_disk_position(NodeId(1), disk, known)
            .await
            .unwrap();
        let witness = RollbackEvidence::load(&peer, Incarnation(2), 0).await.unwrap();
        for (record, is_behind) in [(19, true), (20, false)] {
            let evidence = RollbackEvidence::load(&own, disk, record).await.unwrap();
            assert_eq!(evidence.disproved_by(by, &witness).is_some(), is_behind);
            assert_eq!(evidence.recorded, None);
        }
        StartHistory::default().with_start(here).save(&own).await.unwrap();
        assert!(RollbackEvidence::load(&own, disk, 99).await.unwrap().disproved_by(by, &witness).is_some());
        DiskRollbackRecord { by, at: String::new(), known, here }.save(&own, disk).await.unwrap();
        assert!(RollbackEvidence::load(&own, disk, 99).await.unwrap().recorded.is_some());
    }
}
