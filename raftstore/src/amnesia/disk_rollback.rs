//! Evidence that this disk was restored from an older copy: another node knew a higher position.
//!
//! The rollback is recorded on disk if a local replica was active before it was detected. That replica may since have
//! written more than was lost, so the disk's own counters prove nothing. The record applies only to the incarnation it
//! names: a reset disk is a different one.
//!
//! ```text
//! cell "forgotten", version 1   incarnation u128 · by u64 · position that was known · position here
//!                               · where `by` was reached, UTF-8 up to the end
//! ```

use crate::amnesia::cell::MetadataCellDescriptor;
use crate::amnesia::position::DiskHistoryPosition;
use crate::codec::{DecodeError, take_u64, take_u128};
use crate::disk::Disk;
use crate::error::FatalNodeError;
use bytes::{BufMut, Bytes, BytesMut};
use proto::{Incarnation, NodeId};
use std::fmt;
use std::sync::Arc;

const CELL: MetadataCellDescriptor = MetadataCellDescriptor { name: "forgotten", version: 1 };

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DiskRollbackRecord {
    pub(crate) by: NodeId,
    /// That node's address; empty if unknown.
    pub(crate) at: String,
    pub(crate) known: DiskHistoryPosition,
    pub(crate) here: DiskHistoryPosition,
}

impl fmt::Display for DiskRollbackRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { by, known, here, .. } = self;
        write!(
            f,
            "the data directory was put back from an older copy: {by} knew it at {known}, and the copy was at {here}"
        )
    }
}

impl DiskRollbackRecord {
    /// Loads the rollback recorded for `incarnation`, if any.
    pub(crate) async fn load(
        disk: &Arc<dyn Disk>,
        incarnation: Incarnation,
    ) -> Result<Option<Self>, FatalNodeError> {
        let remembered = CELL.load_cell(disk, Self::decode).await?;
        Ok(remembered.filter(|(of, _)| *of == incarnation).map(|(_, forgotten)| forgotten))
    }

    /// Records the rollback for `incarnation`.
    pub(crate) async fn save(
        &self,
        disk: &Arc<dyn Disk>,
        incarnation: Incarnation,
    ) -> Result<(), FatalNodeError> {
        CELL.save_cell(disk, self.encode(incarnation)).await
    }

    fn encode(&self, incarnation: Incarnation) -> Bytes {
        let mut content = BytesMut::new();
        content.put_u128_le(incarnation.0);
        content.put_u64_le(self.by.0);
        self.known.encode_into(&mut content);
        self.here.encode_into(&mut content);
        content.put_slice(self.at.as_bytes());
        CELL.add_version_and_checksum(&content)
    }

    fn decode(cell: Bytes) -> Result<(Incarnation, Self), DecodeError> {
        let what = CELL.name;
        let mut rest = CELL.verify_and_unwrap(cell)?;
        let incarnation = Incarnation(take_u128(&mut rest, what)?);
        let by = NodeId(take_u64(&mut rest, what)?);
        let (known, here) = (
            DiskHistoryPosition::decode_from(&mut rest, what)?,
            DiskHistoryPosition::decode_from(&mut rest, what)?,
        );
        let at = String::from_utf8(rest.to_vec());
        let at = at.map_err(|_| DecodeError { what, why: "address is not UTF-8" })?;
        Ok((incarnation, Self { by, at, known, here }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;

    fn forgotten() -> DiskRollbackRecord {
        let (known, here) =
            (DiskHistoryPosition { starts: 8, record: 258 }, DiskHistoryPosition { starts: 7, record: 12 });
        DiskRollbackRecord { by: NodeId(2), at: "b:1".into(), known, here }
    }

    /// The cell's layout does not drift, and a damaged one is refused.
    #[test]
    fn golden_cell() {
        let cell = forgotten().encode(Incarnation(7));
        let named = [7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0];
        let known = [8, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0];
        let here = [7, 0, 0, 0, 0, 0, 0, 0, 12, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(cell[0], 1);
        assert_eq!(cell[5..], [&named[..], &known, &here, b"b:1"].concat());
        for bit in 0..cell.len() * 8 {
            let mut flipped = cell.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(DiskRollbackRecord::decode(flipped.into()).is_err());
        }
        for length in 0..cell.len() {
            assert!(DiskRollbackRecord::decode(cell.slice(..length)).is_err());
        }
    }

    /// A recorded rollback applies only to the incarnation that recorded it.
    #[tokio::test]
    async fn another_disk_has_forgotten_nothing() {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        assert_eq!(DiskRollbackRecord::load(&disk, Incarnation(7)).await.unwrap(), None);
        forgotten().save(&disk, Incarnation(7)).await.unwrap();
        assert_eq!(DiskRollbackRecord::load(&disk, Incarnation(7)).await.unwrap(), Some(forgotten()));
        assert_eq!(DiskRollbackRecord::load(&disk, Incarnation(8)).await.unwrap(), None);
    }
}
