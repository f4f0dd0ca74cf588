//! Passes the tree's changes to a node's connections. The feed appends pages of events to the log, and *marks* the connections that
//! a page concerns. A mark is a span of the history, so no connection has a queue, and one without a mark has nothing to read.

use crate::event_log::{EventLog, EventPage};
use crate::watch_table::{ConnectionSlot, WatchTable};
use crate::znode_reader::pause_if_overloaded;
use client::Consistency;
use client::tree::{
    ChangeCursor, ChangeDetail, ChangePage, KeyRange, Tree, TreeError, TreeRefusal, TreeState,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;
use tree_watches::{FeedPosition, FeedSink, WatchMetrics, run_feed};

/// A read of the history is small, so that the log has room for many connections that are behind at different places.
const HISTORY_READ_BYTES: u32 = 128 << 10;

pub(crate) struct EventHub {
    pub(crate) state: Mutex<EventHubState>,
    pub(crate) metrics: WatchMetrics,
    pub(crate) activated: Notify,
    tree: Tree,
    /// The highest revision that a reply has asked for since the last local read began.
    requested_revision: AtomicU64,
    revision_requested: Notify,
    /// Held during a read of the history, whose result the next in line probably needs too.
    history_turn: tokio::sync::Mutex<()>,
}

pub(crate) struct EventHubState {
    pub(crate) table: WatchTable,
    /// `None` while there is no inbox.
    position: Option<FeedPosition>,
    log: EventLog,
    inboxes: BTreeMap<ConnectionSlot, ConnectionInbox>,
    /// The connections to wake when the feed moves.
    awaiting_feed: BTreeSet<ConnectionSlot>,
}

/// What a connection has to do.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WatchBacklog {
    /// Where the next event for it may be.
    pub(crate) first: Option<ChangeCursor>,
    /// The last revision that the feed has read whole.
    pub(crate) head: u64,
}

struct ConnectionInbox {
    mark: Option<Range<ChangeCursor>>,
    has_outage: bool,
    wakeup: Arc<Notify>,
}

impl EventHub {
    pub(crate) fn new(tree: Tree, state: EventHubState, metrics: WatchMetrics) -> Self {
        Self {
            state: Mutex::new(state),
            metrics,
            activated: Notify::new(),
            tree,
            requested_revision: AtomicU64::new(0),
            revision_requested: Notify::new(),
            history_turn: Default::default(),
        }
    }

    pub(crate) async fn run_feed(&self) {
        let confirmed = Box::pin(run_feed(&self.tree, ChangeDetail::Key, self, &self.activated));
        tokio::join!(confirmed, Box::pin(self.run_local_reads()));
    }

    /// Moves the feed to `revision` from this node's replica, so that a reply need not wait for the leader.
    pub(crate) fn request_revision(&self, revision: u64) {
        self.requested_revision.fetch_max(revision, Ordering::Relaxed);
        self.revision_requested.notify_one();
    }

    /// Whatever these reads miss, the feed's own ones get. Only those skip changes, or report an outage.
    pub(crate) async fn run_local_reads(&self) {
        let replica = self.tree.with_consistency(Consistency::Stale { lag_ms_max: None });
        loop {
            self.revision_requested.notified().await;
            let target = self.requested_revision.swap(0, Ordering::Relaxed);
            if let Err(error) = self.read_locally(&replica, target).await {
                tracing::debug!(%error, "this node's replica cannot serve the feed of watchers");
            }
        }
    }

    async fn read_locally(&self, replica: &Tree, target: u64) -> Result<(), TreeError> {
        let is_recent = |state: &TreeState| state.revision >= target;
        let mut has_waited = false;
        while let Some(base) = self.position().filter(|it| it.next.revision() <= target) {
            let page = replica
                .changes_page(KeyRange::ALL, &base.next, ChangeDetail::Key, HISTORY_READ_BYTES)
                .await?;
            let state = page.state;
            if state.incarnation != base.incarnation {
                break;
            }
            self.publish(&base, page);
            if !is_recent(&state) {
                // Another replica may have ended the wait, while this one was removed or cut off.
                if std::mem::replace(&mut has_waited, true) {
                    break;
                }
                replica.catch_up(&is_recent).await?;
            }
        }
        Ok(())
    }

    /// The page that contains `at`, which the feed has passed.
    pub(crate) async fn page(&self, at: &FeedPosition) -> Result<Arc<EventPage>, TreeError> {
        let find = || self.state.lock().log_of(at.incarnation).and_then(|log| log.find(&at.next));
        if let Some(page) = find() {
            return Ok(page);
        }
        let _turn = self.history_turn.lock().await;
        match find() {
            Some(page) => Ok(page),
            None => Box::pin(self.read_history(at)).await,
        }
    }

