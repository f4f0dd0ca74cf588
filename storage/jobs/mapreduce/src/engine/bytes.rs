//! Numbers derived from lines: a hash for partitioning, and a prefix that decides most comparisons. All machines of a job must
//! agree on [`hash`], so a test pins its values.

const SEED: u64 = 0x9e37_79b9_7f4a_7c15;
const FIRST: u64 = 0xa076_1d64_78bd_642f;
const SECOND: u64 = 0xe703_7ed1_a0b4_28db;

/// The first eight bytes as a number that sorts as they do, padded with zeros.
#[inline]
pub(crate) fn sort_prefix(line: &[u8]) -> u64 {
    if let Some(first) = line.first_chunk::<8>() {
        return u64::from_be_bytes(*first);
    }
    let length = line.len();
    if let (Some(first), Some(last)) = (line.first_chunk::<4>(), line.last_chunk::<4>()) {
        // Overlapping bytes are equal in both halves.
        return u64::from(u32::from_be_bytes(*first)) << 32
            | u64::from(u32::from_be_bytes(*last)) << (8 * (8 - length));
    }
    let at = |place: usize| u64::from(line[place]) << (56 - 8 * place);
    if length == 0 { 0 } else { at(0) | at(length / 2) | at(length - 1) }
}

/// A 64-bit hash that depends on every byte and on the length.
#[inline]
pub(crate) fn hash(line: &[u8]) -> u64 {
    let mut state = SEED ^ line.len() as u64;
    let (words, _) = line.as_chunks::<8>();
    for word in words {
        state = folded_multiply(state ^ u64::from_le_bytes(*word), FIRST);
    }
    // The last eight bytes, which the loop may have seen in part, or all of a short line.
    let rest = line.last_chunk::<8>().map_or_else(|| sort_prefix(line), |last| u64::from_le_bytes(*last));
    folded_multiply(state ^ rest, SECOND)
}

#[inline]
fn folded_multiply(left: u64, right: u64) -> u64 {
    let product = u128::from(left) * u128::from(right);
    product as u64 ^ (product >> 64) as u64
}

/// Maps a hash to one of `partitions`.
#[inline]
pub(crate) fn partition_for_hash(hash: u64, partitions: u32) -> u32 {
    ((u128::from(hash) * u128::from(partitions)) >> 64) as u32
}

/// The text before the first tab, or the whole line if it has none.
#[inline]
pub(crate) fn line_key(line: &[u8]) -> &[u8] {
    memchr::memchr(b'\t', line).map_or(line, |tab| &line[..tab])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lines with different prefixes sort as their prefixes do.
    #[test]
    fn prefixes_sort_like_lines() {
        let lines: [&[u8]; 12] = [
            b"",
            b"\x01",
            b"a",
            b"a\x01",
            b"ab",
            b"abc",
            b"abcd",
            b"abcde",
            b"abcdefg",
            b"abcdefgh",
            b"abd",
            b"\xff",
        ];
        assert!(lines.is_sorted_by_key(|line| sort_prefix(line)));
        assert_eq!(sort_prefix(b"abcdefg"), u64::from_be_bytes(*b"abcdefg\0"));
        assert_eq!(sort_prefix(b"abcde"), u64::from_be_bytes(*b"abcde\0\0\0"));
        assert_eq!(sort_prefix(b"ab"), u64::from_be_bytes(*b"ab\0\0\0\0\0\0"));
    }

    /// Partitioning is stable across builds, and spreads keys over all partitions.
    #[test]
    fn partitioning_is_stable() {
        assert_eq!(
            [hash(b""), hash(b"the"), hash(b"mapreduce!")],
            [599_253_049_823_791_284, 12_935_948_184_020_140_280, 12_239_545_712_007_728_399]
        );
        let mut shares = [0; 7];
        (0..7_000).for_each(|number: u32| {
            shares[partition_for_hash(hash(number.to_string().as_bytes()), 7) as usize] += 1
        });
        assert!(shares.iter().all(|share| (800..1_200).contains(share)), "{shares:?}");
    }
}
