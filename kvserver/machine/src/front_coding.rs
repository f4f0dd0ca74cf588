//! Front coding: a block of keys in which each stores only what follows its common prefix with the previous one.
//!
//! Blocks stay in memory and are never sent or saved, so their layout is not part of any format.

use super::allocation::block_bytes;
use bincode::config::{Configuration, standard};
use bincode::{Decode, Encode};
use std::marker::PhantomData;

const CONFIG: Configuration = standard();

/// An immutable sequence of keys, each with a `T`.
#[derive(Debug)]
pub(super) struct FrontCodedBlock<T> {
    /// For each key: its `T`, the length of the common prefix, and the rest of the key.
    encoded: Box<[u8]>,
    /// The total length of the keys before encoding.
    key_bytes: usize,
    tag: PhantomData<T>,
}

impl<T: Encode + Decode<()>> FrontCodedBlock<T> {
    pub(super) fn encode<'a>(items: impl Iterator<Item = (T, &'a [u8])>) -> Self {
        let (mut encoded, mut key_bytes) = (Vec::with_capacity(1 << 10), 0);
        let mut previous: &[u8] = &[];
        for (tag, key) in items {
            let common = previous.iter().zip(key).take_while(|(one, other)| one == other).count();
            bincode::encode_into_std_write((tag, common, &key[common..]), &mut encoded, CONFIG)
                .expect("writing to memory does not fail");
            key_bytes += key.len();
            previous = key;
        }
        // Copied, because an allocator may shrink in place and keep the rest.
        Self { encoded: Box::from(&encoded[..]), key_bytes, tag: PhantomData }
    }

    /// The total length of the keys before encoding.
    pub(super) fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    pub(super) fn allocated_bytes(&self) -> usize {
        block_bytes(self.encoded.len())
    }

    /// The items, in their order.
    pub(super) fn decode(&self) -> impl Iterator<Item = (T, Vec<u8>)> {
        let (mut rest, mut key) = (&self.encoded[..], Vec::new());
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let (tag, tag_bytes) =
                bincode::decode_from_slice(rest, CONFIG).expect("a block was encoded here");
            let ((common, suffix), key_bytes): ((usize, &[u8]), usize) =
                bincode::borrow_decode_from_slice(&rest[tag_bytes..], CONFIG)
                    .expect("a block was encoded here");
            rest = &rest[tag_bytes + key_bytes..];
            key.truncate(common);
            key.extend_from_slice(suffix);
            Some((tag, key.clone()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        /// A block returns what it was given, including empty and repeated keys, and prefixes of each other.
        #[test]
        fn blocks_round_trip(items in vec((any::<u32>(), vec(0u8..2, 0..6)), 0..40)) {
            let block = FrontCodedBlock::encode(items.iter().map(|(tag, key)| (*tag, &key[..])));
            prop_assert_eq!(block.key_bytes(), items.iter().map(|(_, key)| key.len()).sum::<usize>());
            prop_assert_eq!(block.decode().collect::<Vec<_>>(), items);
        }
    }

    /// A common prefix is stored once, however long it is.
    #[test]
    fn common_prefixes_are_stored_once() {
        let keys: Vec<String> = (0..32).map(|number| format!("{}{number:02}", "p".repeat(1_000))).collect();
        let block = FrontCodedBlock::encode(keys.iter().map(|key| ((), key.as_bytes())));
        assert!(block.encoded.len() < 1_002 + 32 * 8, "{}", block.encoded.len());
        assert!(block.decode().map(|((), key)| key).eq(keys.into_iter().map(String::into_bytes)));
    }
}
