//! The index against a `BTreeMap`, and its memory.

use super::*;
use crate::value::StoredValue;
use proto::{Revision, Version};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

fn entry(number: u64, value_bytes: usize) -> VersionedValue {
    let value = StoredValue::new(&vec![0; value_bytes]);
    VersionedValue { value, version: Version(number), created: Revision(1), modified: Revision(1) }
}

fn listed<'a>(keys: impl Iterator<Item = IndexEntry<'a>>) -> Vec<(&'a [u8], u64)> {
    keys.map(|it| (it.key, it.entry.version.0)).collect()
}

fn modelled<'a>(keys: impl Iterator<Item = (&'a Vec<u8>, &'a (u64, bool))>) -> Vec<(&'a [u8], u64)> {
    keys.map(|(key, (number, _))| (&key[..], *number)).collect()
}

/// While it grows to several branches and shrinks to nothing, the index finds, lists and evicts what a map with a mark per key does.
#[test]
fn the_index_is_an_ordered_map() {
    for (seed, keys, padding) in [(1, 30_000, 0), (2, 4_000, 3_000), (3, 70, 0)] {
        let (mut rng, mut index, mut model) =
            (StdRng::seed_from_u64(seed), KeyIndex::default(), BTreeMap::new());
        let key_of = |number: u64| match number {
            0 => Vec::new(),
            _ => [vec![b'p'; padding], number.to_string().into_bytes()].concat(),
        };
        let (mut most_branches, mut hand) = (0, Vec::new());
        for step in 0..keys * 6 {
            let key = key_of(if step < keys * 5 { rng.random_range(0..keys) } else { step % keys });
            let inserts = rng.random_bool([0.9, 0.9, 0.5, 0.1, 0.1, 0.0][(step / keys) as usize]);
            match (index.locate_from_end(&key), inserts) {
                (Ok(at), true) => {
                    let (_, was_used) = model[&key];
                    assert_eq!(index.at(at).mark_used(), was_used);
                    index.update(at, |present| *present = entry(step, step as usize % 40));
                    model.insert(key.clone(), (step, true));
                }
                (Err(at), true) => {
                    index.insert(at, &key, entry(step, step as usize % 40));
                    assert_eq!(model.insert(key.clone(), (step, false)), None);
                }
                (Ok(at), false) => {
                    assert_eq!(Some(index.remove(at).version.0), model.remove(&key).map(|it| it.0))
                }
                (Err(_), false) => assert!(!model.contains_key(&key)),
            }
            assert_eq!(index.len(), model.len());
            most_branches = most_branches.max(index.root.children.len());
            if step % 97 > 0 {
                continue;
            }
            for from in [Bound::Included(&key[..]), Bound::Excluded(&key[..]), Bound::Unbounded] {
                let expected = modelled(model.range::<[u8], _>((from, Bound::Unbounded)).take(70));
                assert_eq!(listed(index.keys_from(from).take(70)), expected);
            }
            assert_eq!(
                listed(index.keys_before(Some(&key)).take(70)),
                modelled(model.range(..key).rev().take(70))
            );
            assert_eq!(listed(index.keys_before(None).take(3)), modelled(model.iter().rev().take(3)));
            let mut evicted = Vec::new();
            let next = index.sweep(&hand, &mut 500, |_, entry| {
                evicted.push(entry.version.0);
                10
            });
            let passed =
                model.range_mut(hand..).take_while(|(key, _)| next.as_ref().is_none_or(|next| *key < next));
            let unused = passed.filter_map(|(_, (number, used))| (!std::mem::take(used)).then_some(*number));
            assert_eq!(evicted, Vec::from_iter(unused.filter(|number| number % 40 > 22)));
            hand = next.unwrap_or_default();
        }
        assert!(index.len() == 0 && index.root.children.is_empty() && index.last_position().is_none());
        assert!(keys < 100 || most_branches > 1, "{most_branches}");
    }
}

/// A key takes at most 64 bytes beyond its own, whether keys come in order or at random, and after most have gone.
#[test]
fn a_key_takes_at_most_64_bytes() {
    const KEYS: u64 = 40_000;
    for factor in [1, 0x9E37_79B9_7F4A_7C15_u64] {
        let (mut index, key) =
            (KeyIndex::default(), |number: u64| format!("{:016x}", number.wrapping_mul(factor)));
        let grown = allocation_counter::measure(|| {
            for key in (0..KEYS).map(key) {
                index.insert(index.locate_from_end(key.as_bytes()).unwrap_err(), key.as_bytes(), entry(1, 8));
            }
        });
        assert!(grown.bytes_current / KEYS as i64 <= 16 + 64, "{grown:?}");
        let shrunk = allocation_counter::measure(|| {
            for key in (0..KEYS).filter(|number| number % 10 > 0).map(key) {
                index.remove(index.locate(key.as_bytes()).unwrap());
            }
        });
        let left = (grown.bytes_current + shrunk.bytes_current) / index.len() as i64;
        assert!(left <= (16 + 64) * 5 / 4, "{left}");
    }
}

/// The index counts what it has allocated to the byte, and deleting two sevenths of the keys anywhere gives some of it back.
#[test]
fn the_index_counts_its_allocations() {
    const KEYS: u64 = 20_000;
    for factor in [1, 0x9E37_79B9_7F4A_7C15_u64] {
        let (mut index, key) =
            (KeyIndex::default(), |number: u64| format!("{:036x}", number.wrapping_mul(factor)));
        let mut bytes = allocation_counter::measure(|| {
            for key in (0..KEYS).map(key) {
                index.insert(index.locate(key.as_bytes()).unwrap_err(), key.as_bytes(), entry(1, 8));
            }
        })
        .bytes_current;
        let full_bytes = bytes;
        for round in 0..7 {
            assert_eq!(index.allocated_bytes() as i64, bytes);
            bytes += allocation_counter::measure(|| {
                for key in (round..KEYS).step_by(7).map(key) {
                    index.remove(index.locate(key.as_bytes()).unwrap());
                }
            })
            .bytes_current;
            assert!(round == 0 || bytes < full_bytes * 9 / 10, "{bytes} of {full_bytes}");
        }
        assert_eq!((index.allocated_bytes(), bytes), (0, 0));
    }
}
