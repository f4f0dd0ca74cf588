//! Routing: the client's cluster view, the known leaders and the lanes to all nodes.
//!
//! The view may be stale. Nodes forward misrouted requests, so staleness costs a hop or an attempt, never correctness. One
//! background task at a time refreshes the view when it is old, outdated or found wrong, with backoff if nothing changed and
//! jitter across clients.

use crate::Error;
use crate::credentials::NO_TLS;
use crate::fault::{AttemptFailure, AttemptFailureCause};
use crate::isolation::OperationScope;
use crate::lane::{AttemptTimeouts, NodeSendQueue, SharedClientContext};
use crate::sync::{SyncBoxFuture, lock_ignoring_poison};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use proto::request::{ClusterTopology, Operation, Request, TopologyGroup};
use proto::{Code, DEFAULT_SPACE, GroupId, NodeId, SHARDS_MAX, strip_url_scheme};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering as Atomic;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Delay before the client also asks the next node. A hung node costs at most this, and a distant node can still reply.
const HEDGE_DELAY: Duration = Duration::from_millis(100);

/// How long to wait for a seed before logging a warning.
const CONNECT_WARNING_DELAY: Duration = Duration::from_secs(1);

/// Minimum interval between background refreshes. It doubles after each unchanged view, up to the view's maximum age.
const REFRESH_PAUSE: Duration = Duration::from_millis(200);

/// Jitter for a refresh after forwarding, because all clients notice a shard move at once.
const REFRESH_SPREAD: Duration = Duration::from_millis(100);

/// Minimum age for refreshing a view when a node reports a later epoch. The change may not affect this client, and maps
/// change often during rebalancing.
const LATER_MAP_AGE: Duration = Duration::from_secs(1);

/// What kind of node a call wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodePreference {
    /// The leader of a group.
    Leader(GroupId),
    /// Any replica of a group.
    Replica(GroupId),
    /// Any node at all.
    Any,
}

/// The lanes that a call has tried.
#[derive(Debug, Default)]
pub(crate) struct TriedNodes {
    /// Each lane with its attempt count; at most one entry for each node.
    lanes: Vec<(Arc<NodeSendQueue>, u32)>,
    includes_silent: bool,
}

impl TriedNodes {
    pub(crate) fn count_attempt(&mut self, lane: &Arc<NodeSendQueue>) {
        match self.lanes.iter_mut().find(|(tried, _)| Arc::ptr_eq(tried, lane)) {
            Some((_, times)) => *times += 1,
            None => self.lanes.push((lane.clone(), 1)),
        }
    }

    /// Lets the call try silent nodes too: one of them may be the only node that serves the request.
    pub(crate) fn allow_silent_nodes(&mut self) {
        self.includes_silent = true;
    }

    pub(crate) fn attempts_on_node(&self, lane: &Arc<NodeSendQueue>) -> u32 {
        self.lanes.iter().find(|(tried, _)| Arc::ptr_eq(tried, lane)).map_or(0, |(_, times)| *times)
    }
}

