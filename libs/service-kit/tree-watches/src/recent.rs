//! The last changes of a tree, from which the watchers that keep up are served.

use bytes::Bytes;
use client::tree::{KeyRange, TreeChange};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// A watcher passes up to this many changes of other keys. Beyond that it uses the index, unless its own keys have more.
const SCANNED_MAX: usize = 64;

/// What a change takes in the queue and in the index.
const OVERHEAD_BYTES: usize = 96;

#[derive(Default)]
pub(super) struct RecentChanges {
    /// All from `complete_from` on, and perhaps some before.
    changes: VecDeque<Arc<TreeChange>>,
    complete_from: u64,
    /// Each change's key and number. One revision may concern thousands of watchers, who must not each pass all of it.
    index: BTreeSet<(Bytes, usize)>,
    first_number: usize,
    bytes: usize,
}

impl RecentChanges {
    pub(super) fn starting_at(revision: u64) -> Self {
        Self { complete_from: revision, ..Self::default() }
    }

    /// Drops the oldest beyond `bytes_max`.
    pub(super) fn push(&mut self, mut change: TreeChange, bytes_max: usize) {
        // Their bytes would keep the whole reply in which they came.
        for entry in [&mut change.entry].into_iter().chain(&mut change.previous) {
            entry.value = [&entry.key[..], &entry.attributes, &entry.value].concat().into();
            entry.key = entry.value.split_to(entry.key.len());
            entry.attributes = entry.value.split_to(entry.attributes.len());
        }
        self.bytes += change.memory_bytes() + OVERHEAD_BYTES;
        self.index.insert((change.entry.key.clone(), self.first_number + self.changes.len()));
        self.changes.push_back(Arc::new(change));
        while self.bytes > bytes_max
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= oldest.memory_bytes() + OVERHEAD_BYTES;
            self.index.remove(&(oldest.entry.key.clone(), self.first_number));
            (self.first_number, self.complete_from) = (self.first_number + 1, oldest.revision() + 1);
        }
    }

    /// Those of `range` from revision `from` on; `None` unless all are here.
    pub(super) fn changes<'a>(
        &'a self,
        range: KeyRange<&'a [u8]>,
        from: u64,
    ) -> Option<impl Iterator<Item = &'a Arc<TreeChange>>> {
        if from < self.complete_from {
            return None;
        }
        let start = self.changes.partition_point(|change| change.revision() < from);
        let indexed = (self.changes.len() - start > SCANNED_MAX).then(|| self.find(range)).flatten();
        let places: Box<dyn Iterator<Item = usize>> = match indexed {
            Some(places) => Box::new(places.into_iter().filter(move |at| *at >= start)),
            None => Box::new(start..self.changes.len()),
        };
        Some(places.map(|at| &self.changes[at]).filter(move |change| range.contains(&change.entry.key)))
    }

    /// The places of the changes of `range`, in order, if there are few.
    fn find(&self, range: KeyRange<&[u8]>) -> Option<Vec<usize>> {
        let entries = self.index.range((Bytes::copy_from_slice(range.start()), 0)..);
        let numbers = entries.take_while(|(key, _)| range.contains(key)).map(|(_, number)| number);
        let mut places = Vec::from_iter(numbers.take(SCANNED_MAX + 1).map(|it| it - self.first_number));
        places.sort_unstable();
        (places.len() <= SCANNED_MAX).then_some(places)
    }
}
