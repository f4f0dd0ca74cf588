//! The feed's head, the recent changes and the watchers' marks. They change together, under one lock.

use super::feed::{FeedPosition, FeedSink};
use super::recent::RecentChanges;
use bytes::Bytes;
use client::tree::{ChangeCursor, ChangePage, KeyRange, TreeChange, TreeState};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;

/// A stream's number, and the watcher's id on it.
pub(super) type WatcherId = (u64, i64);

/// The last revision that the feed has read whole. A later incarnation is ahead, whatever its revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FeedHead {
    pub(super) incarnation: u64,
    pub(super) revision: u64,
}

#[derive(Default)]
pub(super) struct WatchRegistry {
    /// `None` while no stream needs the feed.
    position: Option<FeedPosition>,
    /// The watchers to mark once the revision after the head is complete. A round before that would use their marks up.
    deferred: BTreeSet<WatcherId>,
    /// They reach up to the position.
    recent: RecentChanges,
    recent_bytes_max: usize,
    by_key: BTreeSet<(Bytes, WatcherId)>,
    by_range: BTreeSet<(KeyRange<Bytes>, WatcherId)>,
    streams: BTreeMap<u64, StreamMarks>,
    /// The streams to wake when the head moves.
    awaiting_head: BTreeSet<u64>,
    last_stream: u64,
}

#[derive(Default)]
pub(super) struct StreamMarks {
    /// For each marked watcher, the first revision that it may lack.
    pub(super) marks: BTreeMap<i64, u64>,
    pub(super) has_outage: bool,
    wakeup: Arc<Notify>,
}

impl FeedHead {
    pub(super) fn of(state: &TreeState) -> Self {
        Self { incarnation: state.incarnation, revision: state.revision }
    }
}

impl StreamMarks {
    pub(super) fn mark(&mut self, watcher: i64, from: u64) {
        self.marks.entry(watcher).and_modify(|marked| *marked = from.min(*marked)).or_insert(from);
        self.wakeup.notify_one();
    }
}

impl WatchRegistry {
    pub(super) fn new(recent_bytes_max: usize) -> Self {
        Self { recent_bytes_max, ..Self::default() }
    }

    pub(super) fn head(&self) -> Option<FeedHead> {
        let FeedPosition { incarnation, next } = self.position.as_ref()?;
        Some(FeedHead { incarnation: *incarnation, revision: next.revision() - 1 })
    }

    pub(super) fn inbox(&mut self, stream: u64) -> &mut StreamMarks {
        inbox(&mut self.streams, stream)
    }

    pub(super) fn add_stream(&mut self, wakeup: Arc<Notify>) -> u64 {
        self.last_stream += 1;
        self.streams.insert(self.last_stream, StreamMarks { wakeup, ..StreamMarks::default() });
        self.last_stream
    }

    /// Its watchers must be removed first.
    pub(super) fn remove_stream(&mut self, stream: u64) {
        self.streams.remove(&stream);
        self.awaiting_head.remove(&stream);
        if self.streams.is_empty() {
            *self = Self::new(self.recent_bytes_max);
        }
    }

    pub(super) fn add_watcher(&mut self, id: WatcherId, range: KeyRange<Bytes>, from: u64) {
        match range {
            KeyRange::Key(key) => self.by_key.insert((key, id)),
            range => self.by_range.insert((range, id)),
        };
        self.inbox(id.0).mark(id.1, from);
        if self.position.as_ref().is_some_and(|it| it.next > ChangeCursor::start_of(it.next.revision())) {
            self.deferred.insert(id);
        }
    }

    pub(super) fn remove_watcher(&mut self, id: WatcherId, range: KeyRange<Bytes>) {
        match range {
            KeyRange::Key(key) => self.by_key.remove(&(key, id)),
            range => self.by_range.remove(&(range, id)),
        };
        self.inbox(id.0).marks.remove(&id.1);
        self.deferred.remove(&id);
    }

    /// Starts an idle feed at a head that was just read, or moves it to a later incarnation.
    pub(super) fn activate(&mut self, current: FeedHead) {
        if self.head().is_none_or(|head| head.incarnation < current.incarnation) {
            self.skip_to(current);
        }
    }

