//! The watchers of one stream. It works in *rounds*: each takes the head and the marks of one moment, and delivers nothing beyond
//! that head. So after a round, a progress notification at its head neither overtakes an event nor falls behind one.

use super::WatchHub;
use super::recent::RecentChanges;
use super::registry::FeedHead;
use crate::hub::SHORTAGES_MAX;
use access::Reservation;
use bytes::Bytes;
use client::tree::{ChangeDetail, KeyRange, TreeChange, TreeError, TreeRefusal, TreeState};
use client::{Code, Error};
use service_host::count_scans_times;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;

/// The size of a delivery, unless it has only one revision.
const DELIVERY_BYTES_MAX: usize = 256 << 10;

/// With more marks than this in a round, one read of all keys is cheaper than a read for each watcher.
const OWN_READS_MAX: usize = 64;

/// The watchers of one client's stream or connection.
pub struct Subscription<'a> {
    hub: &'a WatchHub,
    stream: u64,
    wakeup: Arc<Notify>,
    watchers: BTreeMap<i64, Watcher>,
    /// That of the round.
    head: Option<FeedHead>,
    /// What is left of the round.
    marks: BTreeMap<i64, u64>,
    /// The watchers that the round has left short of its head.
    behind: BTreeSet<i64>,
    /// `None` until the round has tried to read one.
    catch_up_page: Option<Option<CatchUpPage>>,
}

/// Changes of all keys, for the many watchers of a round that the recent changes cannot serve.
struct CatchUpPage {
    changes: RecentChanges,
    head: FeedHead,
    _memory: Reservation,
}

struct Watcher {
    range: KeyRange<Bytes>,
    detail: ChangeDetail,
    incarnation: u64,
    /// It gets nothing before this.
    next_revision: u64,
    /// How many reads of the history in a row have found no memory.
    shortages: u32,
}

/// The feed has failed to reach the tree's leader.
#[derive(Clone, Copy, Debug)]
pub struct FeedOutage;

/// What a round has for one watcher.
pub enum Delivery {
    /// Whole revisions; perhaps none.
    Changes {
        /// In the order in which they were made.
        changes: Vec<Arc<TreeChange>>,
        /// The watcher has everything up to this revision.
        through: u64,
    },
    /// The watcher cannot go on, and could start again at this revision.
    Compacted(u64),
}

impl<'a> Subscription<'a> {
    /// One without watchers.
    pub fn new(hub: &'a WatchHub) -> Self {
        let wakeup = Arc::new(Notify::new());
        let stream = hub.registry.lock().add_stream(wakeup.clone());
        hub.metrics.streams.inc();
        Self {
            hub,
            stream,
            wakeup,
            watchers: BTreeMap::new(),
            head: None,
            marks: BTreeMap::new(),
            behind: BTreeSet::new(),
            catch_up_page: None,
        }
    }

    /// Makes the feed reach `state`, which was just read.
    pub fn follow(&self, state: &TreeState) {
        self.hub.registry.lock().activate(FeedHead::of(state));
        self.hub.activated.notify_one();
    }

    /// Adds a watcher with an unused `id`, between rounds.
    pub fn add(
        &mut self,
        id: i64,
        range: KeyRange<&[u8]>,
        from: u64,
        detail: ChangeDetail,
        state: &TreeState,
    ) {
        self.follow(state);
        let range = range.map(Bytes::copy_from_slice);
        self.hub.registry.lock().add_watcher((self.stream, id), range.clone(), from);
        self.watchers.insert(
            id,
            Watcher { range, detail, incarnation: state.incarnation, next_revision: from, shortages: 0 },
        );
        self.hub.metrics.watchers.inc();
    }

    /// Removes a watcher, if there is one with this `id`.
    pub fn remove(&mut self, id: i64) {
        if let Some(watcher) = self.watchers.remove(&id) {
            self.hub.registry.lock().remove_watcher((self.stream, id), watcher.range);
            self.hub.metrics.watchers.dec();
        }
    }