    async fn read_history(&self, at: &FeedPosition) -> Result<Arc<EventPage>, TreeError> {
        self.metrics.history_reads.inc();
        let changes = loop {
            match self.tree.changes_page(KeyRange::ALL, &at.next, ChangeDetail::Key, HISTORY_READ_BYTES).await
            {
                Ok(changes) if changes.state.incarnation == at.incarnation => break changes,
                Ok(_) => return Err(TreeRefusal::Compacted.into()),
                Err(error) => pause_if_overloaded(error).await?,
            }
        };
        let pages = EventPage::from_changes(&at.next, changes);
        if let Some(log) = self.state.lock().log_of(at.incarnation) {
            pages.iter().for_each(|page| log.insert(page.clone()));
        }
        Ok(pages[0].clone())
    }
}

impl FeedSink for EventHub {
    fn position(&self) -> Option<FeedPosition> {
        self.state.lock().position.clone()
    }

    fn publish(&self, base: &FeedPosition, changes: ChangePage) {
        for page in EventPage::from_changes(&base.next, changes) {
            self.state.lock().publish(base.incarnation, page);
        }
    }

    fn skip_to(&self, state: &TreeState) {
        self.state.lock().skip_to(FeedPosition::after(state));
    }

    fn report_outage(&self) {
        for inbox in self.state.lock().inboxes.values_mut() {
            inbox.has_outage = true;
            inbox.wakeup.notify_one();
        }
    }
}

impl EventHubState {
    pub(crate) fn new(watch_bytes_max: usize, log_bytes_max: usize) -> Self {
        let (table, log) = (WatchTable::new(watch_bytes_max), EventLog::new(log_bytes_max));
        Self { table, position: None, log, inboxes: BTreeMap::new(), awaiting_feed: BTreeSet::new() }
    }

    /// Prepares for a connection's new watch on the changes from `from` on, of which the feed may have passed some.
    pub(crate) fn subscribe(&mut self, slot: ConnectionSlot, from: &FeedPosition, wakeup: &Arc<Notify>) {
        if self.position.get_or_insert_with(|| from.clone()).incarnation < from.incarnation {
            self.skip_to(from.clone());
        }
        // Whatever happened while it had no watch cost it nothing.
        if self.table.count_paths(slot) == 0 {
            self.inboxes
                .insert(slot, ConnectionInbox { mark: None, has_outage: false, wakeup: wakeup.clone() });
        }
        if let Some((inbox, feed)) = self.inboxes.get_mut(&slot).zip(self.position.as_ref())
            && from < feed
        {
            inbox.mark(from.next.clone()..feed.next.clone());
        }
    }

    pub(crate) fn unsubscribe(&mut self, slot: ConnectionSlot) {
        self.inboxes.remove(&slot);
        self.awaiting_feed.remove(&slot);
        if self.inboxes.is_empty() {
            self.position = None;
            self.log.clear();
        }
    }

    /// For a connection that has sent all events before `sent`. The feed's next step wakes it, unless the feed has read both the
    /// revision `target` and that of the connection's next event.
    pub(crate) fn backlog(
        &mut self,
        slot: ConnectionSlot,
        sent: &FeedPosition,
        target: u64,
    ) -> Result<WatchBacklog, &'static str> {
        let (inbox, feed) =
            self.inboxes.get_mut(&slot).zip(self.position.as_ref()).expect("a watch has an inbox");
        if feed.incarnation != sent.incarnation {
            return Err("the tree was restored or imported");
        }
        if inbox.has_outage {
            return Err("this node cannot follow the tree");
        }
        inbox.mark =
            inbox.mark.take().map(|it| it.start.max(sent.next.clone())..it.end).filter(|it| !it.is_empty());
        let (first, head) = (inbox.mark.as_ref().map(|it| it.start.clone()), feed.next.revision() - 1);
        if head < target.max(first.as_ref().map_or(0, ChangeCursor::revision)) {
            self.awaiting_feed.insert(slot);
        }
        Ok(WatchBacklog { first, head })
    }

    fn log_of(&mut self, incarnation: u64) -> Option<&mut EventLog> {
        (self.position.as_ref()?.incarnation == incarnation).then_some(&mut self.log)
    }

    fn publish(&mut self, incarnation: u64, page: Arc<EventPage>) {
        if page.span.is_empty()
            || self.position != Some(FeedPosition { incarnation, next: page.span.start.clone() })
        {
            return;
        }
        for slot in self.table.find_concerned(&page.events) {
            // A connection that is closing has no inbox.
            if let Some(inbox) = self.inboxes.get_mut(&slot) {
                inbox.mark(page.span.clone());
            }
        }
        self.position = Some(FeedPosition { incarnation, next: page.span.end.clone() });
        self.log.insert(page);
        while let Some(slot) = self.awaiting_feed.pop_first() {
            self.inboxes[&slot].wakeup.notify_one();
        }
    }

    fn skip_to(&mut self, new: FeedPosition) {
        let Some(old) = self.position.take_if(|old| *old < new) else { return };
        self.inboxes.values_mut().for_each(|inbox| inbox.mark(old.next.clone()..new.next.clone()));
        if old.incarnation != new.incarnation {
            self.log.clear();
        }
        self.position = Some(new);
    }
}

