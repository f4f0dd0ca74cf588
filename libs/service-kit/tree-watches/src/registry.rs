//! The feed's head, the recent changes and the watchers' marks. They change together, under one lock.

use super::recent::RecentChanges;
use bytes::Bytes;
use client::tree::{ChangeBatch, KeyRange, TreeChange, TreeState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;

/// A stream's number, and the watcher's id on it.
pub(super) type WatcherId = (u64, i64);

/// How far the feed has read. A later incarnation is ahead, whatever its revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FeedHead {
    pub(super) incarnation: u64,
    pub(super) revision: u64,
}

#[derive(Default)]
pub(super) struct WatchRegistry {
    /// `None` while no stream needs the feed.
    head: Option<FeedHead>,
    /// They reach up to the head.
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
        self.head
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
    }

    pub(super) fn remove_watcher(&mut self, id: WatcherId, range: KeyRange<Bytes>) {
        match range {
            KeyRange::Key(key) => self.by_key.remove(&(key, id)),
            range => self.by_range.remove(&(range, id)),
        };
        self.inbox(id.0).marks.remove(&id.1);
    }

    /// Starts an idle feed at a head that was just read, or moves it to a later incarnation.
    pub(super) fn activate(&mut self, current: FeedHead) {
        if self.head.is_none_or(|head| head.incarnation < current.incarnation) {
            self.skip_to(current);
        }
    }

    /// Wakes `stream` once the head is not `seen`.
    pub(super) fn wake_after(&mut self, stream: u64, seen: Option<FeedHead>) {
        self.awaiting_head.insert(stream);
        if self.head != seen {
            self.inbox(stream).wakeup.notify_one();
        }
    }

    /// Adds the changes that follow `base`; returns whether they reach the tree's present.
    pub(super) fn publish(&mut self, base: FeedHead, batch: ChangeBatch) -> bool {
        self.activate(FeedHead::of(&batch.state));
        if self.head != Some(base) {
            return false;
        }
        self.mark_concerned(&batch.changes, base.revision + 1);
        batch.changes.into_iter().for_each(|change| self.recent.push(change, self.recent_bytes_max));
        self.move_head(FeedHead { revision: batch.next_revision - 1, ..base });
        batch.next_revision > batch.state.revision
    }

    /// Moves the head forward without the changes in between, so every watcher is marked.
    pub(super) fn skip_to(&mut self, head: FeedHead) {
        if self.streams.is_empty() || self.head >= Some(head) {
            return;
        }
        let from = self.head.map_or(0, |old| old.revision + 1);
        for (stream, watcher) in self.by_key.iter().map(|it| it.1).chain(self.by_range.iter().map(|it| it.1))
        {
            inbox(&mut self.streams, stream).mark(watcher, from);
        }
        self.recent = RecentChanges::starting_at(head.revision + 1);
        self.move_head(head);
    }

    pub(super) fn report_outage(&mut self) {
        for inbox in self.streams.values_mut() {
            inbox.has_outage = true;
            inbox.wakeup.notify_one();
        }
    }

    /// `None` unless they are of this incarnation.
    pub(super) fn recent(&self, incarnation: u64) -> Option<&RecentChanges> {
        (self.head?.incarnation == incarnation).then_some(&self.recent)
    }

    fn move_head(&mut self, head: FeedHead) {
        self.head = Some(head);
        while let Some(stream) = self.awaiting_head.pop_first() {
            self.inbox(stream).wakeup.notify_one();
        }
    }

    /// A range costs one search for each batch, and batches grow with the load.
    fn mark_concerned(&mut self, changes: &[TreeChange], from: u64) {
        let mut keys = Vec::from_iter(changes.iter().map(|change| (&change.entry.key, change.revision())));
        keys.sort_unstable();
        keys.dedup_by_key(|(key, _)| *key);
        for &(key, revision) in &keys {
            for (_, (stream, watcher)) in
                self.by_key.range((key.clone(), (0, i64::MIN))..).take_while(|it| it.0 == key)
            {
                inbox(&mut self.streams, *stream).mark(*watcher, revision);
            }
        }
        for (range, (stream, watcher)) in &self.by_range {
            let first = keys.get(keys.partition_point(|(key, _)| &key[..] < range.start()));
            if first.is_some_and(|(key, _)| range.contains(key)) {
                inbox(&mut self.streams, *stream).mark(*watcher, from);
            }
        }
    }
}

fn inbox(streams: &mut BTreeMap<u64, StreamMarks>, stream: u64) -> &mut StreamMarks {
    streams.get_mut(&stream).expect("a stream outlives its watchers")
}
