//! The Bloom filter of a block's keys (`words.rs`).
//!
//! Each filter is cut into [`STRIPES`] equal parts, and a key's lowest four bits choose its part. A segment stores the same
//! part of all its blocks together, as a **stripe**, so that looking a key up in a whole segment reads one stripe.
//!
//! Probe `i` of a key tests bit `(high + i * step) * bits >> 32` of the part, counted from the lowest bit of the first byte.
//! `high` is the key's upper half and `step` its bits 4 to 35; their sum wraps at 32 bits.

use bincode::{Decode, Encode};
use foldhash::HashSet;
use std::f64::consts::LN_2;

pub(crate) const STRIPES: usize = 16;

/// About one block in a hundred is then read in vain.
const BITS_PER_KEY: usize = 10;

const PROBES_MAX: u8 = 7;

/// [`BlockKeys`] remembers two to this power of recent keys, and passes on so many others at a time.
const RECENT_KEY_BITS: u32 = 11;
const PENDING_KEYS_MAX: usize = 256;

/// The distinct keys of a block. Most words repeat a recent one, but unpredictably, so those are dropped without a branch.
pub(crate) struct BlockKeys {
    /// By their top bits.
    recent: Box<[u64; 1 << RECENT_KEY_BITS]>,
    pending: Box<[u64; PENDING_KEYS_MAX]>,
    pending_count: usize,
    distinct: HashSet<u64>,
}

impl Default for BlockKeys {
    fn default() -> Self {
        let (recent, pending) = (Box::new([0; _]), Box::new([0; _]));
        let mut keys = Self { recent, pending, pending_count: 0, distinct: HashSet::default() };
        keys.clear();
        keys
    }
}

impl BlockKeys {
    pub(crate) fn clear(&mut self) {
        // No key that belongs in a place equals what it holds now.
        self.recent.fill(0);
        self.recent[0] = u64::MAX;
        self.pending_count = 0;
        self.distinct.clear();
    }

    #[inline(always)]
    pub(crate) fn insert(&mut self, key: u64) {
        let recent =
            std::mem::replace(&mut self.recent[(key >> (u64::BITS - RECENT_KEY_BITS)) as usize], key);
        self.pending[self.pending_count] = key;
        self.pending_count += usize::from(recent != key);
        if self.pending_count == PENDING_KEYS_MAX {
            self.distinct();
        }
    }

    pub(crate) fn distinct(&mut self) -> &HashSet<u64> {
        self.distinct.extend(&self.pending[..std::mem::take(&mut self.pending_count)]);
        &self.distinct
    }
}

/// Where a block's filter is in each stripe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WordFilter {
    offset: u32,
    bytes: u32,
    probes: u8,
}

impl WordFilter {
    /// Appends the filter of `keys` to `stripes`. Rather than exceed `bytes_max`, it rules out fewer blocks.
    pub(crate) fn append(keys: &HashSet<u64>, bytes_max: usize, stripes: &mut [Vec<u8>; STRIPES]) -> Self {
        let bytes = ((keys.len() * BITS_PER_KEY / 8).min(bytes_max) / STRIPES).max(1);
        let bits_per_key = (bytes * STRIPES * 8) as f64 / keys.len().max(1) as f64;
        let probes = ((bits_per_key * LN_2).round() as u8).clamp(1, PROBES_MAX);
        let offset = stripes[0].len();
        let filter = Self { offset: offset as u32, bytes: bytes as u32, probes };
        stripes.iter_mut().for_each(|stripe| stripe.resize(offset + bytes, 0));
        for &key in keys {
            let stripe = &mut stripes[stripe_of(key)];
            filter.probes(key).for_each(|(byte, mask)| stripe[byte] |= mask);
        }
        filter
    }

    /// False only if the block lacks `key`. `stripe` is the one that [`stripe_of`] names.
    pub(crate) fn may_contain(self, stripe: &[u8], key: u64) -> bool {
        self.probes(key).all(|(byte, mask)| stripe.get(byte).is_none_or(|bits| bits & mask != 0))
    }

    fn probes(self, key: u64) -> impl Iterator<Item = (usize, u8)> {
        let (high, step) = ((key >> 32) as u32, (key >> 4) as u32);
        (0..u32::from(self.probes)).map(move |probe| {
            let fraction = u64::from(high.wrapping_add(probe.wrapping_mul(step)));
            let bit = (fraction * u64::from(self.bytes)) >> (32 - 3);
            (self.offset as usize + (bit / 8) as usize, 1 << (bit % 8))
        })
    }
}

pub(crate) fn stripe_of(key: u64) -> usize {
    key as usize % STRIPES
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No key is lost, not even one that equals an empty place or a key of the previous block.
    #[test]
    fn block_keys_are_complete() {
        let spread = (0..20_000_u64).map(|number| (number % 3_000).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let all = Vec::from_iter([0, u64::MAX].into_iter().chain(spread));
        let mut keys = BlockKeys::default();
        for _ in 0..2 {
            all.iter().for_each(|key| keys.insert(*key));
            assert_eq!(*keys.distinct(), all.iter().copied().collect());
            keys.clear();
        }
    }
}
