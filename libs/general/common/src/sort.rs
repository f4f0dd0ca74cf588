//! A stable sort that is compiled once.
//!
//! The standard library compiles its whole sort again for each closure. This one sorts the items' indexes through a function
//! pointer, and then moves the items. It is slower by a constant factor, so a hot path keeps `sort_by` and says so.

use std::cmp::Ordering;

/// Stable sorts of a slice.
pub trait SortIndirect<T> {
    /// Like [`slice::sort_by`].
    fn sort_indirect_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn sort_indirect_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.sort_indirect_by(|one, other| key(one).cmp(&key(other)));
    }
}

impl<T> SortIndirect<T> for [T] {
    fn sort_indirect_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if let Some(sources) = sorted_indexes(self.len(), &mut |one, other| compare(&self[one], &self[other]))
        {
            permute(sources, &mut |one, other| self.swap(one, other));
        }
    }
}

/// For each position, the index of the item that belongs there; `None` if all are in place.
#[expect(clippy::disallowed_methods, reason = "this is the replacement")]
fn sorted_indexes(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Option<Vec<usize>> {
    if (1..len).all(|index| compare(index - 1, index).is_le()) {
        return None;
    }
    let mut indexes = Vec::from_iter(0..len);
    indexes.sort_by(|&one, &other| compare(one, other));
    Some(indexes)
}

/// Moves the item at `sources[position]` to each position, one cycle of the permutation at a time.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut position = start;
        loop {
            let source = std::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            swap(position, source);
            position = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        /// Items come in the order of their keys, and equal ones in the order that they had.
        #[test]
        fn the_sort_is_stable(keys in proptest::collection::vec(0..20u8, 0..100)) {
            let mut items = Vec::from_iter(keys.into_iter().zip(0..));
            let mut expected = items.clone();
            expected.sort_unstable();
            items.sort_indirect_by_key(|(key, _)| *key);
            assert_eq!(items, expected);
        }
    }
}