#[derive(Debug)]
pub(crate) struct NodeRouter {
    shared: Arc<SharedClientContext>,
    seeds: Vec<Arc<NodeSendQueue>>,
    view: Mutex<CachedRoutingTable>,
    /// Held while the view is fetched.
    fetching: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct CachedRoutingTable {
    cluster: Arc<ClusterTopology>,
    /// The nodes, then the seeds whose address no node has: where nodes announce addresses that only they can
    /// reach, the seeds still work.
    peers: Vec<NodeWithSendQueue>,
    /// One entry for each group of the cluster.
    leaders: BTreeMap<GroupId, KnownLeader>,
    /// When the last background refresh started; rate-limits background refreshes.
    asked_at: Instant,
    /// When the last fetch ended, with or without success; rate-limits the fetches that callers wait for.
    tried_at: Instant,
    fetched_at: Instant,
    /// Whether the view has misrouted a call since it was fetched.
    staleness: StaleViewEvidence,
    /// The delay before the next refresh, in multiples of [`REFRESH_PAUSE`]: 1 after a refresh that changed
    /// the view, doubled after each that did not.
    pauses: u32,
}

/// The evidence that a view is stale.
#[derive(Clone, Debug, Default)]
enum StaleViewEvidence {
    #[default]
    None,
    /// This node forwarded a call, so its view is better.
    Forwarded(Arc<NodeSendQueue>),
    /// A call did not reach the right node.
    Misrouted,
}

#[derive(Debug)]
struct NodeWithSendQueue {
    node: Option<NodeId>,
    lane: Arc<NodeSendQueue>,
}

#[derive(Clone, Copy, Debug, Default)]
struct KnownLeader {
    node: Option<NodeId>,
    /// The term of the view that named the leader; views with lower terms are ignored. Hints leave it unchanged.
    term: u64,
}

impl NodeRouter {
    /// Queries the seeds until one returns the cluster view. Otherwise the error lists each seed's last failure.
    pub(crate) fn connect_to_seeds(
        shared: Arc<SharedClientContext>,
    ) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let seeds = create_seed_queues(&shared)?;
            let began = Instant::now();
            let deadline = began + shared.config.deadline;
            let mut faults: SeedFaults<'_> = seeds.iter().map(|seed| (seed.address(), None)).collect();
            let (mut attempts, mut has_warned) = (0, false);
            let search = async {
                loop {
                    let mut unasked = seeds.iter().cloned().inspect(|_| attempts += 1);
                    let accept = |lane: &NodeSendQueue, fetched: Result<ClusterTopology, AttemptFailure>| {
                        let slot = faults.iter_mut().find(|(address, _)| *address == lane.address())?;
                        fetched.map_err(|fault| slot.1 = Some(fault)).ok()
                    };
                    if let Some(cluster) = fetch_view_hedged(&shared, || unasked.next(), accept).await {
                        return Some(cluster);
                    }
                    if find_token_rejection(&faults).is_some()
                        || (!shared.config.awaits_seeds && is_permanent_failure(&faults))
                    {
                        return None;
                    }
                    if !has_warned && began.elapsed() >= CONNECT_WARNING_DELAY {
                        let left = deadline.saturating_duration_since(Instant::now()).as_secs();
                        tracing::warn!(
                            "no node has answered yet, goes on asking for {left} s: {}",
                            crate::error::strip_labels(&format_seed_faults(&faults))
                        );
                        has_warned = true;
                    }
                    tokio::time::sleep(shared.backoff_delay(attempts)).await;
                }
            };
            match tokio::time::timeout_at(deadline, search).await {
                Ok(Some(cluster)) => Ok(Self::new(shared, seeds, cluster)),
                Ok(None) => {
                    Err(find_token_rejection(&faults).unwrap_or_else(|| no_seed_error(attempts, &faults)))
                }
                Err(_) => Err(no_seed_error(attempts, &faults)),
            }
        })
    }

    /// Creates the directory from a cluster view that the caller already has.
    pub(crate) fn from_cluster_view(
        shared: Arc<SharedClientContext>,
        cluster: ClusterTopology,
    ) -> Result<Self, Error> {
        let seeds = create_seed_queues(&shared)?;
        let is_whole = !cluster.nodes.is_empty()
            && (1..=SHARDS_MAX).contains(&cluster.shards)
            && cluster.shard_groups.len() == cluster.shards as usize;
        if !is_whole {
            let reason = "must have a node, and a group for each shard".to_owned();
            return Err(Error::Config { field: "cluster", reason });
        }
        Ok(Self::new(shared, seeds, cluster))
    }

    fn new(
        shared: Arc<SharedClientContext>,
        seeds: Vec<Arc<NodeSendQueue>>,
        cluster: ClusterTopology,
    ) -> Self {
        let now = Instant::now();
        let mut view = CachedRoutingTable {
            cluster: Arc::new(cluster),
            peers: Vec::new(),
            leaders: BTreeMap::new(),
            asked_at: now,
            tried_at: now,
            fetched_at: now,
            staleness: StaleViewEvidence::None,
            pauses: 1,
        };
        view.install_view(view.cluster.clone(), &seeds, &shared);
        view.pauses = 1;
        Self { shared, seeds, view: Mutex::new(view), fetching: Arc::default() }
    }

    pub(crate) fn cached_topology(&self) -> Arc<ClusterTopology> {
        lock_ignoring_poison(&self.view).cluster.clone()
    }

    /// Picks the next node by these criteria, in order: not silent, least tried by this call, not suspect, best match for
    /// `aim`. `spin` breaks ties.
    pub(crate) fn pick_node(
        self: &Arc<Self>,
        aim: NodePreference,
        tried: &TriedNodes,
        spin: usize,
    ) -> Arc<NodeSendQueue> {
        let mut view = lock_ignoring_poison(&self.view);
        let lane = view.pick_node(aim, tried, spin);
        if view.wants_refresh(aim, &self.shared) {
            view.asked_at = Instant::now();
            let detour = match &view.staleness {
                StaleViewEvidence::Forwarded(lane) => Some(lane.clone()),
                StaleViewEvidence::None | StaleViewEvidence::Misrouted => None,
            };
            drop(view);
            self.refresh_in_background(detour);
        }
        lane
    }

    /// Whether an untried node remains, not counting avoided ones.
    pub(crate) fn has_untried_node(&self, tried: &TriedNodes) -> bool {
        let view = lock_ignoring_poison(&self.view);
        view.peers
            .iter()
            .any(|peer| tried.attempts_on_node(&peer.lane) == 0 && !view.should_avoid(&peer.lane, tried))
    }

    /// Whether calls skip the node at `lane`.
    pub(crate) fn should_skip_node(&self, lane: &NodeSendQueue) -> bool {
        lock_ignoring_poison(&self.view).should_avoid(lane, &TriedNodes::default())
    }

    /// Updates the view after a failed attempt, from a leader hint or a node's failure to serve. Returns whether a leader
    /// was named.
    pub(crate) fn update_view_after_failure(
        &self,
        aim: NodePreference,
        lane: &Arc<NodeSendQueue>,
        fault: &AttemptFailure,
    ) -> bool {
        let mut view = lock_ignoring_poison(&self.view);
        if let Code::NotLeader { group, leader: Some(leader) } = fault.code {
            view.staleness = StaleViewEvidence::Misrouted;
            return view.apply_leader_hint(group, leader, lane);
        }
        if let Code::WrongGroup { .. } = fault.code {
            view.staleness = StaleViewEvidence::Misrouted;
        }
        let cannot_lead = matches!(
            fault.code,
            Code::NotLeader { .. } | Code::NoLeader | Code::Timeout | Code::Unavailable | Code::Internal
        );
        if let NodePreference::Leader(group) = aim
            && cannot_lead
        {
            view.staleness = StaleViewEvidence::Misrouted;
            view.forget_leader(group, lane);
        }
        false
    }

    /// Learns from an attempt that succeeded after others failed: where no leader is known, the node that
    /// answered is the best guess until the next view.
    pub(crate) fn guess_leader_from_success(&self, aim: NodePreference, lane: &Arc<NodeSendQueue>) {
        let mut view = lock_ignoring_poison(&self.view);
        let node = view.peers.iter().find(|peer| Arc::ptr_eq(&peer.lane, lane)).and_then(|peer| peer.node);
        if let NodePreference::Leader(group) = aim
            && let Some(known) = view.leaders.get_mut(&group)
        {
            known.node = known.node.or(node);
        }
    }

    /// Marks the view stale if the presumed leader forwarded the attempt.
    pub(crate) fn mark_stale_if_forwarded(&self, aim: NodePreference, lane: &Arc<NodeSendQueue>) {
        let NodePreference::Leader(group) = aim else { return };
        let mut view = lock_ignoring_poison(&self.view);
        let thought_so = view.leader_queue(group).is_some_and(|leader| Arc::ptr_eq(leader, lane));
        if thought_so && matches!(view.staleness, StaleViewEvidence::None) {
            view.staleness = StaleViewEvidence::Forwarded(lane.clone());
        }
    }

    /// Whether `lane` goes to the node that is known to lead.
    pub(crate) fn is_leader(&self, aim: NodePreference, lane: &Arc<NodeSendQueue>) -> bool {
        let NodePreference::Leader(group) = aim else { return false };
        lock_ignoring_poison(&self.view).leader_queue(group).is_some_and(|leader| Arc::ptr_eq(leader, lane))
    }

    /// The nodes' addresses, then those of the other seeds.
    pub(crate) fn known_addresses(&self) -> Vec<String> {
        lock_ignoring_poison(&self.view).peers.iter().map(|peer| peer.lane.address().to_owned()).collect()
    }

    /// The lane to the node that embeds this client.
    pub(crate) fn local_node_queue(&self) -> Option<&Arc<NodeSendQueue>> {
        self.seeds.iter().find(|seed| seed.is_local())
    }

    /// The lane to the node at `address`. The address may be untrusted, so it must belong to the cluster.
    pub(crate) async fn queue_for_address(
        self: &Arc<Self>,
        address: &str,
    ) -> Result<Arc<NodeSendQueue>, Error> {
        let known = || {
            lock_ignoring_poison(&self.view)
                .peers
                .iter()
                .map(|peer| &peer.lane)
                .find(|lane| lane.address() == address)
                .cloned()
        };
        if let Some(lane) = known() {
            return Ok(lane);
        }
        self.refresh_if_due().await;
        known().ok_or_else(|| {
            Error::rejected(Code::BadRequest, format!("no node is at this address: {address}"))
        })
    }

    /// Fetches the view once, from the first node that gives one.
    pub(crate) fn refresh_view(&self) -> BoxFuture<'_, Result<Arc<ClusterTopology>, Error>> {
        Box::pin(async move {
            let guard = self.fetching.lock().await;
            let result = self.fetch_view_from_any(None).await;
            drop(guard);
            result
        })
    }

    /// Fetches the view unless a fetch was attempted recently, so concurrent callers share one fetch even if no node
    /// replies. The fetch continues if its caller is cancelled.
    pub(crate) fn refresh_if_due(self: &Arc<Self>) -> SyncBoxFuture<'_, ()> {
        Box::pin(async move {
            let guard = self.fetching.clone().lock_owned().await;
            let is_due = lock_ignoring_poison(&self.view).tried_at.elapsed() >= REFRESH_PAUSE;
            if is_due && let Err(error) = self.spawn_view_fetch(guard, None).await {
                tracing::debug!(%error, "fetching the cluster view was cut short");
            }
        })
    }

    /// Starts a refresh unless one is in flight. After forwarding, the refresh is jittered and asks the forwarding node
    /// first.
    fn refresh_in_background(self: &Arc<Self>, detour: Option<Arc<NodeSendQueue>>) {
        if let Ok(guard) = self.fetching.clone().try_lock_owned() {
            drop(self.spawn_view_fetch(guard, detour));
        }
    }

    /// Fetches the view in a separate task, which holds `guard` until the fetch ends.
    fn spawn_view_fetch(
        self: &Arc<Self>,
        guard: OwnedMutexGuard<()>,
        detour: Option<Arc<NodeSendQueue>>,
    ) -> JoinHandle<()> {
        let directory = self.clone();
        common::task::spawn(async move {
            if detour.is_some() {
                tokio::time::sleep(directory.shared.random.random_fraction_of(REFRESH_SPREAD)).await;
            }
            if let Err(error) = directory.fetch_view_from_any(detour).await {
                tracing::debug!(%error, "cluster view was not fetched");
            }
            drop(guard);
        })
    }

    async fn fetch_view_from_any(
        &self,
        first: Option<Arc<NodeSendQueue>>,
    ) -> Result<Arc<ClusterTopology>, Error> {
        let result = self.fetch_newest_view(first).await;
        lock_ignoring_poison(&self.view).tried_at = Instant::now();
        result
    }

    /// Tries nodes until one returns a map at least as new as the known one. If all replies are older, the cluster was
    /// rolled back, and the newest reply is used.
    async fn fetch_newest_view(
        &self,
        mut first: Option<Arc<NodeSendQueue>>,
    ) -> Result<Arc<ClusterTopology>, Error> {
        let spin = self.shared.random.tie_break_offset();
        let (mut tried, mut attempts, mut last) = (TriedNodes::default(), 0, String::new());
        let mut older: Option<ClusterTopology> = None;
        let next = || {
            self.has_untried_node(&tried).then(|| {
                let lane = first.take().unwrap_or_else(|| {
                    lock_ignoring_poison(&self.view).pick_node(NodePreference::Any, &tried, spin)
                });
                tried.count_attempt(&lane);
                attempts += 1;
                lane
            })
        };
        let accept = |lane: &NodeSendQueue, fetched: Result<ClusterTopology, AttemptFailure>| {
            match fetched.and_then(|cluster| self.check_same_cluster(cluster)) {
                Ok(cluster) if cluster.epoch >= self.cached_topology().epoch => return Some(cluster),
                Ok(cluster) if older.as_ref().is_some_and(|older| older.epoch >= cluster.epoch) => {}
                Ok(cluster) => older = Some(cluster),
                Err(fault) => last = format!("{}: {}", lane.address(), describe_fault(&fault)),
            }
            None
        };
        let cluster = fetch_view_hedged(&self.shared, next, accept).await.or(older);
        cluster.map(|cluster| self.install_view(cluster)).ok_or(Error::Unavailable { attempts, last })
    }

    /// Rejects a fetched view that belongs to another cluster.
    fn check_same_cluster(&self, cluster: ClusterTopology) -> Result<ClusterTopology, AttemptFailure> {
        let ours = self.cached_topology();
        if (&cluster.name, cluster.shards) != (&ours.name, ours.shards) {
            tracing::warn!(ours = %ours.name, theirs = %cluster.name, "node belongs to another cluster");
            let why = format!("node belongs to another cluster: {} of {}", cluster.name, cluster.shards);
            return Err(AttemptFailure::malformed_response(why));
        }
        Ok(cluster)
    }

    /// Installs a fetched view.
    fn install_view(&self, cluster: ClusterTopology) -> Arc<ClusterTopology> {
        let cluster = Arc::new(cluster);
        lock_ignoring_poison(&self.view).install_view(cluster.clone(), &self.seeds, &self.shared);
        cluster
    }
}

