//! The node's one copy of the events that its connections are sending: a cache of small pages, from the feed or from the history.

use client::tree::{ChangeCursor, ChangePage, HistoryPosition, TreeEntry};
use http_routes::UNCOUNTED_BYTES_MAX;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use trees::znodes::{ZnodeDirectory, ZnodeKey, data_key, directory_key};
use zookeeper_wire::{EventKind, WatchEvent};

/// What a page takes beside its events and its cursors' keys.
const PAGE_OVERHEAD_BYTES: usize = 320;

/// A change that may fire a watch. Within one position, the key of a znode precedes that of its parent's directory.
pub(crate) struct ZnodeEvent {
    pub(crate) position: HistoryPosition,
    pub(crate) event: WatchEvent,
}

/// All events of a part of the history. It is small enough for a connection to hold while it waits for its client.
pub(crate) struct EventPage {
    pub(crate) span: Range<ChangeCursor>,
    pub(crate) events: Box<[ZnodeEvent]>,
}

pub(crate) struct EventLog {
    /// They may overlap, and have gaps.
    by_start: BTreeMap<ChangeCursor, Arc<EventPage>>,
    /// In the order of their insertion.
    pages: VecDeque<Arc<EventPage>>,
    bytes: usize,
    bytes_max: usize,
}

impl ZnodeEvent {
    fn of(entry: &TreeEntry) -> Option<Self> {
        let (kind, path) = match ZnodeKey::parse(&entry.key)? {
            ZnodeKey::Data(path) if entry.is_deletion() => (EventKind::Deleted, path),
            ZnodeKey::Data(path) if entry.counters.version == 1 => (EventKind::Created, path),
            ZnodeKey::Data(path) => (EventKind::DataChanged, path),
            ZnodeKey::Directory(path) => {
                let directory: ZnodeDirectory = proto::decode(&entry.attributes).ok()?;
                (directory.children_revision == entry.counters.modified)
                    .then_some((EventKind::ChildrenChanged, path))?
            }
        };
        Some(Self { position: entry.position(), event: WatchEvent { kind, path } })
    }

    fn cursor(&self) -> ChangeCursor {
        let WatchEvent { kind, path } = &self.event;
        let key = if *kind == EventKind::ChildrenChanged { directory_key(path) } else { data_key(path) };
        ChangeCursor { position: self.position, key: key.into() }
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.event.path.len()
    }
}

impl EventPage {
    /// The pages for the changes that were read at `start`; at least one.
    pub(crate) fn from_changes(start: &ChangeCursor, page: ChangePage) -> Vec<Arc<Self>> {
        let events = page.changes.iter().filter_map(|change| ZnodeEvent::of(&change.entry));
        Self::split(start.clone()..page.next, events.collect())
    }

    pub(crate) fn split(mut rest: Range<ChangeCursor>, all: Vec<ZnodeEvent>) -> Vec<Arc<Self>> {
        let (mut pages, mut events, mut bytes) = (Vec::new(), Vec::new(), 0);
        for event in all {
            if bytes >= UNCOUNTED_BYTES_MAX {
                let span = std::mem::replace(&mut rest.start, event.cursor())..event.cursor();
                pages.push(Arc::new(Self { span, events: std::mem::take(&mut events).into() }));
                bytes = 0;
            }
            bytes += event.memory_bytes();
            events.push(event);
        }
        pages.push(Arc::new(Self { span: rest, events: events.into() }));
        pages
    }

    /// The indexes of its events from `from` on, up to the revision `through`.
    pub(crate) fn indexes(&self, from: &ChangeCursor, through: u64) -> Range<usize> {
        let start =
            if *from == self.span.start { 0 } else { self.events.partition_point(|it| it.cursor() < *from) };
        start..self.events.partition_point(|it| it.position.revision <= through)
    }

    fn memory_bytes(&self) -> usize {
        let events: usize = self.events.iter().map(ZnodeEvent::memory_bytes).sum();
        PAGE_OVERHEAD_BYTES + self.span.start.key.len() + self.span.end.key.len() + events
    }
}

impl EventLog {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { by_start: BTreeMap::new(), pages: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    pub(crate) fn find(&self, at: &ChangeCursor) -> Option<Arc<EventPage>> {
        let (_, page) = self.by_start.range(..=at.clone()).next_back()?;
        page.span.contains(at).then(|| page.clone())
    }

    pub(crate) fn insert(&mut self, page: Arc<EventPage>) {
        self.bytes += page.memory_bytes();
        self.by_start.insert(page.span.start.clone(), page.clone());
        self.pages.push_back(page);
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.pages.pop_front()
        {
            self.bytes -= oldest.memory_bytes();
            if self.by_start.get(&oldest.span.start).is_some_and(|it| Arc::ptr_eq(it, &oldest)) {
                self.by_start.remove(&oldest.span.start);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deletion(number: usize) -> ZnodeEvent {
        let event = WatchEvent { kind: EventKind::Deleted, path: format!("/a/{number:0140}") };
        ZnodeEvent { position: HistoryPosition { revision: 5, step: 1 }, event }
    }

    /// The log keeps only the end of a large revision. From any event there, a reader gets each later one once.
    #[test]
    fn a_reader_continues_within_a_revision() {
        let (mut log, span) = (EventLog::new(1 << 20), ChangeCursor::start_of(5)..ChangeCursor::start_of(6));
        for page in EventPage::split(span.clone(), (0..10_000).map(deletion).collect()) {
            assert!(page.memory_bytes() < 2 * UNCOUNTED_BYTES_MAX && page.indexes(&span.start, 4).is_empty());
            log.insert(page);
        }
        assert!(log.find(&deletion(4_000).cursor()).is_none());
        let (mut next, mut events) = (deletion(7_001).cursor(), Vec::new());
        while let Some(page) = log.find(&next) {
            events.extend(page.indexes(&next, 5).map(|index| page.events[index].event.clone()));
            next = page.span.end.clone();
        }
        assert_eq!(next, span.end);
        assert!(events.into_iter().eq((7_001..10_000).map(|number| deletion(number).event)));
    }
}