    /// Waits until a round may have something. Cancel-safe.
    pub async fn wait(&self) {
        self.wakeup.notified().await;
    }

    /// Lets [`wait`](Self::wait) return once the feed has passed the round's head.
    pub fn wake_at_next_head(&self) {
        self.hub.registry.lock().wake_after(self.stream, self.head);
    }

    /// Takes the head and the marks of this moment.
    ///
    /// # Errors
    /// If the caller `requires_leader`, and the feed has failed to reach one.
    pub fn begin_round(&mut self, requires_leader: bool) -> Result<(), FeedOutage> {
        let mut registry = self.hub.registry.lock();
        self.head = registry.head();
        self.behind.clear();
        self.catch_up_page = None;
        let inbox = registry.inbox(self.stream);
        self.marks = std::mem::take(&mut inbox.marks);
        if requires_leader && inbox.has_outage { Err(FeedOutage) } else { Ok(()) }
    }

    /// The next watcher of the round, and what it gets.
    ///
    /// # Errors
    /// If the history cannot be read. The subscription is useless then.
    pub async fn next_delivery(&mut self) -> Result<Option<(i64, Delivery)>, TreeError> {
        let Some((head, (id, marked))) = self.head.zip(self.marks.pop_first()) else {
            self.catch_up_page = None;
            return Ok(None);
        };
        let watcher = self.watchers.get_mut(&id).expect("a watcher is removed with its mark");
        let from = marked.max(watcher.next_revision);
        let mut found =
            watcher.read_recent(self.hub.registry.lock().recent(watcher.incarnation), from, head.revision);
        // A page with values could take much memory for as long as a slow client takes for the round.
        if found.is_none() && self.hub.detail == ChangeDetail::Key {
            if self.catch_up_page.is_none() && self.marks.len() > OWN_READS_MAX {
                self.catch_up_page = Some(Box::pin(CatchUpPage::read(self.hub, from)).await);
            }
            let page = self.catch_up_page.as_ref().and_then(Option::as_ref);
            let page =
                page.filter(|it| it.head.incarnation == watcher.incarnation && it.head.revision >= from);
            found = page.and_then(|it| {
                watcher.read_recent(Some(&it.changes), from, head.revision.min(it.head.revision))
            });
        }
        let delivery = match found {
            Some(delivery) => delivery,
            None => Box::pin(watcher.read_history(self.hub, from, head.revision)).await?,
        };
        if let Delivery::Changes { changes, through } = &delivery {
            watcher.next_revision = from.max(through + 1);
            self.hub.metrics.events.inc_by(changes.len() as u64);
            if *through < head.revision {
                self.behind.insert(id);
                self.hub.registry.lock().inbox(self.stream).mark(id, through + 1);
            }
        }
        Ok(Some((id, delivery)))
    }

    /// After a round: its revision, if watcher `id` has everything up to it and started no later. A client resumes from there.
    pub fn progress_of(&self, id: i64) -> Option<u64> {
        let revision = self.head?.revision;
        (!self.behind.contains(&id) && self.watchers.get(&id)?.next_revision <= revision + 1)
            .then_some(revision)
    }

    /// The same for all watchers, if the round has reached `state`.
    pub fn progress_since(&self, state: &TreeState) -> Option<u64> {
        let head = self.head.filter(|head| *head >= FeedHead::of(state) && self.behind.is_empty())?;
        self.watchers
            .values()
            .all(|watcher| watcher.next_revision <= head.revision + 1)
            .then_some(head.revision)
    }

    /// The revision of the last round.
    pub fn revision(&self) -> u64 {
        self.head.map_or(0, |head| head.revision)
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        while let Some((&id, _)) = self.watchers.first_key_value() {
            self.remove(id);
        }
        self.hub.registry.lock().remove_stream(self.stream);
        self.hub.metrics.streams.dec();
    }
}