impl CachedRoutingTable {
    /// Makes `cluster` the view. Nodes that remain keep their lanes and queued attempts.
    fn install_view(
        &mut self,
        cluster: Arc<ClusterTopology>,
        seeds: &[Arc<NodeSendQueue>],
        shared: &Arc<SharedClientContext>,
    ) {
        let brings_news = self.is_changed_by(&cluster);
        self.pauses = if brings_news { 1 } else { self.pauses.saturating_mul(2) };
        let old = std::mem::take(&mut self.peers);
        let lane_to = |address: &str| {
            let mut known = old.iter().map(|peer| &peer.lane).chain(seeds);
            known.find(|lane| lane.address() == address).cloned()
        };
        for node in &cluster.nodes {
            let lane = lane_to(&node.http)
                .unwrap_or_else(|| Arc::new(NodeSendQueue::new(node.http.clone(), shared.clone())));
            self.peers.push(NodeWithSendQueue { node: Some(node.id), lane });
        }
        let strangers =
            seeds.iter().filter(|seed| !cluster.nodes.iter().any(|node| node.http == seed.address()));
        self.peers.extend(strangers.map(|seed| NodeWithSendQueue { node: None, lane: seed.clone() }));
        for group in &cluster.groups {
            let known = self.leaders.entry(group.id).or_default();
            match group.term.cmp(&known.term) {
                Ordering::Less => {}
                Ordering::Equal => known.node = group.leader.or(known.node),
                Ordering::Greater => *known = KnownLeader { node: group.leader, term: group.term },
            }
        }
        self.leaders.retain(|&id, _| cluster.group(id).is_some());
        *lock_ignoring_poison(&shared.limits) = cluster.limits;
        self.cluster = cluster;
        self.fetched_at = Instant::now();
        self.staleness = StaleViewEvidence::None;
    }