    /// Wakes `stream` once the head is not `seen`.
    pub(super) fn wake_after(&mut self, stream: u64, seen: Option<FeedHead>) {
        self.awaiting_head.insert(stream);
        if self.head() != seen {
            self.inbox(stream).wakeup.notify_one();
        }
    }

    /// Adds the changes that follow `base`.
    fn publish(&mut self, base: &FeedPosition, page: ChangePage) {
        if self.position.as_ref() != Some(base) {
            return;
        }
        let (from, incomplete) = (base.next.revision(), page.next.revision());
        let (whole, partial) =
            page.changes.split_at(page.changes.partition_point(|it| it.revision() < incomplete));
        while incomplete > from
            && let Some((stream, watcher)) = self.deferred.pop_first()
        {
            self.inbox(stream).mark(watcher, from);
        }
        for ((stream, watcher), revision) in self.find_concerned(whole) {
            self.inbox(stream).mark(watcher, revision);
        }
        let concerned = self.find_concerned(partial);
        self.deferred.extend(concerned.into_iter().map(|(id, _)| id));
        page.changes.into_iter().for_each(|change| self.recent.push(change, self.recent_bytes_max));
        self.move_to(FeedPosition { incarnation: base.incarnation, next: page.next });
    }

    /// Moves the head forward without the changes in between, so every watcher is marked.
    fn skip_to(&mut self, head: FeedHead) {
        if self.streams.is_empty() || self.head() >= Some(head) {
            return;
        }
        let from = self.head().map_or(0, |old| old.revision + 1);
        for (stream, watcher) in self.by_key.iter().map(|it| it.1).chain(self.by_range.iter().map(|it| it.1))
        {
            inbox(&mut self.streams, stream).mark(watcher, from);
        }
        self.recent = RecentChanges::starting_at(head.revision + 1);
        self.move_to(FeedPosition {
            incarnation: head.incarnation,
            next: ChangeCursor::start_of(head.revision + 1),
        });
    }

    /// `None` unless they are of this incarnation.
    pub(super) fn recent(&self, incarnation: u64) -> Option<&RecentChanges> {
        (self.head()?.incarnation == incarnation).then_some(&self.recent)
    }

    fn move_to(&mut self, position: FeedPosition) {
        self.position = Some(position);
        while let Some(stream) = self.awaiting_head.pop_first() {
            self.inbox(stream).wakeup.notify_one();
        }
    }

    /// Each with the first revision that it may lack. A range costs one search for each batch, and batches grow with the load.
    fn find_concerned(&self, changes: &[TreeChange]) -> Vec<(WatcherId, u64)> {
        let mut concerned = Vec::new();
        let Some(from) = changes.first().map(TreeChange::revision) else { return concerned };
        let mut keys = Vec::from_iter(changes.iter().map(|change| (&change.entry.key, change.revision())));
        keys.sort_unstable();
        keys.dedup_by_key(|(key, _)| *key);
        for &(key, revision) in &keys {
            for (_, id) in self.by_key.range((key.clone(), (0, i64::MIN))..).take_while(|it| it.0 == key) {
                concerned.push((*id, revision));
            }
        }
        for (range, id) in &self.by_range {
            let first = keys.get(keys.partition_point(|(key, _)| &key[..] < range.start()));
            if first.is_some_and(|(key, _)| range.contains(key)) {
                concerned.push((*id, from));
            }
        }
        concerned
    }
}

impl FeedSink for Mutex<WatchRegistry> {
    fn position(&self) -> Option<FeedPosition> {
        self.lock().position.clone()
    }

    fn publish(&self, base: &FeedPosition, page: ChangePage) {
        self.lock().publish(base, page);
    }

    fn skip_to(&self, state: &TreeState) {
        self.lock().skip_to(FeedHead::of(state));
    }

    fn report_outage(&self) {
        for inbox in self.lock().streams.values_mut() {
            inbox.has_outage = true;
            inbox.wakeup.notify_one();
        }
    }
}

fn inbox(streams: &mut BTreeMap<u64, StreamMarks>, stream: u64) -> &mut StreamMarks {
    streams.get_mut(&stream).expect("a stream outlives its watchers")
}