impl ConnectionInbox {
    /// `span` ends at the feed's position.
    fn mark(&mut self, span: Range<ChangeCursor>) {
        let start = match self.mark.take() {
            Some(old) => old.start.min(span.start),
            None => span.start,
        };
        self.mark = Some(start..span.end);
        self.wakeup.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event_log::ZnodeEvent;
    use crate::watch_table::WatchKinds;
    use client::tree::HistoryPosition;
    use futures_util::FutureExt;
    use zookeeper_wire::{EventKind, WatchEvent};

    fn at(revision: u64) -> FeedPosition {
        FeedPosition { incarnation: 1, next: ChangeCursor::start_of(revision) }
    }

    fn watch(state: &mut EventHubState, path: &str) -> (ConnectionSlot, Arc<Notify>) {
        let (slot, wakeup) = (state.table.open_slot(1), Arc::default());
        state.subscribe(slot, &at(5), &wakeup);
        state.table.add(slot, path, WatchKinds::DATA).unwrap();
        (slot, wakeup)
    }

    /// A revision's first page marks its watchers and those that come later, and no others. Its last page wakes them.
    #[test]
    fn a_mark_outlasts_an_incomplete_revision() {
        let (mut state, position) = (EventHubState::new(1 << 20, 1 << 20), HistoryPosition::start_of(5));
        let [early, other] = ["/a", "/b"].map(|path| watch(&mut state, path));
        let event =
            ZnodeEvent { position, event: WatchEvent { kind: EventKind::Deleted, path: "/a".into() } };
        let within = ChangeCursor { position, key: "//c".into() };
        state.publish(1, EventPage::split(at(5).next..within.clone(), vec![event]).remove(0));
        let marked = [early, watch(&mut state, "/a")];
        for (slot, wakeup) in &marked {
            assert!(wakeup.notified().now_or_never().is_some());
            assert_eq!(
                state.backlog(*slot, &at(5), 0),
                Ok(WatchBacklog { first: Some(at(5).next), head: 4 })
            );
        }
        state.publish(1, EventPage::split(within..at(6).next, Vec::new()).remove(0));
        for (slot, wakeup) in &marked {
            assert!(wakeup.notified().now_or_never().is_some());
            assert_eq!(state.backlog(*slot, &at(6), 0), Ok(WatchBacklog { first: None, head: 5 }));
        }
        assert!(other.1.notified().now_or_never().is_none());
    }

    /// The feed has two readers. A page that the other has overtaken, or one of a replica that is behind, changes nothing.
    #[test]
    fn a_stale_page_does_not_move_the_feed() {
        let mut state = EventHubState::new(1 << 20, 1 << 20);
        watch(&mut state, "/a");
        for (incarnation, start, end) in [(1, 5, 8), (1, 5, 6), (1, 8, 8), (1, 9, 12), (0, 8, 12)] {
            state.publish(incarnation, EventPage::split(at(start).next..at(end).next, Vec::new()).remove(0));
            assert_eq!(state.position, Some(at(8)));
        }
    }

    /// Every connection reads what the feed has skipped, unless the tree was replaced.
    #[test]
    fn a_skip_marks_every_connection() {
        let mut state = EventHubState::new(1 << 20, 1 << 20);
        let (slot, _) = watch(&mut state, "/a");
        state.skip_to(at(9));
        assert_eq!(state.backlog(slot, &at(7), 0), Ok(WatchBacklog { first: Some(at(7).next), head: 8 }));
        state.skip_to(FeedPosition { incarnation: 2, ..at(3) });
        assert!(state.backlog(slot, &at(7), 0).is_err());
    }
}