    /// Whether `cluster` has a different map or new leaders.
    fn is_changed_by(&self, cluster: &ClusterTopology) -> bool {
        let is_new = |group: &TopologyGroup| {
            let known = self.leaders.get(&group.id).copied().unwrap_or_default();
            group.term >= known.term && group.leader.is_some() && group.leader != known.node
        };
        cluster.epoch != self.cluster.epoch || cluster.groups.iter().any(is_new)
    }

    /// Accepts a hint that `leader` leads `group`, unless it names an unknown node or the node that rejected the request.
    fn apply_leader_hint(&mut self, group: GroupId, leader: NodeId, declined: &Arc<NodeSendQueue>) -> bool {
        let useful = self.queue_for_node(leader).is_some_and(|lane| !Arc::ptr_eq(lane, declined));
        match self.leaders.get_mut(&group) {
            Some(known) if useful => known.node = Some(leader),
            _ => return false,
        }
        true
    }

    /// Forgets the leader of `group` if that was the node at `lane`.
    fn forget_leader(&mut self, group: GroupId, lane: &Arc<NodeSendQueue>) {
        if self.leader_queue(group).is_some_and(|leader| Arc::ptr_eq(leader, lane))
            && let Some(known) = self.leaders.get_mut(&group)
        {
            known.node = None;
        }
    }

