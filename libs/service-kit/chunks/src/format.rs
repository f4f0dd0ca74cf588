//! The layout of a chunk's file. The node that receives an upload computes the checksums, so they cover the way to the disks too.
//!
//! ```text
//! magic "flchunk" · version u8 · blob [16] · number u32 · length u32 · space u64 · 64 × block CRC-32 · header CRC-32 · data
//! ```
//! Numbers are little-endian. The header names its chunk, so a write that reached the wrong file is detected too.

use crate::blob::{BlobId, CHUNK_BYTES, ChunkId};
use bincode::{Decode, Encode};
use bytes::{Buf, BufMut};

/// The bytes that one checksum covers.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;

pub(crate) const HEADER_BYTES: usize = 44 + 4 * BLOCKS;

const BLOCKS: usize = CHUNK_BYTES / BLOCK_BYTES;

/// The magic and the format version.
const MAGIC: &[u8; 8] = b"flchunk\x01";

/// The identity of the space that holds a chunk's records. A space that was dropped and created again has another one, so the
/// records that it lacks prove nothing about older chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SpaceIncarnation(pub(crate) u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChunkHeader {
    pub(crate) chunk: ChunkId,
    /// Of the data; at most [`CHUNK_BYTES`].
    pub(crate) length: u32,
    pub(crate) space: SpaceIncarnation,
    checksums: [u32; BLOCKS],
}

impl ChunkHeader {
    pub(crate) fn new(chunk: ChunkId, space: SpaceIncarnation, data: &[u8]) -> Self {
        assert!(data.len() <= CHUNK_BYTES, "a chunk has at most {CHUNK_BYTES} bytes");
        let mut checksums = [0; BLOCKS];
        for (checksum, block) in checksums.iter_mut().zip(data.chunks(BLOCK_BYTES)) {
            *checksum = crc32fast::hash(block);
        }
        Self { chunk, length: data.len() as u32, space, checksums }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.put_slice(MAGIC);
        bytes.put_slice(&self.chunk.blob.0);
        bytes.put_u32_le(self.chunk.number);
        bytes.put_u32_le(self.length);
        bytes.put_u64_le(self.space.0);
        self.checksums.iter().for_each(|checksum| bytes.put_u32_le(*checksum));
        bytes.put_u32_le(crc32fast::hash(&bytes));
        bytes
    }

    /// The header at the start of `file`, or what is wrong with it.
    pub(crate) fn decode(file: &[u8]) -> Result<Self, &'static str> {
        let header = file.get(..HEADER_BYTES).ok_or("its header is cut short")?;
        let (fields, mut checksum) = header.split_at(HEADER_BYTES - 4);
        if crc32fast::hash(fields) != checksum.get_u32_le() {
            return Err("its header fails its checksum");
        }
        let mut fields = fields.strip_prefix(MAGIC).ok_or("its format is unknown")?;
        let chunk = ChunkId { blob: BlobId(fields.get_u128().to_be_bytes()), number: fields.get_u32_le() };
        let (length, space) = (fields.get_u32_le(), SpaceIncarnation(fields.get_u64_le()));
        if length as usize > CHUNK_BYTES {
            return Err("it is too long");
        }
        Ok(Self { chunk, length, space, checksums: std::array::from_fn(|_| fields.get_u32_le()) })
    }

    /// Checks that `data` is the chunk's bytes from `start` to `end`, which are block boundaries; `end` may exceed the chunk.
    pub(crate) fn verify(&self, start: usize, end: usize, data: &[u8]) -> Result<(), &'static str> {
        if data.len() != end.min(self.length as usize).saturating_sub(start) {
            return Err("its length differs from its header's");
        }
        let checksums = self.checksums.iter().skip(start / BLOCK_BYTES);
        let is_intact =
            data.chunks(BLOCK_BYTES).zip(checksums).all(|(block, sum)| crc32fast::hash(block) == *sum);
        if is_intact { Ok(()) } else { Err("a block fails its checksum") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk() -> ChunkId {
        ChunkId { blob: BlobId(*b"0123456789abcdef"), number: 2 }
    }

    /// The header's layout is stable. The checksum of "123456789" is CRC-32's check value.
    #[test]
    fn golden_header() {
        let header = ChunkHeader::new(chunk(), SpaceIncarnation(5), b"123456789");
        let bytes = header.encode();
        assert_eq!(bytes.len(), 300);
        assert_eq!(
            &bytes[..44],
            b"flchunk\x010123456789abcdef\x02\0\0\0\x09\0\0\0\x05\0\0\0\0\0\0\0\x26\x39\xf4\xcb"
        );
        assert_eq!(ChunkHeader::decode(&bytes), Ok(header));
    }

    /// Any flipped bit and any truncation of the header is detected.
    #[test]
    fn damaged_headers_are_rejected() {
        let bytes = ChunkHeader::new(chunk(), SpaceIncarnation(5), b"data").encode();
        for bit in 0..8 * bytes.len() {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(
                ChunkHeader::decode(&damaged).is_err() && ChunkHeader::decode(&bytes[..bit / 8]).is_err()
            );
        }
    }

    /// Damage fails the block that has it and no other, and so does a file that ends early.
    #[test]
    fn blocks_are_verified_separately() {
        let mut data: Vec<u8> = (0..2 * BLOCK_BYTES + 9).map(|at| (at % 251) as u8).collect();
        let header = ChunkHeader::new(chunk(), SpaceIncarnation(5), &data);
        assert_eq!(header.verify(0, CHUNK_BYTES, &data), Ok(()));
        assert!(header.verify(0, CHUNK_BYTES, &data[..2 * BLOCK_BYTES]).is_err());
        data[BLOCK_BYTES] ^= 1;
        let blocks = data.chunks(BLOCK_BYTES).enumerate();
        let intact =
            blocks.map(|(at, block)| header.verify(at * BLOCK_BYTES, (at + 1) * BLOCK_BYTES, block).is_ok());
        assert_eq!(intact.collect::<Vec<_>>(), [true, false, true]);
    }
}
