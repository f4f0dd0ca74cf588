//! The watches of all connections of a node. Clients tend to watch the same znodes, so a path is stored once, with four bits for
//! each connection, and a connection has a bit for each of its paths.
//!
//! Its memory is apart from that for requests: watches can stay for ever, and reads would wait for them.

use crate::event_log::ZnodeEvent;
use crate::refusals::{CONNECTION_WATCHES, NODE_WATCHES};
use crate::znode_reader::lineage;
use service_host::Refusal;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use trees::znodes::parent_path;
use zookeeper_wire::EventKind;

/// What a path takes beside its text and its words: its entries in two B-trees, whose nodes may be half empty.
const PATH_OVERHEAD_BYTES: usize = 144;

/// What a word of [`WatchedPath::words`] takes, and one of [`ConnectionWatches::path_ids`].
const KINDS_WORD_BYTES: usize = 16;
const IDS_WORD_BYTES: usize = 32;

const KIND_BITS: usize = 4;
const SLOTS_PER_WORD: usize = 64 / KIND_BITS;

/// A set of the kinds of watches.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WatchKinds(u8);

/// A connection's number in the table. Numbers are used again, which keeps the words dense.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionSlot(usize);

/// An event that a connection's watch reports.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FiredWatch {
    pub(crate) index: usize,
    pub(crate) is_persistent: bool,
}

#[derive(Default)]
pub(crate) struct WatchTable {
    paths: BTreeMap<Arc<str>, WatchedPath>,
    by_id: BTreeMap<u64, Arc<str>>,
    next_id: u64,
    /// By slot.
    connections: Vec<ConnectionWatches>,
    free_slots: Vec<ConnectionSlot>,
    bytes: usize,
    bytes_max: usize,
}

struct WatchedPath {
    id: u64,
    /// The kinds of each slot, in words with their indexes: in order, and none 0.
    words: Box<[(usize, u64)]>,
}

#[derive(Default)]
struct ConnectionWatches {
    session: i64,
    /// A bitmap without its empty words.
    path_ids: BTreeMap<u64, u64>,
    paths: usize,
    /// What its paths would take if it shared none.
    bytes: usize,
}

impl WatchKinds {
    pub(crate) const DATA: Self = Self(1);
    pub(crate) const CHILDREN: Self = Self(2);
    pub(crate) const PERSISTENT: Self = Self(4);
    pub(crate) const RECURSIVE: Self = Self(8);
    const ANY: Self = Self(15);

    /// From the mode of `addWatch`.
    pub(crate) fn of_mode(mode: i32) -> Option<Self> {
        [Self::PERSISTENT, Self::RECURSIVE].get(usize::try_from(mode).ok()?).copied()
    }

    /// From the type of `checkWatches` and `removeWatches`.
    pub(crate) fn of_type(kind: i32) -> Option<Self> {
        let types = [Self::CHILDREN, Self::DATA, Self::ANY, Self::PERSISTENT, Self::RECURSIVE];
        types.get(usize::try_from(kind).ok()?.checked_sub(1)?).copied()
    }

    /// The one-shot watches that an event uses up.
    pub(crate) fn fired_by(kind: EventKind) -> Self {
        match kind {
            EventKind::Created | EventKind::DataChanged => Self::DATA,
            EventKind::ChildrenChanged => Self::CHILDREN,
            EventKind::Deleted => Self(Self::DATA.0 | Self::CHILDREN.0),
        }
    }

    fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl WatchTable {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub(crate) fn count_paths(&self, slot: ConnectionSlot) -> usize {
        self.connections[slot.0].paths
    }

    /// The connections with watches, the watched paths, and the pairs of both.
    pub(crate) fn totals(&self) -> [usize; 3] {
        let counts = self.connections.iter().map(|it| it.paths).filter(|paths| *paths > 0);
        [counts.clone().count(), self.paths.len(), counts.sum()]
    }

    /// Visits each path with its sessions, from a cursor on, until `visit` returns false. Returns the next cursor.
    pub(crate) fn visit_paths(
        &self,
        first_id: u64,
        visit: &mut dyn FnMut(&str, &[i64]) -> bool,
    ) -> Option<u64> {
        for (id, path) in self.by_id.range(first_id..) {
            let slots = self.paths[path].words.iter().flat_map(|&(index, word)| slots_in(index, word));
            if !visit(path, &Vec::from_iter(slots.map(|slot| self.connections[slot.0].session))) {
                return Some(id + 1);
            }
        }
        None
    }

    /// The same for each session with each of its paths.
    pub(crate) fn visit_watches(
        &self,
        (first_slot, first_id): (usize, u64),
        visit: &mut dyn FnMut(i64, &str) -> bool,
    ) -> Option<(usize, u64)> {
        for (slot, connection) in self.connections.iter().enumerate().skip(first_slot) {
            let first_id = if slot == first_slot { first_id } else { 0 };
            let ids = connection
                .path_ids
                .range(first_id / 64..)
                .flat_map(|(&index, &word)| path_ids_in(index, word));
            for id in ids.filter(|id| *id >= first_id) {
                if !visit(connection.session, &self.by_id[&id]) {
                    return Some((slot, id + 1));
                }
            }
        }
        None
    }

    pub(crate) fn open_slot(&mut self, session: i64) -> ConnectionSlot {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.connections.push(ConnectionWatches::default());
            ConnectionSlot(self.connections.len() - 1)
        });
        self.connections[slot.0].session = session;
        slot
    }

    /// Removes some of the connection's watches. If there are none, it frees the slot and returns true.
    pub(crate) fn drain_slot(&mut self, slot: ConnectionSlot) -> bool {
        let Some((&index, &word)) = self.connections[slot.0].path_ids.first_key_value() else {
            self.free_slots.push(slot);
            return true;
        };
        for id in path_ids_in(index, word) {
            let path = self.by_id[&id].clone();
            self.remove(slot, &path, WatchKinds::ANY);
        }
        false
    }

    pub(crate) fn contains(&self, slot: ConnectionSlot, path: &str, kinds: WatchKinds) -> bool {
        self.kinds(slot, path).intersects(kinds)
    }

    /// One connection may take three quarters of the memory, so that a client that leaks watches stops no other.
    pub(crate) fn add(
        &mut self,
        slot: ConnectionSlot,
        path: &str,
        kinds: WatchKinds,
    ) -> Result<(), Refusal<'static>> {
        let old = self.update(slot, path, &|old| WatchKinds(old.0 | kinds.0));
        let refusal = if self.connections[slot.0].bytes > self.bytes_max / 4 * 3 {
            CONNECTION_WATCHES
        } else if self.bytes > self.bytes_max {
            NODE_WATCHES
        } else {
            return Ok(());
        };
        self.update(slot, path, &|_| old);
        Err(refusal)
    }

    pub(crate) fn remove(&mut self, slot: ConnectionSlot, path: &str, kinds: WatchKinds) {
        self.update(slot, path, &|old| WatchKinds(old.0 & !kinds.0));
    }

    /// The connections with a watch that one of `events` fires.
    pub(crate) fn find_concerned(&self, events: &[ZnodeEvent]) -> Vec<ConnectionSlot> {
        let mut union = BTreeMap::<usize, u64>::new();
        let mut include = |path: &str, kinds: u8| {
            let in_each_slot = u64::MAX / u64::from(WatchKinds::ANY.0) * u64::from(kinds);
            for (index, word) in self.paths.get(path).map_or(&[][..], |it| &it.words) {
                *union.entry(*index).or_default() |= word & in_each_slot;
            }
        };
        for ZnodeEvent { event, .. } in events {
            include(&event.path, WatchKinds::fired_by(event.kind).0 | WatchKinds::PERSISTENT.0);
            if event.kind != EventKind::ChildrenChanged {
                lineage(&event.path).for_each(|path| include(path, WatchKinds::RECURSIVE.0));
            }
        }
        union.into_iter().flat_map(|(index, word)| slots_in(index, word)).collect()
    }

    /// Which of the `events` at `indexes` the connection gets. They use up its one-shot watches.
    pub(crate) fn fire(
        &mut self,
        slot: ConnectionSlot,
        events: &[ZnodeEvent],
        indexes: Range<usize>,
    ) -> Vec<FiredWatch> {
        let (mut fired, mut last_parent, mut is_below_recursive) = (Vec::new(), None, false);
        for (index, ZnodeEvent { event, .. }) in
            events.iter().enumerate().take(indexes.end).skip(indexes.start)
        {
            let (own, one_shot) = (self.kinds(slot, &event.path), WatchKinds::fired_by(event.kind));
            if own.intersects(one_shot) {
                self.remove(slot, &event.path, one_shot);
                fired.push(FiredWatch { index, is_persistent: false });
                continue;
            }
            let parent = parent_path(&event.path).unwrap_or("/");
            if last_parent.replace(parent) != Some(parent) {
                is_below_recursive =
                    lineage(parent).any(|path| self.contains(slot, path, WatchKinds::RECURSIVE));
            }
            let is_recursive = is_below_recursive || own.intersects(WatchKinds::RECURSIVE);
            if own.intersects(WatchKinds::PERSISTENT)
                || is_recursive && event.kind != EventKind::ChildrenChanged
            {
                fired.push(FiredWatch { index, is_persistent: true });
            }
        }
        fired
    }

    fn kinds(&self, slot: ConnectionSlot, path: &str) -> WatchKinds {
        self.paths.get(path).map_or(WatchKinds::default(), |it| it.kinds(slot))
    }

    /// Returns the kinds from before the `change`.
    fn update(
        &mut self,
        slot: ConnectionSlot,
        path: &str,
        change: &dyn Fn(WatchKinds) -> WatchKinds,
    ) -> WatchKinds {
        let path_bytes = PATH_OVERHEAD_BYTES + path.len();
        let watched = match self.paths.get_mut(path) {
            Some(watched) => watched,
            None => {
                let (path, id) = (Arc::<str>::from(path), self.next_id);
                self.next_id += 1;
                self.bytes += path_bytes;
                self.by_id.insert(id, path.clone());
                self.paths.entry(path).or_insert(WatchedPath { id, words: Box::default() })
            }
        };
        let (connection, old) = (&mut self.connections[slot.0], watched.kinds(slot));
        let new = change(old);
        self.bytes -= KINDS_WORD_BYTES * watched.words.len() + IDS_WORD_BYTES * connection.path_ids.len();
        watched.toggle(slot, WatchKinds(old.0 ^ new.0));
        if (old.0 == 0) != (new.0 == 0) {
            connection.toggle(watched.id, path_bytes + KINDS_WORD_BYTES);
        }
        self.bytes += KINDS_WORD_BYTES * watched.words.len() + IDS_WORD_BYTES * connection.path_ids.len();
        if watched.words.is_empty() {
            self.by_id.remove(&watched.id);
            self.paths.remove(path);
            self.bytes -= path_bytes;
        }
        old
    }
}

