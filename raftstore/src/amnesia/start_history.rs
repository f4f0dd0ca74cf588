//! The positions that a disk has never had, by which a copy recognizes its original however far it has come itself.
//!
//! Each start raises the start number by a random step, and so skips all positions between the end of the previous start and the
//! new number. A peer that knows one of those has it from another copy of this disk.
//!
//! ```text
//! cell "start_history", version 1   per start, oldest first: the position that it found · its number u64
//! ```
//!
//! Earlier releases ignore the cell, and count on from the last number. A start that is not listed only proves nothing.

use crate::amnesia::cell::MetadataCellDescriptor;
use crate::amnesia::position::{DiskHistoryPosition, save_start_count};
use crate::codec::{DecodeError, take_u64};
use crate::disk::Disk;
use crate::error::FatalNodeError;
use bytes::{BufMut, Bytes, BytesMut};
use rand::RngExt;
use std::ops::Range;
use std::sync::Arc;

const CELL: MetadataCellDescriptor = MetadataCellDescriptor { name: "start_history", version: 1 };

/// The most starts that are kept; they fit into one block.
const STARTS_MAX: usize = 128;

/// The steps between two numbers. An earlier release, whose step is 1, never reaches the number of an interrupted start.
const STEPS: Range<u64> = (1 << 24)..(1 << 32);

#[derive(Clone, Copy, Debug)]
struct DiskStart {
    /// No later position with that start number was reported.
    found: DiskHistoryPosition,
    number: u64,
}

/// See the [module](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct StartHistory(Vec<DiskStart>);

impl StartHistory {
    /// Reads the history of a disk that is at `position`.
    pub(crate) async fn load(
        disk: &Arc<dyn Disk>,
        position: DiskHistoryPosition,
    ) -> Result<Self, FatalNodeError> {
        let mut history = CELL.load_cell(disk, Self::decode).await?.unwrap_or_default();
        // A start that stopped between its two writes has reported nothing.
        history.0.retain(|start| start.number <= position.starts);
        Ok(history)
    }

    /// Adds a start that has `found` the disk there.
    pub(crate) fn with_start(mut self, found: DiskHistoryPosition) -> Self {
        let number = found.starts.saturating_add(crate::random().random_range(STEPS));
        self.0.push(DiskStart { found, number });
        let forgotten = self.0.len().saturating_sub(STARTS_MAX);
        self.0.drain(..forgotten);
        self
    }

    /// Makes the last start durable, and returns its number.
    pub(crate) async fn save(&self, disk: &Arc<dyn Disk>) -> Result<u64, FatalNodeError> {
        let number = self.0.last().expect("a start was added").number;
        CELL.save_cell(disk, self.encode()).await?;
        save_start_count(disk, number).await?;
        Ok(number)
    }

    /// Where this disk, which is `here`, went past the position `known` or fell short of it; `None` if it may have had it.
    pub(crate) fn find_rollback(
        &self,
        here: DiskHistoryPosition,
        known: DiskHistoryPosition,
    ) -> Option<DiskHistoryPosition> {
        let has_skipped = |start: &&DiskStart| {
            (start.found.starts..start.number).contains(&known.starts) && start.found.is_behind(known)
        };
        self.0.iter().find(has_skipped).map(|start| start.found).or(here.is_behind(known).then_some(here))
    }

    fn encode(&self) -> Bytes {
        let mut content = BytesMut::new();
        for start in &self.0 {
            start.found.encode_into(&mut content);
            content.put_u64_le(start.number);
        }
        CELL.add_version_and_checksum(&content)
    }

    fn decode(cell: Bytes) -> Result<Self, DecodeError> {
        let (mut rest, mut starts) = (CELL.verify_and_unwrap(cell)?, Vec::new());
        while !rest.is_empty() {
            let found = DiskHistoryPosition::decode_from(&mut rest, CELL.name)?;
            starts.push(DiskStart { found, number: take_u64(&mut rest, CELL.name)? });
        }
        Ok(Self(starts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;

    fn at(starts: u64, record: u64) -> DiskHistoryPosition {
        DiskHistoryPosition { starts, record }
    }

    /// The cell's layout does not drift. Only a skipped or a later position shows a rollback, and none of an earlier release does.
    #[test]
    fn skipped_positions_show_a_rollback() {
        let cell = StartHistory(vec![DiskStart { found: at(2, 9), number: 70 }]).encode();
        assert_eq!(cell[0], 1);
        assert_eq!(cell[5..], [2_u64, 9, 70].map(u64::to_le_bytes).concat());
        let (history, here) = (StartHistory::decode(cell).unwrap(), at(72, 500));
        for known in [at(0, 0), at(1, 4), at(2, 9), at(70, 9), at(71, 300), here] {
            assert_eq!(history.find_rollback(here, known), None, "{known}");
        }
        for known in [at(2, 10), at(3, 9), at(69, 20)] {
            assert_eq!(history.find_rollback(here, known), Some(at(2, 9)), "{known}");
        }
        assert_eq!(history.find_rollback(here, at(73, 9)), Some(here));
    }

    /// A start that wrote only its history has skipped nothing, so an earlier release may count on.
    #[tokio::test]
    async fn an_interrupted_start_skips_nothing() {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        let number = StartHistory::default().with_start(at(2, 9)).save(&disk).await.unwrap();
        for (here, expected) in [(at(3, 50), None), (at(number, 50), Some(at(2, 9)))] {
            let history = StartHistory::load(&disk, here).await.unwrap();
            assert_eq!(history.find_rollback(here, at(3, 20)), expected);
        }
    }
}
