//! A HyperLogLog in Redis' string format, with Redis' hash, so that a migrated key goes on counting the same elements.
//!
//! A header of 16 bytes holds `HYLL`, the encoding and a cached count. The dense encoding packs 16,384 registers of six bits. The
//! sparse one has runs: `00xxxxxx` and `01xxxxxx xxxxxxxx` of zeros, and `1vvvvvxx` of a value. All fields are one too small.

use crate::error::{CommandError, reject_command};
use std::ops::Range;

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;

/// The hash's bits after the index; a register is at most one more.
const RANK_BITS: usize = 50;

/// Redis' default `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3_000;
const SPARSE_VALUE_MAX: u8 = 32;

/// The header ends with the cached count, little-endian. Its highest bit marks it as stale.
const COUNT_BYTES: Range<usize> = 8..16;
const STALE: u64 = 1 << 63;

const NOT_A_SKETCH: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT: &str = "INVALIDOBJ Corrupted HLL object detected";

/// See the [module](self).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HyperLogLog {
    /// The dense encoding and a spare byte, so that each register lies within two bytes.
    packed: Vec<u8>,
    is_dense: bool,
    /// As in the header. A stale count stays there, as it does in Redis.
    cached_count: u64,
}

impl Default for HyperLogLog {
    fn default() -> Self {
        Self { packed: vec![0; DENSE_BYTES + 1], is_dense: false, cached_count: STALE }
    }
}

impl HyperLogLog {
    pub(crate) fn decode(string: &[u8]) -> Result<Self, CommandError> {
        let sketch = match string.split_first_chunk::<16>() {
            Some(([b'H', b'Y', b'L', b'L', 0, ..], dense)) if dense.len() == DENSE_BYTES => {
                Self { packed: [dense, &[0]].concat(), is_dense: true, cached_count: STALE }
            }
            Some(([b'H', b'Y', b'L', b'L', 1, ..], runs)) => {
                Self::from_runs(runs).map_or_else(|| reject_command(CORRUPT), Ok)?
            }
            _ => return reject_command(NOT_A_SKETCH),
        };
        Ok(Self { cached_count: read_cached_count(string).unwrap_or(STALE), ..sketch })
    }

    fn from_runs(runs: &[u8]) -> Option<Self> {
        let (mut sketch, mut start, mut bytes) = (Self::default(), 0, runs.iter());
        while let Some(&byte) = bytes.next() {
            let (value, further) = match byte >> 6 {
                0 => (0, usize::from(byte)),
                1 => (0, usize::from(u16::from_be_bytes([byte & 0x3f, *bytes.next()?]))),
                _ => ((byte >> 2 & 0x1f) + 1, usize::from(byte & 3)),
            };
            let end = Some(start + further + 1).filter(|end| *end <= REGISTERS)?;
            if value > 0 {
                for index in start..end {
                    sketch.raise(index, value);
                }
            }
            start = end;
        }
        (start == REGISTERS).then_some(sketch)
    }

    /// The count is marked as stale.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let runs = if self.is_dense { None } else { self.to_runs() };
        let body = runs.as_deref().unwrap_or(&self.packed[..DENSE_BYTES]);
        let count = (self.cached_count | STALE).to_le_bytes();
        [b"HYLL", &[u8::from(runs.is_some()), 0, 0, 0][..], &count, body].concat()
    }

    /// `None` if the sketch has outgrown the sparse encoding.
    fn to_runs(&self) -> Option<Vec<u8>> {
        let mut runs = Vec::new();
        for run in Vec::from_iter(self.registers()).chunk_by(u8::eq) {
            match (run[0], run.len() - 1) {
                (0, further @ ..64) => runs.push(further as u8),
                (0, further) => runs.extend((0x4000 | further as u16).to_be_bytes()),
                (value @ ..=SPARSE_VALUE_MAX, _) => {
                    runs.extend(run.chunks(4).map(|part| 0x80 | (value - 1) << 2 | (part.len() as u8 - 1)));
                }
                _ => return None,
            }
        }
        (16 + runs.len() <= SPARSE_BYTES_MAX).then_some(runs)
    }

    /// Returns whether the sketch has changed.
    pub(super) fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur_hash_64a(element);
        let rank = (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() + 1;
        self.raise(hash as usize % REGISTERS, rank as u8)
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.is_dense |= other.is_dense;
        for (index, value) in other.registers().enumerate().filter(|(_, value)| *value > 0) {
            self.raise(index, value);
        }
    }

    /// The cached count if it is valid, or else the estimate.
    pub(super) fn count(&self) -> i64 {
        i64::try_from(self.cached_count).unwrap_or_else(|_| self.estimate())
    }

    /// The improved raw estimate of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).
    pub(crate) fn estimate(&self) -> i64 {
        let (mut histogram, size) = ([0.0; 64], REGISTERS as f64);
        self.registers().for_each(|value| histogram[usize::from(value)] += 1.0);
        let saturated = size * tau(1.0 - histogram[RANK_BITS + 1] / size);
        let sum = histogram[1..=RANK_BITS].iter().rfold(saturated, |sum, count| (sum + count) / 2.0);
        (size * size / (2.0 * std::f64::consts::LN_2 * (sum + size * sigma(histogram[0] / size)))).round()
            as i64
    }

    fn registers(&self) -> impl Iterator<Item = u8> {
        (0..REGISTERS).map(|index| self.register(index))
    }

    fn register(&self, index: usize) -> u8 {
        let (byte, shift) = (index * 6 / 8, index * 6 % 8);
        (u16::from_le_bytes([self.packed[byte], self.packed[byte + 1]]) >> shift) as u8 & 0x3f
    }

    /// Returns whether the register was below `value`.
    fn raise(&mut self, index: usize, value: u8) -> bool {
        let (before, byte, shift) = (self.register(index), index * 6 / 8, index * 6 % 8);
        let [low, high] = (u16::from(before ^ before.max(value)) << shift).to_le_bytes();
        self.packed[byte] ^= low;
        self.packed[byte + 1] ^= high;
        self.cached_count |= if before < value { STALE } else { 0 };
        before < value
    }
}

