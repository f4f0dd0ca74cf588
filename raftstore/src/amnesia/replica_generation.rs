//! Durably counts how many replicas of each group this disk has dropped. The count is the next replica's generation, and
//! distinguishes it from its predecessors, whose votes and entries the node has erased.
//!
//! A dropped replica is counted before any of its data is erased. From then on no peer can reach its remains, even after a
//! crash; leftovers are erased before the group is opened again.
//!
//! ```text
//! cell "lives", version 1   groups u32 ·
//!                           per group: group u64, generation u64 (from 1), forgotten u8 (0 or 1)
//! ```

use crate::amnesia::cell::MetadataCellDescriptor;
use crate::codec::{DecodeError, expect_end, take_u8, take_u32, take_u64};
use crate::disk::Disk;
use crate::error::FatalNodeError;
use bytes::{BufMut, Bytes, BytesMut};
use proto::GroupId;
use std::collections::BTreeMap;
use std::sync::Arc;

const CELL: MetadataCellDescriptor = MetadataCellDescriptor { name: "lives", version: 1 };

/// The generation of a group that this disk has dropped before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DroppedGroupGeneration {
    /// The number of replicas that were dropped.
    pub(crate) number: u64,
    /// Whether nothing of them is left.
    pub(crate) forgotten: bool,
}

/// See the module. Groups that were never dropped are not in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaGenerationTable(BTreeMap<GroupId, DroppedGroupGeneration>);

impl ReplicaGenerationTable {
    /// Loads the generations; a disk without the cell has dropped nothing.
    pub(crate) async fn load(disk: &Arc<dyn Disk>) -> Result<Self, FatalNodeError> {
        Ok(CELL.load_cell(disk, Self::decode).await?.unwrap_or_default())
    }

    /// The generation that a replica of the group is of, or would have if it were opened now.
    pub(crate) fn generation(&self, group: GroupId) -> DroppedGroupGeneration {
        self.0.get(&group).copied().unwrap_or(DroppedGroupGeneration { number: 0, forgotten: true })
    }

    /// Sets and persists a group's generation. A cancelled caller cannot know what the disk holds, so the number in memory is
    /// never behind the disk's. But `forgotten` is never ahead: the next start would erase a replica that was opened meanwhile.
    pub(crate) async fn set_and_persist(
        &mut self,
        disk: &Arc<dyn Disk>,
        group: GroupId,
        generation: DroppedGroupGeneration,
    ) -> Result<(), FatalNodeError> {
        let mut stored = self.clone();
        stored.0.insert(group, generation);
        self.0.insert(group, DroppedGroupGeneration { forgotten: false, ..generation });
        CELL.save_cell(disk, stored.encode_generations()).await?;
        *self = stored;
        Ok(())
    }

    fn encode_generations(&self) -> Bytes {
        let mut rest = BytesMut::new();
        rest.put_u32_le(u32::try_from(self.0.len()).expect("a disk has seen fewer than 4 Gi groups"));
        for (group, generation) in &self.0 {
            rest.put_u64_le(group.0);
            rest.put_u64_le(generation.number);
            rest.put_u8(u8::from(generation.forgotten));
        }
        CELL.add_version_and_checksum(&rest)
    }

    fn decode(cell: Bytes) -> Result<Self, DecodeError> {
        let what = CELL.name;
        let refuse = |why| Err(DecodeError { what, why });
        let mut rest = CELL.verify_and_unwrap(cell)?;
        let mut generations = BTreeMap::new();
        for _ in 0..take_u32(&mut rest, what)? {
            let group = GroupId(take_u64(&mut rest, what)?);
            let number = take_u64(&mut rest, what)?;
            let forgotten = match take_u8(&mut rest, what)? {
                0 => false,
                1 => true,
                _ => return refuse("the forgotten flag is neither 0 nor 1"),
            };
            generations.insert(group, DroppedGroupGeneration { number, forgotten });
        }
        expect_end(&rest, what, Self(generations))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;

    /// The cell's layout does not drift; a damaged one is refused, and so passes for no other generation.
    #[tokio::test]
    async fn golden_cell() {
        let generations = ReplicaGenerationTable(BTreeMap::from([(
            GroupId(3),
            DroppedGroupGeneration { number: 2, forgotten: true },
        )]));
        let cell = generations.encode_generations();
        assert_eq!(cell[0], 1);
        assert_eq!(cell[5..], [1, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1]);
        assert_eq!(ReplicaGenerationTable::decode(cell.clone()), Ok(generations));
        for bit in 0..cell.len() * 8 {
            let mut flipped = cell.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(ReplicaGenerationTable::decode(flipped.into()).is_err());
        }
        for length in 0..cell.len() {
            assert!(ReplicaGenerationTable::decode(cell.slice(..length)).is_err());
        }
    }

    /// A drop whose last write has failed is unfinished, so it is repeated before the next replica opens.
    #[tokio::test]
    async fn a_drop_ends_only_on_disk() {
        let full = SimulatedDisk::new();
        full.fail_next_cell_write(CELL.name, crate::DiskFault::Full);
        let (disk, mut generations): (Arc<dyn Disk>, _) = (Arc::new(full), ReplicaGenerationTable::default());
        let ended = DroppedGroupGeneration { number: 1, forgotten: true };
        for forgotten in [false, true] {
            assert_eq!(generations.set_and_persist(&disk, GroupId(1), ended).await.is_ok(), forgotten);
            assert_eq!(generations.generation(GroupId(1)), DroppedGroupGeneration { number: 1, forgotten });
        }
    }

    /// Generations are persisted; a group's first replica has generation 0.
    #[tokio::test]
    async fn generations_outlast_the_process() {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        let mut generations = ReplicaGenerationTable::load(&disk).await.unwrap();
        assert_eq!(generations.generation(GroupId(1)), DroppedGroupGeneration { number: 0, forgotten: true });
        let ended = DroppedGroupGeneration { number: 1, forgotten: false };
        generations.set_and_persist(&disk, GroupId(1), ended).await.unwrap();
        let again = ReplicaGenerationTable::load(&disk).await.unwrap();
        assert_eq!((again.generation(GroupId(1)), again.generation(GroupId(2)).number), (ended, 0));
        assert_eq!(again, generations);
    }
}
