//! Several runs of entries as one, in their order: where more than one has something to say of a place, the latest counts.

use super::entry::{Entry, Place};
use service_cli::Failure;
use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

/// Entries in their order.
pub(crate) trait Entries {
    /// What is at the places.
    type Held;

    /// The next one; `None` after the last.
    ///
    /// # Errors
    /// What cannot be read, by its name.
    fn next(&mut self) -> Result<Option<Entry<Self::Held>>, Failure>;
}

/// See the [module](self).
pub(crate) struct Merge<R: Entries> {
    /// The latest first.
    runs: Vec<R>,
    heads: BinaryHeap<Head<R::Held>>,
}

/// The next entry of a run.
struct Head<T> {
    entry: Entry<T>,
    run: usize,
}

impl<T> Head<T> {
    fn order(&self) -> (&Place, usize) {
        (&self.entry.place, self.run)
    }
}

/// The least place is the greatest head, as the heap wants it; of one place, the head of the latest run.
impl<T> Ord for Head<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.order().cmp(&self.order())
    }
}
impl<T> PartialOrd for Head<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl<T> PartialEq for Head<T> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}
impl<T> Eq for Head<T> {}

impl<R: Entries> Merge<R> {
    /// Merges `runs`, the latest of which comes first.
    ///
    /// # Errors
    /// As reading them.
    pub(crate) fn new(mut runs: Vec<R>) -> Result<Self, Failure> {
        let mut heads = BinaryHeap::with_capacity(runs.len());
        for (run, entries) in runs.iter_mut().enumerate() {
            heads.extend(entries.next()?.map(|entry| Head { entry, run }));
        }
        Ok(Self { runs, heads })
    }

    /// Takes the first head, in whose place the next of its run comes.
    fn pop(&mut self) -> Result<Option<Entry<R::Held>>, Failure> {
        let Some(mut head) = self.heads.peek_mut() else { return Ok(None) };
        Ok(Some(match self.runs[head.run].next()? {
            Some(next) => std::mem::replace(&mut head.entry, next),
            None => PeekMut::pop(head).entry,
        }))
    }
}

impl<R: Entries> Entries for Merge<R> {
    type Held = R::Held;

    fn next(&mut self) -> Result<Option<Entry<R::Held>>, Failure> {
        let Some(entry) = self.pop()? else { return Ok(None) };
        while self.heads.peek().is_some_and(|head| head.entry.place == entry.place) {
            drop(self.pop()?);
        }
        Ok(Some(entry))
    }
}

/// Entries of which the next one can be looked at, and those left out that are no more.
pub(crate) struct Ahead<E: Entries> {
    entries: E,
    next: Option<(Place, E::Held)>,
}

impl<E: Entries> Ahead<E> {
    /// # Errors
    /// As reading them.
    pub(crate) fn new(entries: E) -> Result<Self, Failure> {
        let mut ahead = Self { entries, next: None };
        ahead.advance()?;
        Ok(ahead)
    }

    fn advance(&mut self) -> Result<(), Failure> {
        self.next = None;
        while let Some(Entry { place, held }) = self.entries.next()? {
            if let Some(held) = held {
                self.next = Some((place, held));
                break;
            }
        }
        Ok(())
    }

    /// The next one's place.
    pub(crate) fn peek(&self) -> Option<&Place> {
        self.next.as_ref().map(|(place, _)| place)
    }

    /// Takes the next one, where `wanted` says so of its place.
    ///
    /// # Errors
    /// As reading them.
    pub(crate) fn next_if(
        &mut self,
        wanted: impl FnOnce(&Place) -> bool,
    ) -> Result<Option<(Place, E::Held)>, Failure> {
        if !self.peek().is_some_and(wanted) {
            return Ok(None);
        }
        let next = self.next.take();
        self.advance()?;
        Ok(next)
    }

    /// What is held at `place`; all before it are passed over.
    ///
    /// # Errors
    /// As reading them.
    pub(crate) fn at(&mut self, place: &Place) -> Result<Option<E::Held>, Failure> {
        while self.next_if(|next| next < place)?.is_some() {}
        Ok(self.next_if(|next| next == place)?.map(|(_, held)| held))
    }
}
