//! Durably records which replicas were in a damaged log. The new log has nothing of them, so they would otherwise start empty
//! under their old ids. The record applies only to the incarnation that it names: a reset disk is a different one.
//!
//! ```text
//! cell "quarantine", version 1   incarnation u128 · last segment u64 · last record u64 · groups u32 · per group: u64
//!                                · the damage, UTF-8 up to the end
//! ```

use crate::amnesia::cell::MetadataCellDescriptor;
use crate::codec::{DecodeError, take_u32, take_u64, take_u128};
use crate::disk::Disk;
use crate::error::FatalNodeError;
use crate::storage::log::quarantine::LogQuarantine;
use bytes::{BufMut, Bytes, BytesMut};
use proto::{GroupId, Incarnation};
use std::collections::BTreeSet;
use std::sync::Arc;

const CELL: MetadataCellDescriptor = MetadataCellDescriptor { name: "quarantine", version: 1 };

pub(crate) async fn load_quarantine(
    disk: &Arc<dyn Disk>,
    incarnation: Option<Incarnation>,
) -> Result<LogQuarantine, FatalNodeError> {
    let stored = CELL.load_cell(disk, decode).await?;
    Ok(stored
        .filter(|(of, _)| Some(*of) == incarnation)
        .map(|(_, quarantine)| quarantine)
        .unwrap_or_default())
}

pub(crate) async fn save_quarantine(
    disk: &Arc<dyn Disk>,
    incarnation: Incarnation,
    quarantine: &LogQuarantine,
) -> Result<(), FatalNodeError> {
    CELL.save_cell(disk, encode(incarnation, quarantine)).await
}

fn encode(incarnation: Incarnation, quarantine: &LogQuarantine) -> Bytes {
    let mut content = BytesMut::new();
    content.put_u128_le(incarnation.0);
    content.put_u64_le(quarantine.last_segment);
    content.put_u64_le(quarantine.last_sequence);
    content.put_u32_le(u32::try_from(quarantine.groups.len()).expect("a disk has fewer than 4 Gi groups"));
    quarantine.groups.iter().for_each(|group| content.put_u64_le(group.0));
    content.put_slice(quarantine.cause.as_bytes());
    CELL.add_version_and_checksum(&content)
}

fn decode(cell: Bytes) -> Result<(Incarnation, LogQuarantine), DecodeError> {
    let what = CELL.name;
    let mut rest = CELL.verify_and_unwrap(cell)?;
    let incarnation = Incarnation(take_u128(&mut rest, what)?);
    let (last_segment, last_sequence) = (take_u64(&mut rest, what)?, take_u64(&mut rest, what)?);
    let mut groups = BTreeSet::new();
    for _ in 0..take_u32(&mut rest, what)? {
        groups.insert(GroupId(take_u64(&mut rest, what)?));
    }
    let cause = String::from_utf8_lossy(&rest).into_owned();
    Ok((incarnation, LogQuarantine { cause, groups, last_segment, last_sequence, is_pending: false }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;

    /// The cell's layout does not drift, and it applies only to the incarnation that wrote it.
    #[tokio::test]
    async fn golden_cell() {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        let quarantine = LogQuarantine {
            cause: "x".into(),
            groups: [GroupId(4)].into(),
            last_segment: 3,
            last_sequence: 258,
            is_pending: false,
        };
        save_quarantine(&disk, Incarnation(7), &quarantine).await.unwrap();
        let cell = disk.read_cell("quarantine").unwrap().unwrap();
        assert_eq!(cell[0], 1);
        assert_eq!(cell[5..21], 7_u128.to_le_bytes());
        assert_eq!(cell[21..37], [3, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(cell[37..], [1, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, b'x']);
        assert_eq!(load_quarantine(&disk, Some(Incarnation(7))).await.unwrap(), quarantine);
        assert_eq!(load_quarantine(&disk, Some(Incarnation(8))).await.unwrap(), LogQuarantine::default());
    }
}
