//! The layout of a replica's value files.
//!
//! ```text
//! file      `values-g1-00000007` is file 7 of the node, and belongs to group 1: record after record
//!           from level 5 on, the first has an empty value
//! record    CRC-32 u32 · value
//! address   56 bits: the file's number (30) · the record's offset (26)
//! ```
//!
//! The CRC also covers the address, so a misplaced record is detected like a damaged one. Keys and lengths are in the snapshot.
//! The CRC starts from the file's id, which is in the snapshot's manifest, so the same holds for a record of another replica's file.

use proto::GroupId;
use raftstore_machine::{VALUE_HEADER_BYTES, ValueAddress, ValueLocation};

/// Tells a file from others of its name. Under two different ids, the same bytes never have the same checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueFileId(pub(crate) u32);

impl ValueFileId {
    /// That of all files of level 4.
    pub(crate) const NONE: Self = Self(0);

    /// Appends the record of `value` at `address` of this file.
    pub(crate) fn encode_record(self, address: ValueAddress, value: &[u8], into: &mut Vec<u8>) {
        into.extend_from_slice(&self.checksum(address, value));
        into.extend_from_slice(value);
    }

    /// Whether `record` is what was written at `location` of this file.
    pub(crate) fn is_intact(self, location: ValueLocation, record: &[u8]) -> bool {
        record
            .split_first_chunk()
            .is_some_and(|(checksum, value)| *checksum == self.checksum(location.address, value))
    }

    fn checksum(self, address: ValueAddress, value: &[u8]) -> [u8; VALUE_HEADER_BYTES] {
        let [address @ .., _] = address.to_bits().to_le_bytes();
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(&address);
        hasher.update(value);
        hasher.finalize().to_le_bytes()
    }
}

pub(crate) fn value_file_name(group: GroupId, number: u32) -> String {
    format!("values-{group}-{number:08}")
}

/// The number of the value file that has this name, if it is one.
pub(crate) fn parse_value_file_name(name: &str) -> Option<u32> {
    name.strip_prefix("values-g")?.split_once('-')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The layout does not drift, and a record is intact only whole and at its own address.
    #[test]
    fn golden_bytes() {
        let at = |file, offset| ValueLocation { address: ValueAddress::new(file, offset), length: 2 };
        let (location, mut record) = (at(7, 300), Vec::new());
        let id = ValueFileId::NONE;
        id.encode_record(location.address, b"ab", &mut record);
        assert_eq!((location.address.to_bits(), location.file(), location.offset()), (7 << 26 | 300, 7, 300));
        assert_eq!(record, [&crc32fast::hash(b"\x2c\x01\0\x1c\0\0\0ab").to_le_bytes()[..], b"ab"].concat());
        assert!(
            id.is_intact(location, &record)
                && !id.is_intact(location, &record[..5])
                && !id.is_intact(location, &[0; 6])
        );
        assert!(!id.is_intact(at(8, 300), &record) && !id.is_intact(at(7, 306), &record));
        assert_eq!(ValueAddress::from_bits(1 << 56), None);
        assert_eq!(value_file_name(GroupId(1), 7), "values-g1-00000007");
        assert_eq!(["values-g1-00000007", "snap-g1-00000007"].map(parse_value_file_name), [Some(7), None]);
    }

    /// A record of level 5 keeps its layout, and is intact only in a file with its id.
    #[test]
    fn a_record_belongs_to_its_file() {
        let (location, mut record) =
            (ValueLocation { address: ValueAddress::new(7, 300), length: 2 }, Vec::new());
        ValueFileId(9).encode_record(location.address, b"ab", &mut record);
        assert_eq!(record, [174, 75, 139, 73, b'a', b'b']);
        assert_eq!([9, 8, 0].map(|id| ValueFileId(id).is_intact(location, &record)), [true, false, false]);
    }
}
