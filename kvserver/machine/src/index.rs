//! An ordered map from keys to their entries that takes about 60 bytes per key beyond the key's own.
//!
//! It is a B+ tree of three levels: a list of branches, up to 128 leaves in each, and up to 64 keys in those. A leaf packs its keys
//! into one allocation and its entries into another, so a key has no allocation or pointer of its own, and a lookup touches few cache
//! lines. Keys that arrive in order, as from a snapshot, fill one leaf after another without a search.

mod leaf;
mod packed_keys;
mod skip_marks;
#[cfg(test)]
mod tests;

use super::value::VersionedValue;
use leaf::Leaf;
use packed_keys::PackedKeys;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use trees::ScanSkipRule;

const LEAVES_MAX: usize = 128;

/// A leaf with fewer keys joins a neighbour that has room.
const LEAF_KEYS_MIN: usize = 16;

/// What the clock's hand is charged for passing a leaf, in bytes of evicted values.
const LEAF_SWEEP_COST: u64 = 64;

/// See the [module](self). No branch or leaf is empty.
#[derive(Debug, Default)]
pub(super) struct KeyIndex {
    root: InnerNode<InnerNode<Leaf>>,
    len: usize,
    /// Of the root, the branches and the leaves; 0 without keys.
    allocated_bytes: usize,
}

#[derive(Debug)]
struct InnerNode<T> {
    /// One fewer than `children`: the keys of child `n + 1` are at least separator `n`, and those before it are less.
    separators: PackedKeys,
    children: Vec<T>,
    /// Of a branch: the revision from which scans may [skip](KeyIndex::skip_keys) all its keys; 0 if that is unknown.
    skipped_since: AtomicU64,
}

/// A place in the index, until a key is inserted or removed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IndexPosition {
    branch: usize,
    leaf: usize,
    /// May be the leaf's length where a key is absent.
    slot: usize,
}

/// A key that is present.
#[derive(Clone, Copy)]
pub(super) struct IndexEntry<'a> {
    pub(super) key: &'a [u8],
    pub(super) entry: &'a VersionedValue,
    leaf: &'a Leaf,
    slot: usize,
}

/// Keys in ascending order.
pub(super) struct IndexRangeIter<'a> {
    index: &'a KeyIndex,
    next: IndexPosition,
}

impl<T> Default for InnerNode<T> {
    fn default() -> Self {
        Self { separators: PackedKeys::default(), children: Vec::new(), skipped_since: AtomicU64::new(0) }
    }
}

impl<T> InnerNode<T> {
    fn with_child(child: T) -> Self {
        Self { children: vec![child], ..Self::default() }
    }

    /// Without the children's own allocations.
    fn allocated_bytes(&self) -> usize {
        self.separators.allocated_bytes() + self.children.capacity() * size_of::<T>()
    }

    fn insert_after(&mut self, at: usize, separator: &[u8], child: T) {
        self.separators.insert(at, separator);
        packed_keys::insert(&mut self.children, at + 1, child);
    }

    /// Its keys fall to the child before it, if there is one.
    fn remove(&mut self, at: usize) -> T {
        if self.children.len() > 1 {
            self.separators.remove(at.saturating_sub(1));
        }
        packed_keys::remove(&mut self.children, at)
    }

    /// Removes the children from `at` on, and returns them with their separator.
    fn split_off(&mut self, at: usize) -> (Vec<u8>, Self) {
        let (separators, separator) = (self.separators.split_off(at), self.separators.get(at - 1).to_vec());
        self.separators.remove(at - 1);
        (
            separator,
            Self { separators, children: packed_keys::split_off(&mut self.children, at), ..Self::default() },
        )
    }
}

impl KeyIndex {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Without the values' own allocations.
    pub(super) fn allocated_bytes(&self) -> usize {
        self.allocated_bytes
    }

    /// The key's position, or else where it belongs.
    pub(super) fn locate(&self, key: &[u8]) -> Result<IndexPosition, IndexPosition> {
        let branch = self.root.separators.count_up_to(key);
        let Some(parent) = self.root.children.get(branch) else { return Err(IndexPosition::default()) };
        let leaf = parent.separators.count_up_to(key);
        let at = |slot| IndexPosition { branch, leaf, slot };
        parent.children[leaf].keys.search(key).map(at).map_err(at)
    }

    /// As [`locate`](Self::locate), but faster for a key that follows all others.
    pub(super) fn locate_from_end(&self, key: &[u8]) -> Result<IndexPosition, IndexPosition> {
        match self.last_position() {
            Some(last) if self.at(last).key < key => Err(IndexPosition { slot: last.slot + 1, ..last }),
            _ => self.locate(key),
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<IndexEntry<'_>> {
        self.locate(key).ok().map(|position| self.at(position))
    }

    pub(super) fn at(&self, position: IndexPosition) -> IndexEntry<'_> {
        IndexEntry::new(self.leaf(position), position.slot)
    }

    pub(super) fn first_position(&self) -> Option<IndexPosition> {
        (self.len > 0).then(IndexPosition::default)
    }

