//! Writes the numbers and strings of the RDB format.

use bytes::Bytes;

#[derive(Default)]
pub(crate) struct RdbWriter(Vec<u8>);

impl RdbWriter {
    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(super) fn length(&mut self, length: u64) -> &mut Self {
        match length {
            ..0x40 => self.raw(&[length as u8]),
            0x40..0x4000 => self.raw(&(0x4000 | length as u16).to_be_bytes()),
            0x4000..=0xffff_ffff => self.raw(&[0x80]).raw(&(length as u32).to_be_bytes()),
            _ => self.raw(&[0x81]).raw(&length.to_be_bytes()),
        }
    }

    pub(crate) fn string(&mut self, string: &[u8]) -> &mut Self {
        self.length(string.len() as u64).raw(string)
    }

    /// The number of items, and each item.
    pub(super) fn sequence<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        write: impl Fn(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let items = items.into_iter();
        self.length(items.len() as u64);
        items.fold(self, write)
    }

    /// The payload, with its footer.
    pub(crate) fn finish(mut self, version: u16) -> Bytes {
        let checksum = payload_checksum(&self.raw(&version.to_le_bytes()).0);
        self.raw(&checksum);
        self.0.into()
    }
}

pub(super) fn payload_checksum(bytes: &[u8]) -> [u8; 8] {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Redis, bytes).to_le_bytes()
}