    fn queue_for_node(&self, node: NodeId) -> Option<&Arc<NodeSendQueue>> {
        self.peers.iter().find(|peer| peer.node == Some(node)).map(|peer| &peer.lane)
    }

    fn leader_queue(&self, group: GroupId) -> Option<&Arc<NodeSendQueue>> {
        self.leaders.get(&group).and_then(|leader| leader.node).and_then(|node| self.queue_for_node(node))
    }

    /// A silent node is skipped while another one responds. The client's own node only loses its preference: it cannot hang while
    /// the client runs, and the others may not know its token yet.
    fn should_avoid(&self, lane: &NodeSendQueue, tried: &TriedNodes) -> bool {
        let has_substitute = || self.peers.iter().any(|peer| peer.lane.health.is_responsive());
        lane.health.check_silent_and_probe() && !lane.is_local() && !tried.includes_silent && has_substitute()
    }

    fn pick_node(&self, aim: NodePreference, tried: &TriedNodes, spin: usize) -> Arc<NodeSendQueue> {
        let (leader, group) = match aim {
            NodePreference::Leader(group) => (self.leader_queue(group), self.cluster.group(group)),
            NodePreference::Replica(group) => (None, self.cluster.group(group)),
            NodePreference::Any => (None, None),
        };
        let scope = group.map_or(OperationScope::AllGroups, |group| OperationScope::Group(group.id));
        if let Some(lane) = leader
            && tried.attempts_on_node(lane) == 0
            && !lane.is_suspect(scope)
            && !self.should_avoid(lane, tried)
        {
            return lane.clone();
        }
        let count = self.peers.len();
        let rank = |&(index, peer): &(usize, &NodeWithSendQueue)| {
            let is_leader = leader.is_some_and(|lane| Arc::ptr_eq(lane, &peer.lane));
            let is_replica =
                group.is_some_and(|group| peer.node.is_some_and(|id| group.replicas.contains(&id)));
            let class = (peer.node.is_none(), !is_leader, !is_replica, !peer.lane.is_local());
            let is_suspect = peer.lane.is_suspect(scope) || peer.lane.health.check_silent_and_probe();
            (
                self.should_avoid(&peer.lane, tried),
                tried.attempts_on_node(&peer.lane),
                is_suspect,
                class,
                (index + spin) % count,
            )
        };
        let best = self.peers.iter().enumerate().min_by_key(rank);
        best.map(|(_, peer)| peer.lane.clone()).expect("a cluster has at least one node: checked when parsed")
    }

