//! Collects into B-trees without compiling a sort for each call.
//!
//! `collect` and `from` sort the items and load them in bulk, and each type of iterator gets its own copy of all that code. These
//! methods insert one item at a time. Keep `collect` for a large tree that stays in memory: bulk loading leaves its nodes full.

use std::collections::{BTreeMap, BTreeSet};

/// Collects by inserting.
pub trait CollectBTree: IntoIterator + Sized {
    /// The pairs as a map. Of equal keys, the last one's value stays, as with `collect`.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: IntoIterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }

    /// The items as a set.
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item);
        }
        set
    }
}

impl<I: IntoIterator> CollectBTree for I {}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        /// The trees equal those of `collect`, also with repeated keys.
        #[test]
        fn trees_equal_collected_ones(pairs: Vec<(u8, bool)>) {
            assert_eq!(pairs.clone().collect_map(), BTreeMap::from_iter(pairs.clone()));
            assert_eq!(pairs.clone().collect_set(), BTreeSet::from_iter(pairs));
        }
    }
}
