//! The cluster and node that a data directory belongs to.
//!
//! ```text
//! cell "identity"   version u8 (1) · CRC-32 of what follows u32 · node u64 · cluster: UTF-8 until the end
//!                   version 2 has a quarantine before the cluster
//! ```
//!
//! The cell has version 2 only while the directory holds a [quarantine](super::log::quarantine). A build that ignored that would
//! start the quarantined replicas empty, under their old ids. Every release refuses an identity of a later version.

use super::log::quarantine::LogQuarantine;
use crate::codec::{DecodeError, take_u8, take_u32, take_u64};
use crate::disk::{Disk, DiskError};
use crate::error::StorageError;
use bytes::{BufMut, Bytes};
use proto::NodeId;
use std::fmt;

/// The formats of a data directory as a whole.
const VERSION: u8 = 1;
const QUARANTINE_VERSION: u8 = 2;
const CELL: &str = "identity";

/// The cluster and node that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The cluster's name.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
}

impl fmt::Display for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of cluster {:?}", self.node, self.cluster)
    }
}

impl NodeIdentity {
    /// Compares this identity with the disk's; writes it where the disk is empty.
    pub(super) fn verify_or_write(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        if let Some(cell) = disk.read_cell(CELL)? {
            let (found, _) = Self::decode(cell)?;
            if found != *self {
                return Err(StorageError::Foreign { found: found.to_string(), wanted: self.to_string() });
            }
            return Ok(());
        }
        let missing = |beside: String| {
            let why = format!("it is missing, though there is {beside}");
            Err(DiskError::damaged(format!("cell {CELL}"), why).into())
        };
        if let Some(table) = disk.tables()?.first() {
            return missing(format!("table {table}"));
        }
        if let Some(mark) = disk.read_mark()?.filter(|mark| *mark > 0) {
            return missing(format!("a mark at record {mark}"));
        }
        // Write the mark first: an identity without a mark, once there are tables, means data loss.
        disk.write_mark(0)?;
        disk.sync_mark()?;
        Ok(disk.write_cell(CELL, &self.encode(&LogQuarantine::default()))?)
    }

    /// The owner of a disk that a node has used.
    pub(crate) fn load(disk: &dyn Disk) -> Result<Self, StorageError> {
        let cell = disk
            .read_cell(CELL)?
            .ok_or_else(|| DiskError::damaged(format!("cell {CELL}"), "it is missing"))?;
        Ok(Self::decode(cell)?.0)
    }

    /// The disk's quarantine; the default if it has none.
    pub(crate) fn load_quarantine(disk: &dyn Disk) -> Result<LogQuarantine, StorageError> {
        let Some(cell) = disk.read_cell(CELL)? else { return Ok(LogQuarantine::default()) };
        Ok(Self::decode(cell)?.1)
    }

    /// Replaces the disk's quarantine. One without groups leaves no trace.
    pub(crate) fn save_quarantine(disk: &dyn Disk, quarantine: &LogQuarantine) -> Result<(), StorageError> {
        Ok(disk.write_cell(CELL, &Self::load(disk)?.encode(quarantine))?)
    }

    fn encode(&self, quarantine: &LogQuarantine) -> Vec<u8> {
        let version = if quarantine.groups.is_empty() { VERSION } else { QUARANTINE_VERSION };
        let mut rest = Vec::new();
        rest.put_u64_le(self.node.0);
        if version == QUARANTINE_VERSION {
            quarantine.encode(&mut rest);
        }
        rest.put_slice(self.cluster.as_bytes());
        let mut cell = vec![version];
        cell.put_u32_le(crc32fast::hash(&rest));
        cell.put_slice(&rest);
        cell
    }

    fn decode(mut cell: Bytes) -> Result<(Self, LogQuarantine), StorageError> {
        let damaged = |why: String| StorageError::from(DiskError::damaged(format!("cell {CELL}"), why));
        let malformed = |error: DecodeError| damaged(error.to_string());
        let found = take_u8(&mut cell, CELL).map_err(malformed)?;
        if found > QUARANTINE_VERSION {
            return Err(StorageError::Version { found, known: QUARANTINE_VERSION });
        }
        if take_u32(&mut cell, CELL).map_err(malformed)? != crc32fast::hash(&cell) {
            return Err(damaged("checksum does not match".into()));
        }
        let node = NodeId(take_u64(&mut cell, CELL).map_err(malformed)?);
        let quarantine = match found {
            QUARANTINE_VERSION => LogQuarantine::decode(&mut cell).map_err(malformed)?,
            _ => LogQuarantine::default(),
        };
        let cluster = String::from_utf8(cell.to_vec()).map_err(|error| damaged(error.to_string()))?;
        Ok((Self { cluster, node }, quarantine))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The layout does not drift, and what is written is read back.
    #[test]
    fn golden_bytes() {
        let identity = NodeIdentity { cluster: "c".into(), node: NodeId(2) };
        let cell = identity.encode(&LogQuarantine::default());
        let rest = [2, 0, 0, 0, 0, 0, 0, 0, b'c'];
        assert_eq!(cell[0], 1);
        assert_eq!(cell[1..5], crc32fast::hash(&rest).to_le_bytes());
        assert_eq!(cell[5..], rest);
        assert_eq!(NodeIdentity::decode(cell.into()).unwrap().0, identity);

        let quarantine = LogQuarantine {
            cause: "x".into(),
            groups: [proto::GroupId(4)].into(),
            last_segment: 3,
            last_sequence: 258,
            is_pending: false,
        };
        let cell = identity.encode(&quarantine);
        assert_eq!((cell[0], &cell[5..13]), (2, &rest[..8]));
        assert_eq!(cell[13..29], [3, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(cell[29..], [1, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, b'x', b'c']);
        assert_eq!(NodeIdentity::decode(cell.into()).unwrap(), (identity, quarantine));
    }

    /// A newer format is distinguished from a corrupt cell.
    #[test]
    fn refusals() {
        let mut cell =
            NodeIdentity { cluster: "c".into(), node: NodeId(2) }.encode(&LogQuarantine::default());
        cell[0] = 3;
        let newer = NodeIdentity::decode(cell.clone().into()).unwrap_err();
        assert!(matches!(newer, StorageError::Version { found: 3, known: 2 }), "{newer}");
        cell[0] = 1;
        cell[9] ^= 1;
        let damaged = NodeIdentity::decode(cell.into()).unwrap_err();
        assert!(matches!(damaged, StorageError::Disk(DiskError::Damaged { .. })), "{damaged}");
    }
}