impl ConnectionSlot {
    fn shift(self) -> usize {
        self.0 % SLOTS_PER_WORD * KIND_BITS
    }

    fn kinds_in(self, word: u64) -> WatchKinds {
        WatchKinds((word >> self.shift()) as u8 & WatchKinds::ANY.0)
    }
}

impl WatchedPath {
    fn find_word(&self, slot: ConnectionSlot) -> Result<usize, usize> {
        self.words.binary_search_by_key(&(slot.0 / SLOTS_PER_WORD), |(index, _)| *index)
    }

    fn kinds(&self, slot: ConnectionSlot) -> WatchKinds {
        slot.kinds_in(self.find_word(slot).map_or(0, |at| self.words[at].1))
    }

    fn toggle(&mut self, slot: ConnectionSlot, kinds: WatchKinds) {
        let bits = u64::from(kinds.0) << slot.shift();
        match self.find_word(slot) {
            _ if bits == 0 => {}
            Ok(at) if self.words[at].1 != bits => self.words[at].1 ^= bits,
            Ok(at) => self.words = [&self.words[..at], &self.words[at + 1..]].concat().into(),
            Err(at) => {
                self.words = [&self.words[..at], &[(slot.0 / SLOTS_PER_WORD, bits)], &self.words[at..]]
                    .concat()
                    .into();
            }
        }
    }
}