pub(crate) fn has_stale_count(string: &[u8]) -> bool {
    read_cached_count(string).is_some_and(|count| count & STALE != 0)
}

/// The string with a valid count. The other bytes stay as they are, although they may not be the shortest encoding.
pub(super) fn with_cached_count(string: &[u8]) -> Result<Vec<u8>, CommandError> {
    let count = HyperLogLog::decode(string)?.count().to_le_bytes();
    Ok([&string[..COUNT_BYTES.start], &count, &string[COUNT_BYTES.end..]].concat())
}

fn read_cached_count(string: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(string.get(COUNT_BYTES)?.try_into().ok()?))
}

/// Further terms of Ertl's series are below the precision of `f64`.
const SERIES_TERMS: i32 = 30;

/// Corrects for the share of empty registers.
fn sigma(share: f64) -> f64 {
    let term = |k| share.powi(1 << k) * 2f64.powi(k - 1);
    if share == 1.0 { f64::INFINITY } else { share + (1..=SERIES_TERMS).map(term).sum::<f64>() }
}

/// Corrects for saturated registers, given the share of the others.
fn tau(share: f64) -> f64 {
    let term = |k| (1.0 - share.powf(0.5f64.powi(k))).powi(2) * 0.5f64.powi(k);
    (1.0 - share - (1..=SERIES_TERMS).map(term).sum::<f64>()) / 3.0
}

/// Austin Appleby's MurmurHash64A, with Redis' seed.
fn murmur_hash_64a(bytes: &[u8]) -> u64 {
    let multiply = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |word: u64| word ^ word >> 47;
    let (words, tail) = bytes.as_chunks::<8>();
    let mut hash = 0xadc8_3b19 ^ multiply(bytes.len() as u64);
    for word in words {
        hash = multiply(hash ^ multiply(fold(multiply(u64::from_le_bytes(*word)))));
    }
    if !tail.is_empty() {
        hash = multiply(hash ^ tail.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)));
    }
    fold(multiply(fold(hash)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The string is that of `PFADD key a b c` in Valkey 9.1. Its runs must cover exactly all registers.
    #[test]
    fn the_encoding_is_that_of_redis() {
        let mut sketch = HyperLogLog::default();
        assert_eq!([b"a", b"b", b"c", b"a"].map(|element| sketch.add(element)), [true, true, true, false]);
        let string = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80`\xf3\x80P\xb1\x84K\xfb\x80BZ";
        assert_eq!(sketch.encode(), string);
        for corrupt in [&string[..25], &[&string[..], b"\x80"].concat()] {
            assert_eq!(HyperLogLog::decode(corrupt), reject_command(CORRUPT));
        }
    }

    /// Estimates stay within three standard errors, through both encodings.
    #[test]
    fn estimates_are_close() {
        let mut sketch = HyperLogLog::default();
        for count in 0..=1u32 << 17 {
            if count.count_ones() <= 1 {
                sketch = HyperLogLog::decode(&sketch.encode()).unwrap();
                assert!(sketch.estimate().abs_diff(count.into()) <= u64::from(count / 41), "{count}");
                assert_eq!(sketch.is_dense, count > 1_024);
            }
            sketch.add(count.to_string().as_bytes());
        }
    }
}
