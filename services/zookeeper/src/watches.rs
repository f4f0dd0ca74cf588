//! A connection's watches. The node's hub reports the changes of their keys, in rounds and watcher by watcher; this puts those in
//! the tree's order, and holds each back until the connection's replies have reached its revision.
//!
//! Watches are only set and removed at the revision up to which events were sent. So the table is always that of the next event,
//! and an event neither follows a reply that shows its change, nor precedes the reply that set its watch.

use crate::endpoint::ZooKeeperEndpoint;
use crate::session::Session;
use crate::socket::FramedSocket;
use crate::znode_reader::{ZnodeLookup, lineage, read_znodes};
use client::tree::{ChangeDetail, HistoryPosition, KeyRange, TreeEntry, TreeState};
use service_host::{Failure, count_scans_times};
use std::collections::{BTreeSet, HashMap};
use tokio::time::Instant;
use tree_watches::{Delivery, Subscription, WatcherMemory};
use trees::znodes::{
    Credentials, Permissions, ZnodeDirectory, ZnodeKey, data_key, descendants_prefix, directory_key,
};
use zookeeper_wire::{EventKind, WatchEvent};

/// The memory of a watched path beside its copies, of which the table has one, and the hub two for each key.
const PATH_OVERHEAD_BYTES: usize = 512;
const PATH_COPIES: usize = 5;

/// The most events whose ACLs are read together.
const EVENTS_PER_READ_MAX: usize = 256;

/// A set of the kinds of watches.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WatchKinds(u8);

pub(crate) struct WatchSet<'a> {
    endpoint: &'a ZooKeeperEndpoint,
    /// From the first watch on. Without one, a connection does not make its node follow the tree.
    subscription: Option<Subscription<'a>>,
    /// With the first of the ids of its watchers at the hub, one for each of [`WatchKinds::SOURCES`].
    paths: HashMap<String, (WatchKinds, i64)>,
    next_id: i64,
    /// Changes that may fire a watch. Within one position, that of a znode precedes that of its parent.
    pending: BTreeSet<(HistoryPosition, WatchEvent)>,
    /// The events up to this revision were sent.
    delivered: u64,
    /// Those up to this one were sent or are pending.
    complete: u64,
    memory: WatcherMemory,
}

/// The connection that gets the events.
pub(crate) struct EventRecipient<'r, 's> {
    pub(crate) socket: &'r mut FramedSocket<'s>,
    pub(crate) session: &'r mut Session,
    pub(crate) credentials: &'r Credentials,
}

impl WatchKinds {
    pub(crate) const DATA: Self = Self(1);
    pub(crate) const CHILDREN: Self = Self(2);
    pub(crate) const PERSISTENT: Self = Self(4);
    pub(crate) const RECURSIVE: Self = Self(8);
    const ANY: Self = Self(15);

    /// The kinds that need the changes of a znode's data, of its directory, and of its descendants.
    const SOURCES: [Self; 3] = [Self::ANY, Self(Self::CHILDREN.0 | Self::PERSISTENT.0), Self::RECURSIVE];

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

impl<'a> WatchSet<'a> {
    pub(crate) fn new(endpoint: &'a ZooKeeperEndpoint) -> Self {
        Self {
            endpoint,
            subscription: None,
            paths: HashMap::new(),
            next_id: 0,
            pending: BTreeSet::new(),
            delivered: 0,
            complete: 0,
            memory: endpoint.hub.watcher_memory(),
        }
    }

    /// The number of watched paths.
    pub(crate) fn len(&self) -> usize {
        self.paths.len()
    }

    pub(crate) fn contains(&self, path: &str, kinds: WatchKinds) -> bool {
        self.paths.get(path).is_some_and(|(set, _)| set.intersects(kinds))
    }

    /// Watches for changes after `state`, up to which the events have just been sent.
    pub(crate) fn add(&mut self, path: &str, kinds: WatchKinds, state: &TreeState) -> Result<(), Failure> {
        assert_eq!(state.revision, self.delivered, "a watch is set where the events are");
        if self.paths.is_empty() {
            // The old one may remember an outage that cost it nothing. It ends after the new one begins, so the feed goes on.
            self.subscription = Some(Subscription::new(&self.endpoint.hub));
        }
        if !self.paths.contains_key(path) {
            self.memory.try_grow(path_memory_bytes(path))?;
            self.paths.insert(path.to_owned(), (WatchKinds::default(), self.next_id));
            self.next_id += WatchKinds::SOURCES.len() as i64;
        }
        let (set, first_id) = self.paths.get_mut(path).expect("it was just added");
        let subscription = self.subscription.as_mut().expect("it came with the first path");
        let keys = [data_key(path), directory_key(path), descendants_prefix(path)];
        let ranges = [KeyRange::Key(&keys[0][..]), KeyRange::Key(&keys[1]), KeyRange::Prefix(&keys[2])];
        for ((source, range), id) in WatchKinds::SOURCES.into_iter().zip(ranges).zip(*first_id..) {
            if kinds.intersects(source) && !set.intersects(source) {
                subscription.add(id, range, state.revision + 1, ChangeDetail::Key, state);
                self.complete = state.revision;
            }
        }
        set.0 |= kinds.0;
        Ok(())
    }

