//! A connection's watches. It reads the node's events in the tree's order, and holds each back until its replies have reached the
//! event's revision.
//!
//! Watches are only set and removed at the revision up to which events were sent. So the table is always that of the next event,
//! and an event neither follows a reply that shows its change, nor precedes the reply that set its watch.

use crate::endpoint::ZooKeeperEndpoint;
use crate::event_hub::{EventHubState, WatchBacklog};
use crate::event_log::{EventPage, ZnodeEvent};
use crate::link::SessionLink;
use crate::session::Session;
use crate::watch_table::{ConnectionSlot, FiredWatch, WatchKinds};
use crate::znode_reader::{ZnodeLookup, read_znodes, with_size};
use client::tree::{ChangeCursor, TreeError, TreeRefusal};
use futures_util::TryFutureExt;
use service_host::{Failure, RefusalKind};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::Notify;
use tree_watches::FeedPosition;
use trees::znodes::{AclIdentities, Permissions};
use zookeeper_wire::EventKind;

pub(crate) struct WatchSet<'a> {
    endpoint: &'a ZooKeeperEndpoint,
    peer: SocketAddr,
    session: i64,
    /// From the first watch on. Without one, a connection does not make its node follow the tree.
    slot: Option<ConnectionSlot>,
    wakeup: Arc<Notify>,
    /// The table's count, so that a connection without watches takes no lock.
    paths: usize,
    /// The events before this were sent. Between deliveries it is the start of a revision.
    sent: FeedPosition,
}

impl<'a> WatchSet<'a> {
    pub(crate) fn new(endpoint: &'a ZooKeeperEndpoint, peer: SocketAddr, session: &Session) -> Self {
        let sent = FeedPosition { incarnation: session.incarnation, next: ChangeCursor::start_of(1) };
        Self { endpoint, peer, session: session.id, slot: None, wakeup: Arc::default(), paths: 0, sent }
    }

    /// The number of watched paths.
    pub(crate) fn len(&self) -> usize {
        self.paths
    }

    pub(crate) fn contains(&self, path: &str, kinds: WatchKinds) -> bool {
        self.slot.is_some_and(|slot| self.endpoint.hub.state.lock().table.contains(slot, path, kinds))
    }

    /// Watches for changes after the revision up to which the events have just been sent.
    pub(crate) fn add(&mut self, path: &str, kinds: WatchKinds) -> Result<(), Failure> {
        let (memory, held_bytes) =
            (self.endpoint.host.memory(), self.endpoint.hub.state.lock().table.bytes());
        if memory.refuses_watches(held_bytes) && !self.contains(path, kinds) {
            return Err(memory.record_refused_client(RefusalKind::Watch, "zookeeper", &self.peer).into());
        }
        let (sent, wakeup, is_first) = (self.sent.clone(), self.wakeup.clone(), self.slot.is_none());
        let added = self.update(|state, slot| {
            state.subscribe(slot, &sent, &wakeup);
            state.table.add(slot, path, kinds)
        });
        if is_first {
            self.endpoint.hub.activated.notify_one();
        }
        let Err(refusal) = added else { return Ok(()) };
        let bytes_max = self.endpoint.hub.state.lock().table.bytes_max();
        let detail =
            format!("{} watches {} paths, and watch_bytes_max is {bytes_max}", self.peer, self.paths);
        self.endpoint.host.refusals().record(refusal, &detail);
        Err(refusal.reason.into())
    }

    pub(crate) fn remove(&mut self, path: &str, kinds: WatchKinds) {
        self.update(|state, slot| state.table.remove(slot, path, kinds));
    }

    /// Waits until there may be events to [`deliver`](Self::deliver). Cancel-safe.
    pub(crate) async fn wait(&self) {
        self.wakeup.notified().await;
    }

    /// Sends the events up to the revision `target`, and waits for the feed if it must; without a target, those that it has.
    /// No later read of the session is older than they are.
    pub(crate) async fn deliver(
        &mut self,
        target: Option<u64>,
        link: &mut SessionLink<'_>,
        credentials: &AclIdentities,
    ) -> Result<(), Failure> {
        let through = match target {
            Some(target) => target,
            None => self.backlog(0)?.map_or(0, |it| it.head),
        };
        if through >= self.sent.next.revision() {
            if self.paths > 0 {
                Box::pin(self.follow(through, link, credentials)).await?;
            }
            self.sent.next = ChangeCursor::start_of(through + 1);
            link.session.floor = link.session.floor.max(through);
        }
        Ok(())
    }

