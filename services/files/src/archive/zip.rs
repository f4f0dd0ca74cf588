//! The records of an uncompressed ZIP archive that is written as a stream, without the ZIP64 extension.
//!
//! Each file is a local header, its bytes, and a data descriptor with their CRC-32. The central directory follows the last file.

use bytes::{BufMut, Bytes};
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Version 2.0, from Unix: `unzip` converts the names of other systems from a DOS code page.
const VERSION_MADE_BY: u16 = 0x0314;
const VERSION_NEEDED: u16 = 20;
/// A data descriptor follows, and the name is UTF-8.
const FLAGS: u16 = 0x0808;
const METHOD_STORED: u16 = 0;
const FILE_MODE: u32 = 0o100_644;

const LOCAL_HEADER_BYTES: u32 = 30;
const DESCRIPTOR_BYTES: u32 = 16;

/// A file in an archive.
pub(super) struct ZipEntry {
    /// Shorter than 64 KiB.
    pub name: String,
    pub size: u32,
    pub modified_ms: u64,
}

/// The index at an archive's end. The caller keeps the archive below 4 GiB and 65,535 files.
#[derive(Default)]
pub(super) struct CentralDirectory {
    records: Vec<u8>,
    count: u16,
    /// Where the next local header starts.
    offset: u32,
}

impl ZipEntry {
    pub(super) fn local_header(&self) -> Bytes {
        let mut header = b"PK\x03\x04".to_vec();
        self.put_common_fields(&mut header, 0);
        header.put_slice(self.name.as_bytes());
        header.into()
    }

    fn put_common_fields(&self, record: &mut Vec<u8>, crc: u32) {
        [VERSION_NEEDED, FLAGS, METHOD_STORED].into_iter().for_each(|field| record.put_u16_le(field));
        [dos_time(self.modified_ms), crc, self.size, self.size]
            .into_iter()
            .for_each(|field| record.put_u32_le(field));
        record.put_u16_le(self.name.len() as u16);
        // No extra field.
        record.put_u16_le(0);
    }
}

impl CentralDirectory {
    /// Lists a file whose bytes have been sent, and returns its data descriptor.
    pub(super) fn add(&mut self, entry: &ZipEntry, crc: u32) -> Bytes {
        self.records.put_slice(b"PK\x01\x02");
        self.records.put_u16_le(VERSION_MADE_BY);
        entry.put_common_fields(&mut self.records, crc);
        // No comment, the first disk, no internal attributes.
        self.records.put_bytes(0, 6);
        self.records.put_u32_le(FILE_MODE << 16);
        self.records.put_u32_le(self.offset);
        self.records.put_slice(entry.name.as_bytes());
        self.count += 1;
        self.offset += LOCAL_HEADER_BYTES + entry.name.len() as u32 + entry.size + DESCRIPTOR_BYTES;
        [*b"PK\x07\x08", crc.to_le_bytes(), entry.size.to_le_bytes(), entry.size.to_le_bytes()]
            .concat()
            .into()
    }

    /// The archive's last bytes.
    pub(super) fn finish(self) -> Bytes {
        let Self { mut records, count, offset } = self;
        let length = records.len() as u32;
        records.put_slice(b"PK\x05\x06");
        // One disk, which has all files.
        [0, 0, count, count].into_iter().for_each(|field| records.put_u16_le(field));
        records.put_u32_le(length);
        records.put_u32_le(offset);
        // No comment.
        records.put_u16_le(0);
        records.into()
    }
}

/// The date in the upper half and the time in the lower, in UTC.
fn dos_time(unix_ms: u64) -> u32 {
    let time = TimeZone::UTC.to_datetime(Timestamp::from_millisecond(unix_ms as i64).unwrap_or_default());
    let year = (time.year() - 1980).clamp(0, 127) as u32;
    let fields =
        [(time.month(), 21), (time.day(), 16), (time.hour(), 11), (time.minute(), 5), (time.second() / 2, 0)];
    fields.into_iter().fold(year << 25, |packed, (field, shift)| packed | ((field as u32) << shift))
}
