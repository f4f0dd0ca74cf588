//! A shard's latest changes by revision, from which watches resume.
//!
//! Owns the event window and so the shard's revision: every revision has exactly one event, so the window is always `floor +
//! 1 ..= revision`. It stores keys and event types, never values. Eviction depends only on the events, so replicas and
//! copies evict alike.
//!
//! Events that leave the window stay a while longer as *history*, for disconnected or slow watchers. The history is not
//! replicated and is not part of any copy. A node with 256 busy shards holds a million such events, so they are front-coded.

use super::allocation::block_bytes;
use super::bounds::{COUNTER_MAX, EVENT_BYTES_MAX, EVENTS_MAX, HISTORY_BYTES_MAX, HISTORY_MAX};
use super::front_coding::FrontCodedBlock;
use bincode::{Decode, Encode};
use proto::{Revision, SpaceId};
use std::borrow::Cow;
use std::collections::VecDeque;

/// The number of events in each block of the history.
const BLOCK_EVENTS: usize = 32;

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum KeyEventKind {
    /// It was created or updated.
    Written,
    /// It was removed.
    Deleted,
}

/// One change of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardKeyEvent<'a> {
    /// The shard's revision after the change.
    pub revision: Revision,
    /// What happened.
    pub change: KeyEventKind,
    /// The key's space.
    pub space: SpaceId,
    /// The changed key.
    pub key: &'a [u8],
}

/// A [`ShardKeyEvent`] from the window or the history, whose key may have been decoded.
#[derive(Debug)]
pub struct RetainedKeyEvent<'a> {
    /// The shard's revision after the change.
    pub revision: Revision,
    /// What happened to the key.
    pub change: KeyEventKind,
    /// The space.
    pub space: SpaceId,
    /// The key.
    pub key: Cow<'a, [u8]>,
}

/// The newest events of a shard that fit [`EVENTS_MAX`] and [`EVENT_BYTES_MAX`], and its history.
#[derive(Debug, Default)]
pub(super) struct RecentEventBuffer {
    /// The newest revision evicted from the window; 0 before the first eviction.
    floor: u64,
    /// Oldest first; the one at `i` has revision `floor + 1 + i - history`.
    kept: VecDeque<EventWithoutKey>,
    /// How many events at the front of `kept` have left the window; fewer than a block.
    history: usize,
    /// The bytes of the window's keys.
    window_bytes: usize,
    keys: EventKeyBuffer,
    /// The history before `kept`, oldest first, without a gap.
    blocks: VecDeque<FrontCodedBlock<(KeyEventKind, SpaceId)>>,
    /// The bytes of the blocks' keys before encoding.
    block_key_bytes: usize,
    /// What the blocks have allocated.
    encoded_bytes: usize,
}

/// An event without its key.
#[derive(Clone, Copy, Debug)]
struct EventWithoutKey {
    change: KeyEventKind,
    space: SpaceId,
    key_bytes: u32,
}

/// The events' keys in one buffer, which avoids an allocation per event and keeps them adjacent.
#[derive(Debug, Default)]
struct EventKeyBuffer {
    bytes: Vec<u8>,
    /// The length of the evicted prefix.
    gone: usize,
}

impl EventKeyBuffer {
    fn retained_key_bytes(&self) -> &[u8] {
        &self.bytes[self.gone..]
    }

    /// Grows by a quarter, unless compaction frees as much: there is one buffer per shard.
    fn push_key(&mut self, key: &[u8]) {
        if self.bytes.capacity() - self.bytes.len() < key.len() {
            if self.gone > self.retained_key_bytes().len() / 4 {
                self.reclaim_evicted_bytes();
            }
            self.bytes.reserve_exact(key.len().max(self.retained_key_bytes().len() / 4));
        }
        self.bytes.extend_from_slice(key);
    }

    fn reclaim_evicted_bytes(&mut self) {
        self.bytes.drain(..self.gone);
        self.gone = 0;
    }

    /// Evicts the first `length` bytes. At most four bytes are moved per evicted byte.
    fn evict_leading_bytes(&mut self, length: usize) {
        self.gone += length;
        if self.gone > self.bytes.len() - self.gone {
            self.reclaim_evicted_bytes();
            // Releases capacity once short keys have replaced long ones.
            if self.bytes.capacity() / 4 > self.bytes.len() {
                self.bytes.shrink_to(2 * self.bytes.len());
            }
        }
    }
}