    /// `None` without watches. A client that is closed here reconnects, and learns from `setWatches` what it has missed.
    fn backlog(&self, target: u64) -> Result<Option<WatchBacklog>, &'static str> {
        let slot = self.slot.filter(|_| self.paths > 0);
        slot.map(|slot| self.endpoint.hub.state.lock().backlog(slot, &self.sent, target)).transpose()
    }

    async fn follow(
        &mut self,
        through: u64,
        link: &mut SessionLink<'_>,
        credentials: &AclIdentities,
    ) -> Result<(), Failure> {
        let mut has_sent = false;
        while let Some(WatchBacklog { first, head }) = self.backlog(through)? {
            match first {
                Some(first) if first.revision() <= through => {
                    // Shared pages are ready at once, and a thousand connections may have the same backlog.
                    if std::mem::replace(&mut has_sent, true) {
                        tokio::task::yield_now().await;
                    }
                    self.sent.next = first;
                    self.send_page(through, link, credentials).await?;
                }
                _ if head < through => {
                    self.endpoint.hub.request_revision(through);
                    link.wait(Box::pin(self.wait())).await?;
                }
                Some(_) => {
                    // The wait above may have used up the wakeup for these later events.
                    self.wakeup.notify_one();
                    break;
                }
                None => break,
            }
        }
        Ok(())
    }

    async fn send_page(
        &mut self,
        through: u64,
        link: &mut SessionLink<'_>,
        credentials: &AclIdentities,
    ) -> Result<(), Failure> {
        let (endpoint, peer) = (self.endpoint, self.peer);
        let selecting = async {
            let page = endpoint.hub.page(&self.sent).await?;
            let indexes = page.indexes(&self.sent.next, through);
            let mut fired = self.update(|state, slot| state.table.fire(slot, &page.events, indexes));
            self.retain_readable(&mut fired, &page, credentials).await?;
            Ok::<_, TreeError>((page, fired))
        };
        let selected = link.wait(Box::pin(selecting)).await?;
        let (page, fired) = selected.map_err(|error| endpoint.history_failure(error, peer))?;
        endpoint.hub.metrics.events.inc_by(fired.len() as u64);
        for FiredWatch { index, .. } in fired {
            let ZnodeEvent { position, event } = &page.events[index];
            link.socket
                .send(|output| event.encode_with_zxid(position.revision.cast_signed(), output))
                .await?;
        }
        self.sent.next = page.span.end.clone().min(ChangeCursor::start_of(through + 1));
        Ok(())
    }

    /// A one-shot watch was authorised when it was set. The others report only znodes that the client may read.
    async fn retain_readable(
        &self,
        fired: &mut Vec<FiredWatch>,
        page: &EventPage,
        credentials: &AclIdentities,
    ) -> Result<(), TreeError> {
        let checked = Vec::from_iter(fired.iter().filter(|it| it.is_persistent).map(|it| it.index));
        if checked.is_empty() {
            return Ok(());
        }
        let lookups = Vec::from_iter(checked.iter().map(|index| acl_lookup(&page.events[*index])));
        let start = &page.span.start;
        let key = proto::encode(&("events", self.sent.incarnation, start.position, &start.key[..], checked));
        let read = || read_znodes(&self.endpoint.stale_tree, &lookups, lookups.len()).map_ok(with_size);
        let found = self.endpoint.znode_reads.get(&key, &|_| true, &|| Box::pin(read())).await?;
        // A restored tree has other ACLs at the same positions.
        if found.0.incarnation != self.sent.incarnation {
            return Err(TreeRefusal::Compacted.into());
        }
        let mut znodes = found.1.iter();
        fired.retain(|watch| {
            !watch.is_persistent
                || matches!(znodes.next(), Some(Some(it)) if it.znode.grants(credentials, Permissions::READ))
        });
        Ok(())
    }

    /// Changes this connection's watches, and brings the counts up to date.
    fn update<T>(&mut self, change: impl FnOnce(&mut EventHubState, ConnectionSlot) -> T) -> T {
        let (mut state, metrics) = (self.endpoint.hub.state.lock(), &self.endpoint.hub.metrics);
        let slot = *self.slot.get_or_insert_with(|| {
            metrics.streams.inc();
            state.table.open_slot(self.session)
        });
        let output = change(&mut state, slot);
        let before = std::mem::replace(&mut self.paths, state.table.count_paths(slot));
        metrics.watchers.inc_by(self.paths as i64 - before as i64);
        metrics.watcher_bytes.set(state.table.bytes() as i64);
        output
    }
}

impl Drop for WatchSet<'_> {
    fn drop(&mut self) {
        if self.slot.is_some() {
            self.update(EventHubState::unsubscribe);
            // Other connections get the lock in between.
            while !self.update(|state, slot| state.table.drain_slot(slot)) {}
            self.endpoint.hub.metrics.streams.dec();
        }
    }
}

fn acl_lookup(ZnodeEvent { position, event }: &ZnodeEvent) -> ZnodeLookup<'_> {
    let at = if event.kind == EventKind::Deleted { position.previous() } else { *position };
    ZnodeLookup { path: &event.path, at: Some(at), has_data: false }
}
