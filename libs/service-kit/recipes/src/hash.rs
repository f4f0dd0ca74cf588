//! A hash that is stable across processes and builds, so that they agree on a key's owner without coordination.

/// Hashes `key` with the seed `of`. In rendezvous hashing, where the highest value wins, keys spread evenly and only a
/// departing member's keys move.
pub fn stable_hash(key: &[u8], of: u64) -> u64 {
    // FNV-1a, then the SplitMix64 finalizer to spread similar keys.
    let seed = 0xcbf2_9ce4_8422_2325_u64;
    let sum = key.iter().fold(seed, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3));
    let mixed = sum.wrapping_add(of.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values never change, and similar keys spread evenly.
    #[test]
    fn hashes_are_stable_and_uniform() {
        assert_eq!(stable_hash(b"web/1", 2), 0xa2d7_586d_b204_1a6d);
        let mut won = [0; 5];
        for key in 0..10_000 {
            let key = format!("web/{key}");
            let winner = (0..5).max_by_key(|of| stable_hash(key.as_bytes(), *of)).unwrap_or_default();
            won[usize::try_from(winner).unwrap()] += 1;
        }
        assert!(won.iter().all(|count| (1_800..2_200).contains(count)), "{won:?}");
    }
}