impl RecentEventBuffer {
    /// The shard's revision: 0 before its first change.
    pub(super) fn shard_revision(&self) -> Revision {
        Revision(self.floor + (self.kept.len() - self.history) as u64)
    }

    /// The newest revision evicted from the window.
    pub(super) fn window_floor(&self) -> Revision {
        Revision(self.floor)
    }

    pub(super) fn allocated_bytes(&self) -> usize {
        self.kept.capacity() * size_of::<EventWithoutKey>()
            + block_bytes(self.keys.bytes.capacity())
            + self.blocks.capacity() * size_of::<FrontCodedBlock<()>>()
            + self.encoded_bytes
    }

    /// Appends the event of the next revision.
    pub(super) fn push_event(&mut self, change: KeyEventKind, space: SpaceId, key: &[u8]) {
        self.keys.push_key(key);
        let key_bytes = u32::try_from(key.len()).expect("keys are short");
        self.kept.push_back(EventWithoutKey { change, space, key_bytes });
        self.window_bytes += key.len();
        while self.kept.len() - self.history > EVENTS_MAX || self.window_bytes > EVENT_BYTES_MAX {
            self.window_bytes -= self.kept[self.history].key_bytes as usize;
            self.history += 1;
            self.floor += 1;
        }
        while self.history >= BLOCK_EVENTS {
            self.encode_oldest_block();
        }
        self.trim_history(HISTORY_BYTES_MAX);
    }

    /// Skips to `revision` if that is ahead, and forgets all events. A copy learns the revision from its event, which no watch sees.
    pub(super) fn skip_to(&mut self, revision: Revision) {
        if revision > self.shard_revision() {
            *self = Self { floor: revision.0 - 1, ..Self::default() };
            self.push_event(KeyEventKind::Deleted, SpaceId::SYSTEM, b"");
        }
    }

    fn encode_oldest_block(&mut self) {
        let oldest = self.unencoded_events_after(Revision(0)).take(BLOCK_EVENTS);
        let block = FrontCodedBlock::encode(oldest.map(|event| ((event.change, event.space), event.key)));
        self.kept.drain(..BLOCK_EVENTS);
        self.keys.evict_leading_bytes(block.key_bytes());
        self.history -= BLOCK_EVENTS;
        self.block_key_bytes += block.key_bytes();
        self.encoded_bytes += block.allocated_bytes();
        self.blocks.push_back(block);
    }

    /// Evicts the oldest history until history and window hold at most `bytes_max` key bytes, or the history is empty.
    pub(super) fn trim_history(&mut self, bytes_max: usize) {
        while (self.blocks.len() * BLOCK_EVENTS + self.kept.len() >= HISTORY_MAX + BLOCK_EVENTS
            || self.block_key_bytes + self.keys.retained_key_bytes().len() > bytes_max)
            && let Some(block) = self.blocks.pop_front()
        {
            self.block_key_bytes -= block.key_bytes();
            self.encoded_bytes -= block.allocated_bytes();
        }
        while self.history > 0 && self.keys.retained_key_bytes().len() > bytes_max {
            self.evict_oldest();
        }
    }