impl ConnectionWatches {
    fn toggle(&mut self, path_id: u64, bytes: usize) {
        let (word, bit) = (self.path_ids.entry(path_id / 64).or_default(), 1_u64 << (path_id % 64));
        *word ^= bit;
        (self.paths, self.bytes) = if *word & bit != 0 {
            (self.paths + 1, self.bytes + bytes)
        } else {
            (self.paths - 1, self.bytes - bytes)
        };
        if *word == 0 {
            self.path_ids.remove(&(path_id / 64));
        }
    }
}

fn slots_in(index: usize, word: u64) -> impl Iterator<Item = ConnectionSlot> {
    let slots = (index * SLOTS_PER_WORD..(index + 1) * SLOTS_PER_WORD).map(ConnectionSlot);
    slots.filter(move |slot| slot.kinds_in(word).0 != 0)
}

fn path_ids_in(index: u64, word: u64) -> impl Iterator<Item = u64> {
    (0..64_u64).filter(move |bit| word & (1_u64 << *bit) != 0).map(move |bit| index * 64 + bit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::default_watch_bytes;
    use access::RequestMemory;
    use client::tree::HistoryPosition;
    use zookeeper_wire::WatchEvent;

    /// With a hundredth of what a node of 512 MiB has.
    fn small_table() -> WatchTable {
        WatchTable::new(default_watch_bytes(&RequestMemory::for_limit(512 << 20)) / 100)
    }

    fn watch(table: &mut WatchTable, mut numbers: Range<usize>) -> Result<(), Refusal<'static>> {
        let slot = table.open_slot(1);
        numbers.try_for_each(|number| table.add(slot, &format!("/{number:059}"), WatchKinds::DATA))
    }

    /// At that scale one connection holds 300,000 watches. It leaves room for others, and a closed one leaves nothing.
    #[test]
    fn limits_follow_the_memory() {
        let mut table = small_table();
        assert_eq!(watch(&mut table, 0..10_000), Err(CONNECTION_WATCHES));
        assert_eq!(watch(&mut table, 10_000..20_000), Err(NODE_WATCHES));
        for (slot, least) in [(ConnectionSlot(0), 3_000), (ConnectionSlot(1), 900)] {
            assert!(table.count_paths(slot) >= least);
            while !table.drain_slot(slot) {}
        }
        assert_eq!((table.bytes(), table.paths.len(), table.by_id.len()), (0, 0, 0));
    }

    /// At that scale 1,000 connections that watch the same 10,000 znodes take less than a quarter.
    #[test]
    fn connections_share_their_paths() {
        let mut table = small_table();
        (0..1_000).try_for_each(|_| watch(&mut table, 0..100)).unwrap();
        assert!(table.bytes() < table.bytes_max / 4);
    }

    /// Each kind of watch gets its own events, a one-shot watch only the first, and no neighbour in the word any.
    #[test]
    fn events_fire_the_matching_watches() {
        let changes = [
            (EventKind::Created, "/a/b"),
            (EventKind::ChildrenChanged, "/a"),
            (EventKind::DataChanged, "/ab"),
            (EventKind::DataChanged, "/a"),
            (EventKind::Deleted, "/a"),
        ];
        let position = HistoryPosition::start_of(1);
        let events = changes
            .map(|(kind, path)| ZnodeEvent { position, event: WatchEvent { kind, path: path.into() } });
        let cases = [
            (WatchKinds::DATA, vec![3], false),
            (WatchKinds::CHILDREN, vec![1], false),
            (WatchKinds::PERSISTENT, vec![1, 3, 4], true),
            (WatchKinds::RECURSIVE, vec![0, 3, 4], true),
        ];
        let mut table = small_table();
        for (kinds, indexes, is_persistent) in cases {
            let [.., neighbour, slot] = [(); 8].map(|()| table.open_slot(1));
            table.add(slot, "/a", kinds).unwrap();
            assert_eq!(table.find_concerned(&events), [slot]);
            assert!(table.fire(neighbour, &events, 0..5).is_empty());
            let expected = indexes.into_iter().map(|index| FiredWatch { index, is_persistent });
            assert_eq!(table.fire(slot, &events, 0..5), Vec::from_iter(expected));
            table.remove(slot, "/a", kinds);
        }
    }
}