impl CatchUpPage {
    /// After a failure each watcher reads for itself, and meets the error there.
    async fn read(hub: &WatchHub, from: u64) -> Option<Self> {
        hub.metrics.history_reads.inc();
        let (batch, memory) =
            count_scans_times(2, &hub.feed_memory, hub.tree.changes(KeyRange::ALL, from, hub.detail)).await;
        let (batch, mut changes) = (batch.ok()?, RecentChanges::starting_at(from));
        batch.changes.into_iter().for_each(|change| changes.push(change, usize::MAX));
        let head = FeedHead { incarnation: batch.state.incarnation, revision: batch.next_revision - 1 };
        Some(Self { changes, head, _memory: memory })
    }
}

impl Watcher {
    fn read_recent(&self, recent: Option<&RecentChanges>, from: u64, mut through: u64) -> Option<Delivery> {
        let (mut changes, mut bytes) = (Vec::<Arc<TreeChange>>::new(), 0);
        let recent = recent?;
        // The recent changes may have moved on since the round began.
        if from > through {
            return Some(Delivery::Changes { changes, through });
        }
        let recent = recent.changes(self.range.borrowed(), from)?;
        for change in recent.take_while(move |change| change.revision() <= through) {
            bytes += change.memory_bytes();
            if bytes > DELIVERY_BYTES_MAX
                && changes.last().is_some_and(|last| last.revision() < change.revision())
            {
                through = change.revision() - 1;
                break;
            }
            changes.push(change.clone());
        }
        Some(Delivery::Changes { changes, through })
    }

    /// A shortage of memory must not fail the stream: clients take that error as final for all its watchers.
    async fn read_history(&mut self, hub: &WatchHub, from: u64, through: u64) -> Result<Delivery, TreeError> {
        hub.metrics.history_reads.inc();
        let shortages = std::mem::take(&mut self.shortages);
        match hub.tree.changes(self.range.borrowed(), from, self.detail).await {
            Ok(batch) if batch.state.incarnation == self.incarnation => {
                let changes = batch
                    .changes
                    .into_iter()
                    .take_while(|change| change.revision() <= through)
                    .map(Arc::new)
                    .collect();
                Ok(Delivery::Changes { changes, through: through.min(batch.next_revision - 1) })
            }
            Ok(_) | Err(TreeError::Refused(TreeRefusal::Compacted)) => {
                Ok(Delivery::Compacted(hub.tree.state().await?.compacted.max(1)))
            }
            Err(TreeError::Call(Error::Rejected { code: Code::Overloaded, .. }))
                if shortages < SHORTAGES_MAX =>
            {
                self.shortages = shortages + 1;
                Ok(Delivery::Changes { changes: Vec::new(), through: through.min(from.saturating_sub(1)) })
            }
            Err(TreeError::Call(
                error @ Error::Rejected { code: Code::Overloaded | Code::BatchTooLarge, .. },
            )) => {
                tracing::warn!(tree = hub.tree.name(), from, %error, "cancelling a watcher as compacted: its next events find no memory");
                Ok(Delivery::Compacted(from + 1))
            }
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A watcher that lacks nothing up to the round's head reads no history, although the feed has dropped later revisions.
    #[test]
    fn a_current_watcher_reads_no_history() {
        let (range, detail) = (KeyRange::Key(Bytes::from_static(b"a")), ChangeDetail::Key);
        let watcher = Watcher { range, detail, incarnation: 1, next_revision: 8, shortages: 0 };
        let recent = RecentChanges::starting_at(9);
        let delivery = watcher.read_recent(Some(&recent), 8, 7);
        assert!(matches!(delivery, Some(Delivery::Changes { changes, through: 7 }) if changes.is_empty()));
        assert!(watcher.read_recent(Some(&recent), 8, 8).is_none(), "it lacks a dropped revision");
        assert!(watcher.read_recent(None, 8, 7).is_none(), "the tree has another incarnation");
    }
}