    /// The events after `revision`, oldest first; the whole window if `revision` is below the floor.
    pub(super) fn window_events_after(&self, revision: Revision) -> impl Iterator<Item = ShardKeyEvent<'_>> {
        self.unencoded_events_after(revision.max(self.window_floor()))
    }

    /// The events after `revision`, including the history, oldest first; `None` if some were evicted.
    pub(super) fn retained_events_after(
        &self,
        revision: Revision,
    ) -> Option<impl Iterator<Item = RetainedKeyEvent<'_>>> {
        let blocks_floor = self.unencoded_floor() - (self.blocks.len() * BLOCK_EVENTS) as u64;
        if revision.0 < blocks_floor.max(self.shard_revision().0.saturating_sub(HISTORY_MAX as u64)) {
            return None;
        }
        let skipped = usize::try_from(revision.0.min(self.unencoded_floor()) - blocks_floor).ok()?;
        let blocks = self.blocks.range(skipped / BLOCK_EVENTS..).flat_map(FrontCodedBlock::decode);
        let decoded = blocks.skip(skipped % BLOCK_EVENTS).zip(blocks_floor + skipped as u64 + 1..);
        let decoded = decoded.map(|(((change, space), key), revision)| RetainedKeyEvent {
            revision: Revision(revision),
            change,
            space,
            key: key.into(),
        });
        let newest = self.unencoded_events_after(revision).map(|event| {
            let ShardKeyEvent { revision, change, space, key } = event;
            RetainedKeyEvent { revision, change, space, key: key.into() }
        });
        Some(decoded.chain(newest))
    }

    /// The revision before the first of `kept`.
    fn unencoded_floor(&self) -> u64 {
        self.floor - self.history as u64
    }

    /// The events of `kept` after `revision`.
    fn unencoded_events_after(&self, revision: Revision) -> impl Iterator<Item = ShardKeyEvent<'_>> {
        let skipped =
            usize::try_from(revision.0.saturating_sub(self.unencoded_floor())).unwrap_or(usize::MAX);
        let skipped = skipped.min(self.kept.len());
        // Most watchers are nearly current, so the key offset is summed from the nearer end.
        let bytes = |range| self.kept.range(range).map(|kept| kept.key_bytes as usize).sum::<usize>();
        let mut keys = self.keys.retained_key_bytes();
        let begin = match skipped > self.kept.len() / 2 {
            true => keys.len() - bytes(skipped..self.kept.len()),
            false => bytes(0..skipped),
        };
        keys = &keys[begin..];
        let revisions = self.unencoded_floor() + skipped as u64 + 1..;
        self.kept.range(skipped..).zip(revisions).map(move |(kept, revision)| {
            let (key, rest) = keys.split_at(kept.key_bytes as usize);
            keys = rest;
            ShardKeyEvent { revision: Revision(revision), change: kept.change, space: kept.space, key }
        })
    }

    /// Loads an event from a copy. Events arrive in revision order; those evicted before they were copied leave a gap, after
    /// which the window restarts.
    pub(super) fn restore_copied_event(&mut self, event: &ShardKeyEvent<'_>) -> Result<(), String> {
        let Revision(revision) = event.revision;
        let Revision(known) = self.shard_revision();
        if revision <= known || revision > COUNTER_MAX {
            return Err(format!("event of revision {revision} after revision {known}"));
        }
        if revision > known + 1 {
            *self = Self { floor: revision - 1, ..Self::default() };
        }
        self.push_event(event.change, event.space, event.key);
        Ok(())
    }

    /// Checks that all events of a copied shard arrived: a copy evicts by the same rule as its source, so the windows must
    /// now be equal.
    pub(super) fn verify_copied_events(&self, floor: Revision, revision: Revision) -> Result<(), String> {
        if (self.window_floor(), self.shard_revision()) == (floor, revision) {
            return Ok(());
        }
        Err(format!(
            "events reach from {} to {}, not {floor} to {revision}",
            self.floor,
            self.shard_revision()
        ))
    }

    fn evict_oldest(&mut self) {
        let forgotten = self.kept.pop_front().expect("only what is kept is forgotten");
        self.keys.evict_leading_bytes(forgotten.key_bytes as usize);
        self.history -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A window keeps the newest events within both bounds, and its revision never goes back.
    #[test]
    fn bounds_hold() {
        let mut events = RecentEventBuffer::default();
        for number in 1..=1000_u64 {
            let length = if number % 7 == 0 { EVENT_BYTES_MAX / 10 } else { 8 };
            events.push_event(KeyEventKind::Written, SpaceId::DEFAULT, &vec![0; length]);
            assert_eq!(events.shard_revision(), Revision(number));
            let (keys, memory) = (events.keys.retained_key_bytes().len(), events.keys.bytes.len());
            let window = events.kept.len() - events.history;
            assert!(window <= EVENTS_MAX && events.window_bytes <= EVENT_BYTES_MAX);
            assert!(events.history < BLOCK_EVENTS && memory <= 2 * keys);
            assert!(events.block_key_bytes + keys <= HISTORY_BYTES_MAX);
            assert!(events.keys.bytes.capacity() <= 2 * keys.max(EVENT_BYTES_MAX / 10), "{keys}");
        }
        let window = events.kept.len() - events.history;
        let history = events.history + events.blocks.len() * BLOCK_EVENTS;
        assert!(window > 40 && history > window, "both are used: {window} {history}");
        let seen: Vec<_> =
            events.window_events_after(events.window_floor()).map(|event| event.revision.0).collect();
        assert_eq!(seen, (events.floor + 1..=1000).collect::<Vec<_>>());
        assert_eq!(events.window_events_after(Revision(998)).count(), 2);
        assert_eq!(events.window_events_after(Revision(u64::MAX)).count(), 0);
    }

    /// The history extends the window without a gap, and reports where it ends.
    #[test]
    fn history_goes_further_back() {
        let mut events = RecentEventBuffer::default();
        let key = |revision: u64| revision.to_le_bytes();
        for revision in 1..=(HISTORY_MAX as u64 + 50) {
            events.push_event(KeyEventKind::Written, SpaceId::DEFAULT, &key(revision));
        }
        let last = events.shard_revision().0;
        assert_eq!(events.window_events_after(Revision(0)).count(), EVENTS_MAX);
        assert!(events.blocks.len() * BLOCK_EVENTS <= HISTORY_MAX - EVENTS_MAX);
        for after in (50..100).chain(last - 300..=last + 9) {
            let history = events.retained_events_after(Revision(after)).expect("it is remembered");
            let history: Vec<_> = history.map(|event| (event.revision.0, event.key.to_vec())).collect();
            assert_eq!(history, (after + 1..=last).map(|at| (at, key(at).to_vec())).collect::<Vec<_>>());
        }
        assert!(events.retained_events_after(Revision(49)).is_none());
    }

    /// A memory limit shrinks the history but never the replicated window.
    #[test]
    fn the_history_gives_way() {
        let mut events = RecentEventBuffer::default();
        (0..1000).for_each(|_| events.push_event(KeyEventKind::Written, SpaceId::DEFAULT, &[0; 100]));
        let key_bytes = |events: &RecentEventBuffer| {
            let oldest = (0..=1000).find_map(|after| events.retained_events_after(Revision(after)));
            oldest.expect("the window is there").map(|event| event.key.len()).sum::<usize>()
        };
        assert!(events.history > 0 && key_bytes(&events) > EVENT_BYTES_MAX);
        events.trim_history(EVENT_BYTES_MAX);
        assert!(key_bytes(&events) <= EVENT_BYTES_MAX);
        events.trim_history(0);
        assert_eq!(key_bytes(&events), EVENTS_MAX * 100);
        assert_eq!((events.history, events.window_events_after(Revision(0)).count()), (0, EVENTS_MAX));
    }

    /// A window copied with a gap of evicted events ends up equal to its source.
    #[test]
    fn gaps_heal() {
        let mut source = RecentEventBuffer::default();
        let mut copy = RecentEventBuffer::default();
        (0..10).for_each(|_| source.push_event(KeyEventKind::Written, SpaceId::DEFAULT, b"old"));
        source.window_events_after(Revision(0)).for_each(|event| copy.restore_copied_event(&event).unwrap());
        (0..2 * EVENTS_MAX)
            .for_each(|_| source.push_event(KeyEventKind::Deleted, SpaceId(2), b"a longer key"));
        source.window_events_after(Revision(10)).for_each(|event| copy.restore_copied_event(&event).unwrap());
        copy.verify_copied_events(source.window_floor(), source.shard_revision()).unwrap();
        assert_eq!(copy.window_floor(), source.window_floor());
        assert!(copy.window_events_after(Revision(0)).eq(source.window_events_after(Revision(0))));
    }

    /// Out-of-order events and mismatched tails are rejected.
    #[test]
    fn disorder_is_refused() {
        let mut copy = RecentEventBuffer::default();
        let space = SpaceId::DEFAULT;
        let event = ShardKeyEvent { revision: Revision(5), change: KeyEventKind::Written, space, key: b"k" };
        copy.restore_copied_event(&event).unwrap();
        assert!(copy.restore_copied_event(&event).is_err());
        assert!(copy.verify_copied_events(Revision(4), Revision(6)).is_err());
        assert!(copy.verify_copied_events(Revision(3), Revision(5)).is_err());
    }
}