    pub(crate) fn remove(&mut self, path: &str, kinds: WatchKinds) {
        let Some(((set, first_id), subscription)) = self.paths.get_mut(path).zip(self.subscription.as_mut())
        else {
            return;
        };
        set.0 &= !kinds.0;
        for (_, id) in WatchKinds::SOURCES.into_iter().zip(*first_id..).filter(|(it, _)| !set.intersects(*it))
        {
            subscription.remove(id);
        }
        if !set.intersects(WatchKinds::ANY) {
            self.paths.remove(path);
            self.memory.release(path_memory_bytes(path));
        }
        if self.paths.is_empty() {
            self.pending.clear();
        }
    }

    /// Waits until there may be events to [`deliver`](Self::deliver). Cancel-safe.
    pub(crate) async fn wait(&self) {
        match &self.subscription {
            _ if self.pending.first().is_some_and(|(at, _)| at.revision <= self.complete) => {}
            Some(subscription) if !self.paths.is_empty() => subscription.wait().await,
            _ => std::future::pending().await,
        }
    }

    /// Sends the events up to the revision `target`, and waits for the feed if it must; without a target, those that it has.
    /// Returns how far they are sent.
    pub(crate) async fn deliver(
        &mut self,
        target: Option<u64>,
        to: &mut EventRecipient<'_, '_>,
    ) -> Result<u64, Failure> {
        if !self.paths.is_empty() && target.is_none_or(|target| target > self.delivered) {
            Box::pin(self.follow(target, to)).await?;
        }
        self.delivered = self.delivered.max(target.unwrap_or(0));
        Ok(self.delivered)
    }

    async fn follow(&mut self, target: Option<u64>, to: &mut EventRecipient<'_, '_>) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            if target.is_none_or(|target| target > self.complete) {
                self.collect_round().await?;
            }
            let through = self.complete.min(target.unwrap_or(u64::MAX));
            while self.pending.first().is_some_and(|(at, _)| at.revision <= through) {
                self.send_next_events(through, to).await?;
                // The client's pings wait behind a backlog. That it takes the events shows that it lives.
                if began.elapsed() >= to.session.slack() {
                    to.session.keep_alive(&self.endpoint.tree, to.socket).await?;
                }
            }
            self.delivered = self.delivered.max(through);
            let is_done = self.paths.is_empty() || target.is_none_or(|target| target <= through);
            let Some(subscription) = self.subscription.as_ref().filter(|_| !is_done) else { return Ok(()) };
            subscription.wake_at_next_head();
            subscription.wait().await;
        }
    }

    /// A client that is closed here reconnects, and learns from `setWatches` what it has missed.
    async fn collect_round(&mut self) -> Result<(), Failure> {
        let Some(subscription) = &mut self.subscription else { return Ok(()) };
        subscription.begin_round(true).map_err(|_| "this node cannot follow the tree")?;
        let mut complete = subscription.revision();
        loop {
            let (next, _memory) =
                count_scans_times(1, &self.endpoint.response_memory, subscription.next_delivery()).await;
            match next? {
                Some((_, Delivery::Changes { changes, through })) => {
                    self.pending.extend(changes.iter().filter_map(|change| to_event(&change.entry)));
                    complete = complete.min(through);
                }
                Some((_, Delivery::Compacted(_))) => {
                    return Err("a watch has fallen behind the tree's history".into());
                }
                None => break,
            }
        }
        self.complete = self.complete.max(complete);
        Ok(())
    }

    /// A one-shot watch was authorised when it was set. The others report only znodes that the client may read.
    async fn send_next_events(
        &mut self,
        through: u64,
        to: &mut EventRecipient<'_, '_>,
    ) -> Result<(), Failure> {
        let mut events = Vec::new();
        while events.len() < EVENTS_PER_READ_MAX
            && self.pending.first().is_some_and(|(at, _)| at.revision <= through)
        {
            let Some((at, event)) = self.pending.pop_first() else { break };
            let one_shot = WatchKinds::fired_by(event.kind);
            if self.contains(&event.path, one_shot) {
                self.remove(&event.path, one_shot);
                events.push((event, None));
            } else if self.has_persistent_watch(&event) {
                let check_at = if event.kind == EventKind::Deleted { at.previous() } else { at };
                events.push((event, Some(check_at)));
            }
        }
        let checks = events.iter().filter(|(_, at)| at.is_some());
        let lookups =
            Vec::from_iter(checks.map(|(it, at)| ZnodeLookup { path: &it.path, at: *at, has_data: false }));
        let mut znodes = match lookups.len() {
            0 => Vec::new().into_iter(),
            all => read_znodes(&self.endpoint.stale_tree, &lookups, all).await?.1.into_iter(),
        };
        for (event, at) in &events {
            if at.is_none()
                || znodes
                    .next()
                    .flatten()
                    .is_some_and(|it| it.znode.permits(to.credentials, Permissions::READ))
            {
                to.socket.send(|output| event.encode(output)).await?;
            }
        }
        Ok(())
    }

    fn has_persistent_watch(&self, event: &WatchEvent) -> bool {
        self.contains(&event.path, WatchKinds::PERSISTENT)
            || event.kind != EventKind::ChildrenChanged
                && lineage(&event.path).any(|path| self.contains(path, WatchKinds::RECURSIVE))
    }
}

fn to_event(entry: &TreeEntry) -> Option<(HistoryPosition, WatchEvent)> {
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
    Some((entry.position(), WatchEvent { kind, path }))
}

fn path_memory_bytes(path: &str) -> usize {
    PATH_OVERHEAD_BYTES + PATH_COPIES * path.len()
}
