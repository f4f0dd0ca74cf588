//! Sorted keys in one allocation, and vectors that grow in the steps of an allocator.

use crate::allocation::block_bytes;

/// A smaller vector is not worth moving for one step.
const TRIM_BYTES_MIN: usize = 512;

/// Keys back to back.
#[derive(Debug, Default)]
pub(super) struct PackedKeys {
    bytes: Vec<u8>,
    /// Where each key ends.
    ends: Vec<u32>,
}

impl PackedKeys {
    /// Room for as many keys as `other` has.
    pub(super) fn sized_like(other: &Self) -> Self {
        Self { bytes: with_size_class(other.bytes.len()), ends: with_size_class(other.ends.len()) }
    }

    pub(super) fn allocated_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<u32>()
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub(super) fn get(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.ends[at] as usize]
    }

    /// As [`slice::binary_search`].
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.ends.len());
        while low < high {
            let middle = (low + high) / 2;
            match self.get(middle).cmp(key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// How many keys are at most `key`.
    #[inline]
    pub(super) fn count_up_to(&self, key: &[u8]) -> usize {
        if self.ends.is_empty() { 0 } else { self.search(key).map_or_else(|at| at, |at| at + 1) }
    }

    pub(super) fn insert(&mut self, at: usize, key: &[u8]) {
        let (start, length) = (self.start(at), self.bytes.len());
        reserve(&mut self.bytes, key.len());
        self.bytes.extend_from_slice(key);
        if start < length {
            self.bytes.copy_within(start..length, start + key.len());
            self.bytes[start..start + key.len()].copy_from_slice(key);
        }
        insert(&mut self.ends, at, u32::try_from(start).expect("a node's keys take less than 4 GiB"));
        self.ends[at..].iter_mut().for_each(|end| *end += key.len() as u32);
    }

    pub(super) fn remove(&mut self, at: usize) {
        let (start, end) = (self.start(at), remove(&mut self.ends, at));
        self.bytes.drain(start..end as usize);
        self.ends[at..].iter_mut().for_each(|later| *later -= end - start as u32);
        trim(&mut self.bytes);
    }

    /// Removes and returns the keys from `at` on.
    pub(super) fn split_off(&mut self, at: usize) -> Self {
        let start = self.start(at);
        let mut right =
            Self { bytes: split_off(&mut self.bytes, start), ends: split_off(&mut self.ends, at) };
        right.ends.iter_mut().for_each(|end| *end -= start as u32);
        right
    }

    pub(super) fn append(&mut self, mut right: Self) {
        right.ends.iter_mut().for_each(|end| *end += self.bytes.len() as u32);
        append(&mut self.bytes, right.bytes);
        append(&mut self.ends, right.ends);
    }

    #[inline]
    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.ends[before] as usize)
    }
}

/// The most items that fit into the allocation for `items`. Allocators round up to four sizes per power of two, so growing in those
/// steps wastes nothing more, where doubling would waste a third.
fn size_class<T>(items: usize) -> usize {
    block_bytes(items * size_of::<T>()) / size_of::<T>()
}

pub(super) fn with_size_class<T>(items: usize) -> Vec<T> {
    Vec::with_capacity(size_class::<T>(items))
}

fn reserve<T>(items: &mut Vec<T>, more: usize) {
    if items.capacity() - items.len() < more {
        items.reserve_exact(size_class::<T>(items.len() + more) - items.len());
    }
}

/// Moves to a smaller allocation once that leaves a sixteenth to grow into, so that deletes make room on a full node; a small vector
/// once a third is unused. An allocator may shrink in place and keep the rest.
fn trim<T>(items: &mut Vec<T>) {
    let is_oversized = match size_of_val(&items[..]) < TRIM_BYTES_MIN {
        true => size_class::<T>(items.len()) * 3 <= items.capacity() * 2,
        false => size_class::<T>(items.len() + items.len().div_ceil(16)) < items.capacity(),
    };
    if is_oversized {
        let mut smaller = with_size_class(items.len());
        smaller.append(items);
        *items = smaller;
    }
}

pub(super) fn insert<T>(items: &mut Vec<T>, at: usize, item: T) {
    reserve(items, 1);
    items.insert(at, item);
}

pub(super) fn remove<T>(items: &mut Vec<T>, at: usize) -> T {
    let item = items.remove(at);
    trim(items);
    item
}

pub(super) fn split_off<T>(items: &mut Vec<T>, at: usize) -> Vec<T> {
    let mut right = with_size_class(items.len() - at);
    right.extend(items.drain(at..));
    trim(items);
    right
}

pub(super) fn append<T>(items: &mut Vec<T>, mut right: Vec<T>) {
    reserve(items, right.len());
    items.append(&mut right);
}