    pub(super) fn last_position(&self) -> Option<IndexPosition> {
        self.position_before(IndexPosition { branch: self.root.children.len(), leaf: 0, slot: 0 })
    }

    pub(super) fn keys_from(&self, from: Bound<&[u8]>) -> IndexRangeIter<'_> {
        let next = match from {
            Bound::Unbounded => IndexPosition::default(),
            Bound::Included(key) => self.locate(key).unwrap_or_else(|absent| absent),
            Bound::Excluded(key) => {
                self.locate(key).map_or_else(|absent| absent, |at| IndexPosition { slot: at.slot + 1, ..at })
            }
        };
        IndexRangeIter { index: self, next }
    }

    /// The keys below `end`, or all, in descending order.
    pub(super) fn keys_before(&self, end: Option<&[u8]>) -> impl Iterator<Item = IndexEntry<'_>> + use<'_> {
        let first = match end {
            Some(end) => self.position_before(self.locate(end).unwrap_or_else(|absent| absent)),
            None => self.last_position(),
        };
        std::iter::successors(first, |at| self.position_before(*at)).map(|at| self.at(at))
    }

    /// See [`trees::OrderedRecords::skip_records`].
    pub(super) fn skip_keys(&self, from: &[u8], revision: u64, rule: &mut ScanSkipRule<'_>) -> Option<&[u8]> {
        let mut at = self.locate(from).unwrap_or_else(|absent| absent);
        loop {
            let branch = self.root.children.get(at.branch)?;
            if !(1..=revision).contains(&branch.skipped_since.load(Ordering::Relaxed)) {
                let (is_whole, mut since) = (at.leaf == 0 && at.slot == 0, 1);
                while let Some(leaf) = branch.children.get(at.leaf) {
                    for slot in leaf.unskipped_slots(at.slot, revision) {
                        let before = self.position_before(IndexPosition { slot, ..at });
                        let key = leaf.keys.get(slot);
                        match rule(before.map(|before| self.at(before).key).unwrap_or_default(), key) {
                            Some(first) if first <= revision => leaf.skipped.mark(slot, first),
                            _ => return Some(key),
                        }
                    }
                    since = leaf.skipped.since().max(since);
                    at = IndexPosition { leaf: at.leaf + 1, slot: 0, ..at };
                }
                if is_whole {
                    branch.skipped_since.store(since, Ordering::Relaxed);
                }
            }
            at = IndexPosition { branch: at.branch + 1, leaf: 0, slot: 0 };
        }
    }

    pub(super) fn update<T>(
        &mut self,
        at: IndexPosition,
        change: impl FnOnce(&mut VersionedValue) -> T,
    ) -> T {
        self.leaf_mut(at).update(at.slot, |_, entry| change(entry))
    }

    /// Inserts an absent key where it belongs.
    pub(super) fn insert(&mut self, at: IndexPosition, key: &[u8], entry: VersionedValue) {
        if self.len == 0 {
            self.root = InnerNode::with_child(InnerNode::with_child(Leaf::default()));
            self.allocated_bytes = self.root.allocated_bytes() + self.root.children[0].allocated_bytes();
        }
        self.len += 1;
        let is_last_branch = at.branch + 1 == self.root.children.len();
        let branch = &mut self.root.children[at.branch];
        *branch.skipped_since.get_mut() = 0;
        let is_last_leaf = is_last_branch && at.leaf + 1 == branch.children.len();
        let left = &mut branch.children[at.leaf];
        self.allocated_bytes -= left.allocated_bytes();
        if !left.is_full() {
            left.insert(at.slot, key, entry);
            self.allocated_bytes += left.allocated_bytes();
            return;
        }
        let is_at_end = is_last_leaf && at.slot == left.len();
        let mut right = if is_at_end { Leaf::sized_like(left) } else { left.split() };
        match at.slot.checked_sub(left.len()) {
            Some(slot) => right.insert(slot, key, entry),
            None => left.insert(at.slot, key, entry),
        }
        let separator = shortest_separator(left.keys.get(left.len() - 1), right.keys.get(0)).to_vec();
        self.allocated_bytes += left.allocated_bytes() + right.allocated_bytes();
        self.allocated_bytes -= branch.allocated_bytes();
        branch.insert_after(at.leaf, &separator, right);
        let kept = if is_at_end { LEAVES_MAX } else { LEAVES_MAX / 2 };
        let split = (branch.children.len() > LEAVES_MAX).then(|| branch.split_off(kept));
        self.allocated_bytes += branch.allocated_bytes();
        if let Some((separator, right)) = split {
            self.allocated_bytes += right.allocated_bytes();
            self.allocated_bytes -= self.root.allocated_bytes();
            self.root.insert_after(at.branch, &separator, right);
            self.allocated_bytes += self.root.allocated_bytes();
        }
    }

    pub(super) fn remove(&mut self, at: IndexPosition) -> VersionedValue {
        self.len -= 1;
        let leaf = &mut self.root.children[at.branch].children[at.leaf];
        self.allocated_bytes -= leaf.allocated_bytes();
        let entry = leaf.remove(at.slot);
        self.allocated_bytes += leaf.allocated_bytes();
        match leaf.len() {
            0 if self.len == 0 => *self = Self::default(),
            0 => drop(self.remove_leaf(at)),
            1..LEAF_KEYS_MIN => self.merge_leaf(at),
            _ => {}
        }
        entry
    }

    /// Removes its branch too, if that has no other.
    fn remove_leaf(&mut self, at: IndexPosition) -> Leaf {
        let branch = &mut self.root.children[at.branch];
        self.allocated_bytes -= branch.allocated_bytes() + branch.children[at.leaf].allocated_bytes();
        let leaf = branch.remove(at.leaf);
        if branch.children.is_empty() {
            self.allocated_bytes -= self.root.allocated_bytes();
            self.root.remove(at.branch);
            self.allocated_bytes += self.root.allocated_bytes();
        } else {
            self.allocated_bytes += branch.allocated_bytes();
        }
        leaf
    }

    /// Joins a leaf with a neighbour, if one has room.
    fn merge_leaf(&mut self, at: IndexPosition) {
        let leaves = &self.root.children[at.branch].children;
        let fits =
            |right: &usize| (1..leaves.len()).contains(right) && leaves[right - 1].fits_with(&leaves[*right]);
        let Some(right) = [at.leaf, at.leaf + 1].into_iter().find(fits) else { return };
        let merged = self.remove_leaf(IndexPosition { leaf: right, ..at });
        let left = &mut self.root.children[at.branch].children[right - 1];
        self.allocated_bytes -= left.allocated_bytes();
        left.append(merged);
        self.allocated_bytes += left.allocated_bytes();
    }

    /// Moves the clock's hand on from the key `from`. `evict` gets each evictable entry that was not used since the hand last passed,
    /// and returns what that cost. Returns the key at which `budget` ran out; `None` after the last.
    pub(super) fn sweep(
        &mut self,
        from: &[u8],
        budget: &mut u64,
        mut evict: impl FnMut(&[u8], &mut VersionedValue) -> u64,
    ) -> Option<Vec<u8>> {
        let mut next = self.locate(from).unwrap_or_else(|absent| absent);
        loop {
            let at = self.position_from(next)?;
            let leaf = self.leaf_mut(at);
            if *budget == 0 {
                return Some(leaf.keys.get(at.slot).to_vec());
            }
            let (cost, slot) = match leaf.advance_hand(at.slot) {
                Some(slot) => (leaf.update(slot, &mut evict), slot + 1),
                None => (LEAF_SWEEP_COST, leaf.len()),
            };
            (*budget, next) = (budget.saturating_sub(cost), IndexPosition { slot, ..at });
        }
    }

    fn leaf(&self, at: IndexPosition) -> &Leaf {
        &self.root.children[at.branch].children[at.leaf]
    }

    fn leaf_mut(&mut self, at: IndexPosition) -> &mut Leaf {
        &mut self.root.children[at.branch].children[at.leaf]
    }

    /// The first key at or after `at`.
    fn position_from(&self, at: IndexPosition) -> Option<IndexPosition> {
        let leaves = &self.root.children.get(at.branch)?.children;
        if at.slot < leaves[at.leaf].len() {
            Some(at)
        } else if at.leaf + 1 < leaves.len() {
            Some(IndexPosition { leaf: at.leaf + 1, slot: 0, ..at })
        } else {
            (at.branch + 1 < self.root.children.len()).then_some(IndexPosition {
                branch: at.branch + 1,
                leaf: 0,
                slot: 0,
            })
        }
    }

    fn position_before(&self, at: IndexPosition) -> Option<IndexPosition> {
        if at.slot > 0 {
            return Some(IndexPosition { slot: at.slot - 1, ..at });
        }
        let branch = if at.leaf > 0 { at.branch } else { at.branch.checked_sub(1)? };
        let leaves = &self.root.children[branch].children;
        let leaf = if at.leaf > 0 { at.leaf } else { leaves.len() } - 1;
        Some(IndexPosition { branch, leaf, slot: leaves[leaf].len() - 1 })
    }
}

impl<'a> IndexEntry<'a> {
    fn new(leaf: &'a Leaf, slot: usize) -> Self {
        Self { key: leaf.keys.get(slot), entry: leaf.entry(slot), leaf, slot }
    }

    /// Whether it was used since the clock's hand passed.
    pub(super) fn is_used(&self) -> bool {
        self.leaf.is_used(self.slot)
    }

    /// Records a use, which keeps a value in memory for another round of the clock; returns whether this round had one before.
    pub(super) fn mark_used(&self) -> bool {
        self.leaf.mark_used(self.slot)
    }
}

impl<'a> Iterator for IndexRangeIter<'a> {
    type Item = IndexEntry<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        let at = self.index.position_from(self.next)?;
        self.next = IndexPosition { slot: at.slot + 1, ..at };
        Some(self.index.at(at))
    }
}

/// The shortest prefix of `right` that is above `left`.
fn shortest_separator<'a>(left: &[u8], right: &'a [u8]) -> &'a [u8] {
    &right[..=left.iter().zip(right).take_while(|(one, other)| one == other).count()]
}
