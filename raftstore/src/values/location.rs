//! Where a value is in its replica's files, and the layout of those.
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

const OFFSET_BITS: u32 = 26;

/// Every record begins below this offset.
const OFFSET_END: u64 = 1 << OFFSET_BITS;

/// The bytes of a record before its value.
pub(crate) const HEADER_BYTES: usize = 4;

/// Tells a file from others of its name. Under two different ids, the same bytes never have the same checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueFileId(pub(crate) u32);

impl ValueFileId {
    /// That of all files of level 4.
    pub(crate) const NONE: Self = Self(0);
}

/// The place of a record. It has seven bytes, so that it fits beside an enum's tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueAddress([u8; 7]);

/// A value in a file of its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueLocation {
    /// Its record.
    pub address: ValueAddress,
    /// Its length in bytes.
    pub length: u32,
}

impl ValueAddress {
    /// The address that [`to_bits`](Self::to_bits) returned; `None` if `bits` is too large for one.
    pub fn from_bits(bits: u64) -> Option<Self> {
        let [low @ .., high] = bits.to_le_bytes();
        (high == 0).then_some(Self(low))
    }

    /// The address as a snapshot stores it.
    pub fn to_bits(self) -> u64 {
        let mut bytes = [0; 8];
        bytes[..7].copy_from_slice(&self.0);
        u64::from_le_bytes(bytes)
    }

    pub(crate) fn new(file: u32, offset: u64) -> Self {
        assert!(offset < OFFSET_END, "a full value file takes no further record: {offset}");
        Self::from_bits(u64::from(file) << OFFSET_BITS | offset)
            .expect("a disk has fewer than 2^30 value files")
    }

    fn checksum(self, file: ValueFileId, value: &[u8]) -> [u8; HEADER_BYTES] {
        let mut hasher = crc32fast::Hasher::new_with_initial(file.0);
        hasher.update(&self.0);
        hasher.update(value);
        hasher.finalize().to_le_bytes()
    }

    /// Appends the record of `value` at this address.
    pub(crate) fn encode_record(self, file: ValueFileId, value: &[u8], into: &mut Vec<u8>) {
        into.extend_from_slice(&self.checksum(file, value));
        into.extend_from_slice(value);
    }
}

impl ValueLocation {
    pub(crate) fn file(self) -> u32 {
        (self.address.to_bits() >> OFFSET_BITS) as u32
    }

    pub(crate) fn offset(self) -> u64 {
        self.address.to_bits() % OFFSET_END
    }

    pub(crate) fn record_bytes(self) -> usize {
        HEADER_BYTES + self.length as usize
    }

    /// Whether `record` is what was written here.
    pub(crate) fn is_intact(self, file: ValueFileId, record: &[u8]) -> bool {
        record
            .split_first_chunk()
            .is_some_and(|(checksum, value)| *checksum == self.address.checksum(file, value))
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
        location.address.encode_record(id, b"ab", &mut record);
        assert_eq!((location.address.to_bits(), location.file(), location.offset()), (7 << 26 | 300, 7, 300));
        assert_eq!(record, [&crc32fast::hash(b"\x2c\x01\0\x1c\0\0\0ab").to_le_bytes()[..], b"ab"].concat());
        assert!(
            location.is_intact(id, &record)
                && !location.is_intact(id, &record[..5])
                && !location.is_intact(id, &[0; 6])
        );
        assert!(!at(8, 300).is_intact(id, &record) && !at(7, 306).is_intact(id, &record));
        assert_eq!(ValueAddress::from_bits(1 << 56), None);
        assert_eq!(value_file_name(GroupId(1), 7), "values-g1-00000007");
        assert_eq!(["values-g1-00000007", "snap-g1-00000007"].map(parse_value_file_name), [Some(7), None]);
    }

    /// A record of level 5 keeps its layout, and is intact only in a file with its id.
    #[test]
    fn a_record_belongs_to_its_file() {
        let (location, mut record) =
            (ValueLocation { address: ValueAddress::new(7, 300), length: 2 }, Vec::new());
        location.address.encode_record(ValueFileId(9), b"ab", &mut record);
        assert_eq!(record, [174, 75, 139, 73, b'a', b'b']);
        assert_eq!([9, 8, 0].map(|id| location.is_intact(ValueFileId(id), &record)), [true, false, false]);
    }
}