    fn wants_refresh(&self, aim: NodePreference, shared: &SharedClientContext) -> bool {
        let (age, age_max) = (self.fetched_at.elapsed(), shared.config.map_age_max);
        let leaderless = matches!(aim, NodePreference::Leader(group) if self.leader_queue(group).is_none());
        if leaderless || matches!(self.staleness, StaleViewEvidence::Misrouted) || age >= age_max {
            return self.asked_at.elapsed() >= REFRESH_PAUSE;
        }
        let is_past = self.cluster.epoch < shared.epoch.load(Atomic::Relaxed);
        let wanted =
            matches!(self.staleness, StaleViewEvidence::Forwarded(_)) || (is_past && age >= LATER_MAP_AGE);
        wanted && self.asked_at.elapsed() >= REFRESH_PAUSE.saturating_mul(self.pauses).min(age_max)
    }
}

/// Each seed's address and its last failure; `None` while its first request is in flight.
type SeedFaults<'a> = Vec<(&'a str, Option<AttemptFailure>)>;

fn known_seed_faults<'a>(faults: &'a SeedFaults<'_>) -> impl Iterator<Item = &'a AttemptFailure> {
    faults.iter().filter_map(|(_, fault)| fault.as_ref())
}

/// The error if a seed has rejected the client's token; a retry will not help.
fn find_token_rejection(faults: &SeedFaults<'_>) -> Option<Error> {
    let fault =
        known_seed_faults(faults).find(|fault| matches!(fault.code, Code::Unauthorized | Code::Forbidden))?;
    Some(Error::rejected(fault.code.clone(), &fault.message))
}

/// Whether an immediate retry of the seeds is unlikely to help.
fn is_permanent_failure(faults: &SeedFaults<'_>) -> bool {
    // A peer port, or another program's, rejects the request.
    let is_wrong_address = |fault: &AttemptFailure| {
        matches!(
            (&fault.cause, &fault.code),
            (AttemptFailureCause::ConnectionRefused, _) | (AttemptFailureCause::Rejection, Code::BadRequest)
        )
    };
    known_seed_faults(faults).all(is_wrong_address) || find_wrong_setting(faults).is_some()
}

