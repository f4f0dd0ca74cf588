//! A snapshot's metadata outside its tables, and the tables' names.
//!
//! ```text
//! manifest   version u8 (1) · number u64 · meta (see codec) · parts u32 · values u64 · pieces u64 · bytes u64
//!            version 2, for a snapshot that refers to value files, adds: their values' bytes u64 · count u32 · numbers u32
//!            version 3, from level 5 on, has each file's id u32 after its number, and ends with the snapshot's id u32
//! ```

use crate::codec::{DecodeError, decode_snapshot_meta, encode_snapshot_meta, take_u8, take_u32, take_u64};
use crate::types::SnapshotMeta;
use crate::values::location::ValueFileId;
use bytes::{BufMut, Bytes};
use proto::GroupId;

const VERSION: u8 = 1;
const VALUE_FILES_VERSION: u8 = 2;
const FILE_IDS_VERSION: u8 = 3;

/// Describes a complete snapshot.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SnapshotManifest {
    /// Rises with each snapshot of the group.
    pub(crate) number: u64,
    /// Drawn at random, and covered by the checksums in its tables, so that no other snapshot's pass for them. 0 below level 5.
    pub(crate) id: u32,
    pub(crate) meta: SnapshotMeta,
    pub(crate) parts: u32,
    /// Values in all parts.
    pub(crate) values: u64,
    pub(crate) pieces: u64,
    /// Bytes in all chunks.
    pub(crate) bytes: u64,
    /// The numbers and ids of the value files that the chunks refer to.
    pub(crate) value_files: Vec<(u32, ValueFileId)>,
    /// The bytes of the values that they refer to.
    pub(crate) value_file_bytes: u64,
}

impl SnapshotManifest {
    /// The oldest version that can describe the snapshot.
    fn version(&self) -> u8 {
        if self.id != 0 || self.value_files.iter().any(|(_, id)| *id != ValueFileId::NONE) {
            return FILE_IDS_VERSION;
        }
        if self.value_files.is_empty() { VERSION } else { VALUE_FILES_VERSION }
    }

    pub(crate) fn encode(&self, into: &mut Vec<u8>) {
        let version = self.version();
        into.put_u8(version);
        into.put_u64_le(self.number);
        encode_snapshot_meta(into, &self.meta);
        into.put_u32_le(self.parts);
        into.put_u64_le(self.values);
        into.put_u64_le(self.pieces);
        into.put_u64_le(self.bytes);
        if version >= VALUE_FILES_VERSION {
            into.put_u64_le(self.value_file_bytes);
            into.put_u32_le(self.value_files.len() as u32);
            for (number, id) in &self.value_files {
                into.put_u32_le(*number);
                if version >= FILE_IDS_VERSION {
                    into.put_u32_le(id.0);
                }
            }
        }
        if version >= FILE_IDS_VERSION {
            into.put_u32_le(self.id);
        }
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let version = take_u8(from, "manifest")?;
        if !(VERSION..=FILE_IDS_VERSION).contains(&version) {
            return Err(DecodeError { what: "manifest", why: "unknown version" });
        }
        let mut manifest = Self {
            number: take_u64(from, "manifest")?,
            meta: decode_snapshot_meta(from)?,
            parts: take_u32(from, "manifest")?,
            values: take_u64(from, "manifest")?,
            pieces: take_u64(from, "manifest")?,
            bytes: take_u64(from, "manifest")?,
            ..Self::default()
        };
        if version >= VALUE_FILES_VERSION {
            manifest.value_file_bytes = take_u64(from, "manifest")?;
            for _ in 0..take_u32(from, "manifest")? {
                let number = take_u32(from, "manifest")?;
                let id = if version >= FILE_IDS_VERSION {
                    ValueFileId(take_u32(from, "manifest")?)
                } else {
                    ValueFileId::NONE
                };
                manifest.value_files.push((number, id));
            }
        }
        if version >= FILE_IDS_VERSION {
            manifest.id = take_u32(from, "manifest")?;
        }
        if manifest.version() != version {
            return Err(DecodeError { what: "manifest", why: "it lacks what its version adds" });
        }
        Ok(manifest)
    }
}

/// The name of a part's table.
pub(crate) fn snapshot_part_table_name(group: GroupId, number: u64, part: u32) -> String {
    format!("snap-{group}-{number:08}-p{part:04}")
}

/// Parses the group, snapshot number and part from a table's name, if it names a part.
pub(crate) fn parse_table_name(name: &str) -> Option<(GroupId, u64, u32)> {
    let mut fields = name.strip_prefix("snap-g")?.splitn(3, '-');
    let group = fields.next()?.parse().ok()?;
    let number = fields.next()?.parse().ok()?;
    let part = fields.next()?.strip_prefix('p')?.parse().ok()?;
    Some((GroupId(group), number, part))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The layout does not drift, and what is written is read back.
    #[test]
    fn golden_bytes() {
        let manifest = SnapshotManifest {
            number: 7,
            meta: SnapshotMeta::default(),
            parts: 2,
            values: 3,
            pieces: 4,
            bytes: 5,
            ..SnapshotManifest::default()
        };
        let mut bytes = Vec::new();
        manifest.encode(&mut bytes);
        let want: &[u8] = &[
            1, 7, 0, 0, 0, 0, 0, 0, 0, // version, number
            0, 0, 0, 0, 0, 0, // meta: no log id, a membership of no configs and no nodes
            2, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0,
        ];
        assert_eq!(bytes, want);
        assert_eq!(SnapshotManifest::decode(&mut bytes.into()).as_ref(), Ok(&manifest));
        let (manifest, mut bytes) = (
            SnapshotManifest { value_files: vec![(9, ValueFileId::NONE)], value_file_bytes: 6, ..manifest },
            Vec::new(),
        );
        manifest.encode(&mut bytes);
        assert_eq!(bytes, [&[2], &want[1..], &[6, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 9, 0, 0, 0]].concat());
        assert_eq!(SnapshotManifest::decode(&mut bytes.into()).as_ref(), Ok(&manifest));
        let (manifest, mut bytes) =
            (SnapshotManifest { id: 258, value_files: vec![(9, ValueFileId(8))], ..manifest }, Vec::new());
        manifest.encode(&mut bytes);
        assert_eq!(
            bytes,
            [&[3], &want[1..], &[6, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 9, 0, 0, 0, 8, 0, 0, 0, 2, 1, 0, 0]]
                .concat()
        );
        assert_eq!(SnapshotManifest::decode(&mut bytes.into()), Ok(manifest));
    }

    /// A part's name round-trips, and other names do not parse as one.
    #[test]
    fn names() {
        let name = snapshot_part_table_name(GroupId(12), 7, 3);
        assert_eq!(name, "snap-g12-00000007-p0003");
        assert_eq!(parse_table_name(&name), Some((GroupId(12), 7, 3)));
        for other in ["log-00000001", "snap-g1-1", "snap-gx-00000001-p0001", "snap-g1-00000001-0001"] {
            assert_eq!(parse_table_name(other), None, "{other}");
        }
    }
}
