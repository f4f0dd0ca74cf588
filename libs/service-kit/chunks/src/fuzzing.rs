//! A chunk's file from a damaged disk. A header that decodes encodes to the same bytes.

use crate::blob;
use crate::format::{ChunkHeader, HEADER_BYTES};

/// Panics if the input shows a fault.
pub fn check(input: &[u8]) {
    let mut file = input.to_vec();
    // Without the right checksum, no input would reach the fields.
    if let Some(header) = file.get_mut(..HEADER_BYTES) {
        let (fields, checksum) = header.split_at_mut(HEADER_BYTES - 4);
        checksum.copy_from_slice(&crc32fast::hash(fields).to_le_bytes());
    }
    let Ok(header) = ChunkHeader::decode(&file) else { return };
    let (encoded, data) = file.split_at(HEADER_BYTES);
    assert_eq!(header.encode(), encoded);
    if header.verify(0, blob::CHUNK_BYTES, data).is_ok() {
        assert_eq!(data.len(), header.length as usize);
    }
}