fn find_wrong_setting(faults: &SeedFaults<'_>) -> Option<&'static str> {
    known_seed_faults(faults).find_map(|fault| match &fault.cause {
        AttemptFailureCause::Tls(misfit) => Some(misfit.setting()),
        _ => None,
    })
}

/// The error when no seed has returned the cluster view. It names the wrong setting, if there is one.
fn no_seed_error(attempts: u32, faults: &SeedFaults<'_>) -> Error {
    let last = format_seed_faults(faults);
    match find_wrong_setting(faults) {
        Some(field) if cfg!(feature = "tls") => Error::Config { field, reason: last },
        Some(field) => Error::Config { field, reason: format!("{last}; {NO_TLS}") },
        None => Error::Unavailable { attempts, last },
    }
}

/// The seeds, grouped by the reason why they failed: `a:1, b:1: refused; c:1: timed out`.
fn format_seed_faults(faults: &SeedFaults<'_>) -> String {
    let mut addresses: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (address, fault) in faults {
        addresses
            .entry(fault.as_ref().map_or("no answer yet".to_owned(), describe_fault))
            .or_default()
            .push(address);
    }
    let parts = addresses.iter().map(|(reason, addresses)| format!("{}: {reason}", addresses.join(", ")));
    parts.collect::<Vec<_>>().join("; ")
}

/// Describes a fault, with its code only if a node sent one.
fn describe_fault(fault: &AttemptFailure) -> String {
    if fault.has_response() && fault.cause != AttemptFailureCause::Malformed {
        fault.describe_failure()
    } else {
        fault.message.clone()
    }
}

/// A lane for each address that the configuration names.
fn create_seed_queues(shared: &Arc<SharedClientContext>) -> Result<Vec<Arc<NodeSendQueue>>, Error> {
    let mut seeds: Vec<Arc<NodeSendQueue>> = Vec::new();
    let refused = |reason| Error::Config { field: "seeds", reason };
    for seed in &shared.config.seeds {
        if seed.trim().starts_with("https://") && !shared.config.credentials.encrypts() {
            let advice = "pass the file of the cluster's certificate authority to Builder::authority";
            let advice = if cfg!(feature = "tls") { advice } else { NO_TLS };
            return Err(refused(format!("{seed} needs TLS; {advice}")));
        }
        let address = strip_url_scheme(seed).map_err(refused)?;
        if !seeds.iter().any(|lane| lane.address() == address) {
            seeds.push(Arc::new(NodeSendQueue::new(address, shared.clone())));
        }
    }
    Ok(seeds)
}

/// Fetches the view from the lanes that `next` yields, starting each once another has answered or [`HEDGE_DELAY`] has passed.
/// Returns the first view that `accept` takes.
async fn fetch_view_hedged(
    shared: &SharedClientContext,
    mut next: impl FnMut() -> Option<Arc<NodeSendQueue>>,
    mut accept: impl FnMut(&NodeSendQueue, Result<ClusterTopology, AttemptFailure>) -> Option<ClusterTopology>,
) -> Option<ClusterTopology> {
    let mut pending = FuturesUnordered::new();
    loop {
        let answer = match next() {
            Some(lane) => {
                pending.push(async move { (fetch_cluster_view(&lane, shared).await, lane) });
                let Ok(answer) = tokio::time::timeout(HEDGE_DELAY, pending.next()).await else { continue };
                answer
            }
            None => pending.next().await,
        };
        let (fetched, lane) = answer?;
        if let Some(cluster) = accept(&lane, fetched) {
            return Some(cluster);
        }
    }
}

async fn fetch_cluster_view(
    lane: &NodeSendQueue,
    shared: &SharedClientContext,
) -> Result<ClusterTopology, AttemptFailure> {
    let timing = AttemptTimeouts::new(shared.answer_timeout(), Duration::ZERO, None);
    let request =
        Request::new(DEFAULT_SPACE, timing.deadline, shared.random.new_request_id(), Operation::Cluster);
    lane.send_request(request, None, timing, || {})
        .await?
        .try_into()
        .map_err(AttemptFailure::malformed_response)
}
