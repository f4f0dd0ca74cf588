//! A node: disk, groups, router and front end, started and stopped in order.

mod chunk_lane;
mod data_directory;
mod dispatch;
mod frontend;
mod give_up;
mod last_change;
mod leases;
mod load_meter;
mod lost_values;
mod memory;
mod process;
mod rate_limit_sync;
mod receipts;
mod spaces;
mod telemetry;
mod upgrade;

use crate::config::NodeConfig;
use crate::controller_rebuild::{ControllerRebuilder, REBUILD_SERVICE};
use crate::cut_off::{self, CONTACT_SERVICE};
use crate::error::{NodeStopReason, StartError};
use crate::http::{self, HttpServerDependencies};
use crate::leadership::transfer::LeaderTransferHandler;
use crate::leadership::{LEADERSHIP_SERVICE, monitor, stall_monitor, watchdog};
use crate::moves::recreation::{RECREATION_SERVICE, serve_recreation};
use crate::moves::{MOVE_SERVICE, MoveProgressTracker, MoveSourceServer, ShardMoveSupervisor};
use crate::reconcile::idle_node::IdleNodeWorkAssigner;
use crate::reconcile::membership_driver::MembershipDriver;
use crate::reconcile::replica_reconciler::{ReplicaReconciler, expected_groups};
use crate::reconcile::space_driver::SpaceListPropagator;
use crate::replica::ReplicaSizeLimits;
use crate::replica::backup::BACKUP_SERVICE;
use crate::replica::local::LocalReplicas;
use crate::replica::lost_values::LOST_VALUE_SERVICE;
use crate::routing::router::{
    AUTHORED_BATCH_SERVICE, BATCH_SERVICE, GroupRequestRouter, KEYS_ONLY_SCAN_SERVICE, NodesWithoutTracing,
    RESTORE_BATCH_SERVICE, SPACE_BATCH_SERVICE, TRACED_SERVICE,
};
use crate::routing::routes::RoutingTable;
use crate::routing::shard_traffic::ShardTrafficCounters;
use crate::routing::spaces::{SpaceDirectory, local_space_reports};
use crate::service::{ExtraMetricsHook, NodeApi};
use crate::startup::cluster_shape::{self, BootstrapClusterShape};
use crate::startup::known_peers::PersistedPeerList;
use crate::startup::member_list::{self, MEMBER_LIST_SERVICE};
use crate::startup::probation::{self, FounderProbation};
use crate::startup::stale_disk::{self, StaleDiskWipeScheduler};
use crate::startup::stored_map::MapPersister;
use crate::startup::voter_readiness::VoterRecoveryReadinessGate;
use crate::startup::{formation, join, level};
use crate::tokens::{LoadedTokens, TOKEN_COPY_SERVICE, TokenSyncTask};
use crate::transactions::InternalShardClient;
use crate::transactions::driver::RecoveryAndExpiryDriver;
use crate::transactions::lost_leases::release_lost_leases;
use crate::verification::{DiscardGuard, GroupVerifier, VERIFICATION_SERVICE};
use crate::watching;
use crate::watching::dispatcher::{FILTERED_WATCH_SERVICE, WATCH_SERVICE};
use access::{Authenticator, RequestMemory, Token, TokenMode};
use bytes::Bytes;
use chunk_lane::CHUNK_SERVICE;
pub use chunk_lane::ChunkLane;
use common::btree::CollectBTree;
use common::task::SpawnBoxed;
use data_directory::{CloseHook, DataDirectory};
use frontend::NodeService;
pub use frontend::{NodeRemovalHook, ReadinessHook};
use futures_util::future::{BoxFuture, FutureExt};
use http_routes::ServiceRoute;
use kvserver_http::TokenStore;
use kvserver_http::stages::SlowLogRateLimiter;
use memory::MemoryMonitor;
pub use memory::memory_bound;
use proto::{Epoch, FormatLevel, GroupId, NodeId, NodeSpec};
use raftstore::{
    CallRejection, ClosableDisk, Disk, FatalNodeError, Host, HostConfig, Network, PeerRequestHandler,
    RaftMemberAddresses, SledDisk, SystemClock, TcpNetwork, ValueStats, WallClockSource, has_formed,
};
use shardctrler::bounds::REPLICATION_FACTOR_DEFAULT;
use shardctrler::{
    CONTROLLER_SERVICE, ControllerHandle, ControllerHandleConfig, ControllerMachine, InitialClusterLayout,
    SPACE_USAGE_SERVICE,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use traces::Tracer;

/// The timeout for closing the disk, whatever the deadline. Pending writes are at most a few dozen megabytes, and a disk
/// that cannot write them in time is not worth waiting for.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(10);

/// How many election timeouts a replica may lose contact with its leader, or a leader with its quorum, before it is no
/// longer ready and stops notifying watchers.
const CONTACT_ELECTION_TIMEOUTS: u32 = 2;

/// How often a starting node checks whether its replicas are open.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Builds extra routes for a node, given the node's service.
pub type RouterFactory = Box<dyn FnOnce(Arc<dyn NodeApi>) -> axum::Router + Send>;

/// The routes and readiness hook that a node's in-process services add to its HTTP port.
pub struct ServiceHttpHooks {
    routes: Box<dyn FnOnce(Arc<dyn NodeApi>) -> Vec<ServiceRoute> + Send>,
    readiness: ReadinessHook,
    chunks: Option<(ChunkLane, Arc<dyn PeerRequestHandler>)>,
    removal: Option<(&'static str, NodeRemovalHook)>,
    required_spaces: BTreeMap<&'static str, &'static str>,
    detects_cut_off: bool,
    founding_replicas: u32,
    founding_wait: Duration,
    close_hooks: Vec<CloseHook>,
}

impl ServiceHttpHooks {
    /// `routes` is called once, with the node, before the node listens.
    pub fn new(routes: impl FnOnce(Arc<dyn NodeApi>) -> Vec<ServiceRoute> + Send + 'static) -> Self {
        Self {
            routes: Box::new(routes),
            readiness: Arc::new(|readiness| readiness),
            removal: None,
            required_spaces: BTreeMap::new(),
            chunks: None,
            detects_cut_off: false,
            founding_replicas: REPLICATION_FACTOR_DEFAULT,
            founding_wait: Duration::ZERO,
            close_hooks: Vec::new(),
        }
    }

    /// Makes the node detect that it is [cut off](NodeApi::cut_off_signal), and then fail the requests that need a quorum.
    #[must_use]
    pub fn with_cut_off_detection(self) -> Self {
        Self { detects_cut_off: true, ..self }
    }

    /// Sets the replication factor of a cluster that this node founds; by default 3. An existing cluster keeps its own.
    #[must_use]
    pub fn with_founding_replicas(self, founding_replicas: u32) -> Self {
        Self { founding_replicas, ..self }
    }

    /// Sets how long a founder on a new disk listens for a cluster that calls it as a member, which it then joins; by default not at all.
    /// Unless it is zero, such a call in the first hour takes the new cluster out of service.
    #[must_use]
    pub fn with_founding_wait(self, founding_wait: Duration) -> Self {
        Self { founding_wait, ..self }
    }

    /// Lets `readiness` decide what `/readyz` answers.
    #[must_use]
    pub fn with_readiness(self, readiness: ReadinessHook) -> Self {
        Self { readiness, ..self }
    }

    /// Connects `lane` to the node, and lets `handler` answer the calls that other nodes make on theirs. The node owns
    /// `handler`, so `handler` must not own the node's [`NodeApi`]: a stopped node would never free its memory.
    #[must_use]
    pub fn with_chunk_lane(self, lane: ChunkLane, handler: Arc<dyn PeerRequestHandler>) -> Self {
        Self { chunks: Some((lane, handler)), ..self }
    }

    /// Runs `hook` on a blocking thread before the node unlocks a data directory that it has opened itself. A service that keeps
    /// files there must not write to them once `hook` has returned.
    #[must_use]
    pub fn with_close_hook(mut self, hook: impl FnOnce() + Send + Sync + 'static) -> Self {
        self.close_hooks.push(Box::new(hook));
        self
    }

    /// Lets `removal` refuse `DELETE /v1/cluster/nodes/{id}`. A cluster without `space`, which records the chunks, skips it.
    #[must_use]
    pub fn with_removal_check(self, space: &'static str, removal: NodeRemovalHook) -> Self {
        Self { removal: Some((space, removal)), ..self }
    }

    /// Refuses to remove these spaces; each name comes with the reason.
    #[must_use]
    pub fn with_required_spaces(
        self,
        spaces: impl IntoIterator<Item = (&'static str, &'static str)>,
    ) -> Self {
        Self { required_spaces: spaces.into_iter().collect(), ..self }
    }
}

/// A node's dependencies and extra routes. The defaults use this machine and add no routes.
pub struct NodeDependencies {
    /// Where its data lives; `None` for the directory that its configuration names.
    pub disk: Option<Arc<dyn Disk>>,
    /// The network between nodes.
    pub network: Arc<dyn Network>,
    /// The network for clients.
    pub clients: Arc<dyn Network>,
    /// The time of day.
    pub clock: Arc<dyn WallClockSource>,
    /// Builds a router that is served on the client address; the node's own paths take precedence. Its requests pass the
    /// same host and origin checks, limits, request ids and metrics. Its responses may be streams or protocol upgrades.
    pub mount: Option<RouterFactory>,
    /// Identifies callers; by default no token is required.
    pub authenticator: Arc<Authenticator>,
    /// The bootstrap admin token, which the cluster imports once.
    pub first_token: Option<Token>,
    /// Extra metrics for the node's page.
    pub metrics: Option<ExtraMetricsHook>,
    /// Decides which requests are traced; by default none.
    pub tracer: Tracer,
}

impl Default for NodeDependencies {
    fn default() -> Self {
        let network = Arc::new(TcpNetwork::default());
        let clock = Arc::new(SystemClock);
        let (authenticator, first_token, tracer) = (Arc::default(), None, Tracer::default());
        Self {
            disk: None,
            network: network.clone(),
            clients: network,
            clock,
            mount: None,
            authenticator,
            first_token,
            metrics: None,
            tracer,
        }
    }
}

/// A running node.
///
/// Its futures are boxed so that the node is compiled once, here. An `async fn` would be compiled again in every program and
/// test that starts a node.
pub struct Node {
    router: Arc<GroupRequestRouter>,
    frontend: Arc<NodeService>,
    /// The other nodes' peer addresses as the disk remembered them at the start; `None` if it knew no cluster.
    remembered_peers: Option<BTreeMap<NodeId, String>>,
    server: http::Server,
    spread_groups: Arc<AtomicBool>,
    latency_monitor: tokio::task::AbortHandle,
    /// The background tasks.
    tasks: JoinSet<()>,
    /// `None` if the disk belongs to the caller.
    directory: Option<DataDirectory>,
}

impl Node {
    /// Starts a node on this machine's disk, network and clock.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub fn start(config: NodeConfig) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_from(config, NodeDependencies::default())
    }

    /// Starts a node as [`start`](Self::start) does, and serves the router that `mount` makes; see [`NodeDependencies::mount`].
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub fn start_with(
        config: NodeConfig,
        mount: RouterFactory,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_from(config, NodeDependencies { mount: Some(mount), ..NodeDependencies::default() })
    }

    /// Starts a node on the given disk, network of nodes and clock; clients reach it on this machine's network.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub fn start_on(
        config: NodeConfig,
        disk: Arc<dyn Disk>,
        network: Arc<dyn Network>,
        clock: Arc<dyn WallClockSource>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_from(
            config,
            NodeDependencies { disk: Some(disk), network, clock, ..NodeDependencies::default() },
        )
    }

    /// Starts a node on the given disk, network of nodes, network of clients and clock.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub fn start_within(
        config: NodeConfig,
        disk: Arc<dyn Disk>,
        network: Arc<dyn Network>,
        clients: Arc<dyn Network>,
        clock: Arc<dyn WallClockSource>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_from(
            config,
            NodeDependencies { disk: Some(disk), network, clients, clock, ..NodeDependencies::default() },
        )
    }

    /// Starts a node from its parts. It answers at once, and serves keys as soon as its groups have leaders.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub fn start_from(
        config: NodeConfig,
        parts: NodeDependencies,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_with_services(config, parts, ServiceHttpHooks::new(|_| Vec::new()))
    }

    /// Starts a node as [`start_from`](Self::start_from) does, with services in its process.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub fn start_with_services(
        config: NodeConfig,
        parts: NodeDependencies,
        mut hooks: ServiceHttpHooks,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            if let Some(disk) = parts.disk.clone() {
                return Self::start_on_disk(config, disk, RequestMemory::default(), parts, hooks).await;
            }
            // With its own data directory, the node also enforces its memory limit.
            let memory = MemoryMonitor::for_process(config.memory_bytes_max);
            let disk =
                Arc::new(ClosableDisk::new(SledDisk::open(&config.data).map_err(FatalNodeError::from)?));
            let directory =
                DataDirectory { disk: disk.clone(), close_hooks: std::mem::take(&mut hooks.close_hooks) };
            let (config, requests) = (memory.cap_config_to_limit(config), memory.request_budget());
            let mut node = match Self::start_on_disk(config, disk, requests.clone(), parts, hooks).await {
                Ok(node) => node,
                Err(error) => {
                    if let Err(also) = directory.close(Instant::now() + CLOSE_TIME_MAX).await {
                        tracing::warn!(%also, "data directory is still locked after the node could not start");
                    }
                    return Err(error);
                }
            };
            node.directory = Some(directory);
            let (host, replicas) = (node.router.host.clone(), node.router.replicas.clone());
            node.tasks.spawn_boxed(memory.run(host, replicas, requests));
            Ok(node)
        })
    }

    async fn start_on_disk(
        config: NodeConfig,
        disk: Arc<dyn Disk>,
        request_memory: RequestMemory,
        parts: NodeDependencies,
        hooks: ServiceHttpHooks,
    ) -> Result<Self, StartError> {
        let (network, clock) = (parts.network.clone(), parts.clock.clone());
        config.validate().map_err(StartError::Config)?;
        let host_config = HostConfig {
            cluster: config.cluster.clone(),
            node: config.node,
            listen: config.peer_listen.clone(),
            raft: config.raft.clone(),
            storage: config.storage.clone(),
            transport: config.transport.clone(),
        };
        let vouched = level::level_implied_by_disk(&disk).await?;
        stale_disk::recheck_pending_wipe(&disk, &host_config, &network, &clock).await?;
        let is_renewed = stale_disk::wipe_if_pending(&disk, config.node).await?;
        let (born, known) = load_cluster_state(&config, &host_config, &disk, &network, &clock).await?;
        // No other node can rebuild the replicas of one that is alone.
        let has_peers = known.as_ref().is_some_and(|known| !known.peers.is_empty());
        let start_host = if has_peers { Host::start_tolerating_damage } else { Host::start };
        let recalled = StartupClusterInfo { shape: born, known, has_peers, is_renewed, vouched };
        let host = start_host(host_config, disk.clone(), network, clock).await?;
        match Self::assemble_node(&config, recalled, &host, &disk, request_memory, parts, hooks).await {
            Ok(node) => Ok(node),
            Err(error) => {
                if let Err(also) = host.shutdown().await {
                    tracing::warn!(%also, "node did not stop cleanly after it could not start");
                }
                Err(error)
            }
        }
    }

    async fn assemble_node(
        config: &NodeConfig,
        recalled: StartupClusterInfo,
        host: &Arc<Host>,
        disk: &Arc<dyn Disk>,
        request_memory: RequestMemory,
        parts: NodeDependencies,
        hooks: ServiceHttpHooks,
    ) -> Result<Self, StartError> {
        let NodeDependencies {
            clients,
            clock,
            mount,
            authenticator,
            first_token: first,
            metrics,
            tracer,
            ..
        } = parts;
        let StartupClusterInfo { shape: born, known, has_peers, is_renewed, vouched } = recalled;
        if known.as_ref().is_some_and(|known| known.named > Epoch(0)) {
            host.claim_membership();
        }
        cluster_shape::check_or_store_shape(disk, born).await?;
        if let Some(known) = &known {
            known.save(disk).await?;
        }
        register_addresses(config, host, known.as_ref());
        let is_first = known.is_none();
        let is_confirmed = hooks.founding_wait.is_zero();
        let may_found = is_first && host.cluster_id().is_none();
        let is_on_probation = probation::begin_or_resume(disk, may_found && !is_confirmed).await?;
        let bounds = ReplicaSizeLimits {
            shards: born.shards,
            value_bytes_max: config.limits.value_bytes_max,
            answer_bytes_max: config.payload_bytes_max(),
            // Like the log's in-memory tail, the history lets a briefly disconnected reader avoid a slower path.
            history_bytes_max: config.storage.tail_bytes_max / born.shards.max(1) as usize,
        };
        let group = match is_first {
            true => Some(host.open_group(GroupId::CONTROLLER, ControllerMachine::new).await?),
            false if host.stored_groups().contains(&GroupId::CONTROLLER) => {
                match host.open_learner(GroupId::CONTROLLER, ControllerMachine::new).await {
                    Err(fatal) if has_peers && host.replica_damage(GroupId::CONTROLLER).is_some() => {
                        tracing::warn!(group = %GroupId::CONTROLLER, %fatal, "replica could not be opened");
                        None
                    }
                    opened => Some(opened?),
                }
            }
            false => None,
        };
        let settings = controller_settings(config, host, known.as_ref(), hooks.founding_replicas);
        let start = if is_first { ControllerHandle::start_forming } else { ControllerHandle::start };
        let (controller, mut tasks) = start(host.clone(), group.clone(), settings);
        controller.suppose(vouched);
        tasks.spawn_boxed(level::persist_cluster_level(disk.clone(), controller.clone().found_level()));
        tasks.spawn_boxed(level::pass_level_to_host(host.clone(), controller.level()));
        let replicas = Arc::new(LocalReplicas::default());
        let source = Arc::new(MoveSourceServer::new(replicas.clone()));
        let router = Arc::new(GroupRequestRouter {
            host: host.clone(),
            replicas: replicas.clone(),
            routes: RoutingTable::new(controller.map()),
            spaces: SpaceDirectory::new(controller.spaces()),
            level: controller.level(),
            attributes: controller.attributes(),
            shards: born.shards,
            traffic: ShardTrafficCounters::new(born.shards),
            slow_log: SlowLogRateLimiter::new(Duration::from_millis(config.http.slow_ms)),
            tracer: tracer.clone(),
            traceless: NodesWithoutTracing::default(),
            authenticator: authenticator.clone(),
            limits: config.limits,
            payload_bytes_max: config.payload_bytes_max(),
            touch_max: Duration::from_millis(config.raft.election_timeout_ms_max) * CONTACT_ELECTION_TIMEOUTS,
            stopping: AtomicBool::new(false),
        });
        let leadership = LeaderTransferHandler::new(host.clone(), controller.clone(), replicas.clone());
        let (served, weak_controller) = (Arc::downgrade(&router), Arc::downgrade(&controller));
        let first_members = config.members.keys().copied().filter(|_| is_first).collect();
        let (chunk_lane, chunks) = hooks.chunks.unzip();
        if let Some(lane) = chunk_lane {
            lane.attach(&router);
        }
        let stored_map = Arc::new(MapPersister::new(disk.clone(), controller.clone()));
        tasks.spawn_boxed(stored_map.clone().run());
        let rebuilder = Arc::new(ControllerRebuilder {
            host: host.clone(),
            controller: controller.clone(),
            replicas: replicas.clone(),
            stored_map,
        });
        let loaded_tokens = watch::Sender::new(LoadedTokens::default());
        let peers = PeerRpcHandler {
            loaded_tokens: loaded_tokens.subscribe(),
            rebuilder: Arc::downgrade(&rebuilder),
            chunks,
            router: served,
            controller: weak_controller,
            source: source.clone(),
            leadership: Arc::downgrade(&leadership),
            first_members,
        };
        host.set_services(Arc::new(peers));
        let is_new = known.as_ref().is_none_or(|known| known.named == Epoch(0));
        let voter_readiness =
            VoterRecoveryReadinessGate::load(disk, host.node(), host.incarnation(), is_new).await?;
        let voter_readiness = Arc::new(voter_readiness);
        let frontend = Arc::new(NodeService {
            is_renewed,
            request_memory,
            loaded_tokens,
            more_metrics: metrics,
            readiness_hook: hooks.readiness,
            removal_hook: hooks.removal,
            required_spaces: hooks.required_spaces,
            ..NodeService::new(
                config,
                router.clone(),
                controller.clone(),
                voter_readiness.clone(),
                leadership.clone(),
                rebuilder,
            )
        });
        let (address, http) = (&config.http_listen, config.http.clone());
        let mounted = mount.map(|mount| mount(frontend.clone()));
        let store = TokenStore {
            service: frontend.clone(),
            clock: clock.clone(),
            authenticator: authenticator.clone(),
        };
        let beside = HttpServerDependencies { mounted, authenticator: authenticator.clone(), clock, tracer };
        let beside = (beside, (hooks.routes)(frontend.clone()));
        let server =
            http::Server::bind_with_services(&*clients, address, http, frontend.clone(), beside).await?;
        if authenticator.mode() != TokenMode::Off {
            let (controller, loaded) = (controller.clone(), frontend.loaded_tokens.clone());
            tasks.spawn_boxed(
                TokenSyncTask { store, authenticator, first, controller, loaded }.run(disk.clone()),
            );
        }
        if let Some(group) = group.filter(|_| is_first) {
            let members = config.members.clone();
            tasks.spawn_boxed(formation::init_controller_members(
                host.clone(),
                controller.clone(),
                group,
                members,
                hooks.founding_wait,
            ));
        }
        if is_on_probation {
            let (host, controller, disk) = (host.clone(), controller.clone(), disk.clone());
            tasks.spawn_boxed(FounderProbation { host, controller, disk, is_confirmed }.run());
        }
        if let Some(join) = &config.join {
            tasks.spawn_boxed(join::poll_seeds_while_isolated(
                host.clone(),
                controller.clone(),
                join.clone(),
            ));
        }
        let (host, controller) = (host.clone(), controller.clone());
        tasks.spawn_boxed(GroupVerifier::new(&host, &controller, &replicas).confirm_copies());
        let discards = Arc::new(DiscardGuard::new(GroupVerifier::new(&host, &controller, &replicas)));
        let moves = ShardMoveSupervisor {
            discards: discards.clone(),
            host: host.clone(),
            controller: controller.clone(),
            replicas: replicas.clone(),
            source,
            progress: frontend.moves.clone(),
        };
        tasks.spawn_boxed(moves.supervise_moves());
        tasks.spawn_boxed(router.clone().poll_space_usage());
        tasks.spawn_boxed(rate_limit_sync::run(router.clone(), controller.attributes()));
        tasks.spawn_boxed(frontend.hub.clone().run());
        if hooks.detects_cut_off {
            tasks.spawn_boxed(cut_off::run_monitor(
                router.clone(),
                config.raft.clone(),
                frontend.is_cut_off.clone(),
            ));
        }
        tasks.spawn_boxed(
            RecoveryAndExpiryDriver { shards: InternalShardClient::new(router.clone()) }
                .run_recovery_and_expiry(),
        );
        tasks.spawn_boxed(release_lost_leases(
            InternalShardClient::new(router.clone()),
            controller.attributes(),
        ));
        tasks.spawn_boxed(
            SpaceListPropagator { spaces: controller.spaces(), replicas: replicas.clone() }.run(),
        );
        let renewal = StaleDiskWipeScheduler {
            discards: discards.clone(),
            host: host.clone(),
            controller: controller.clone(),
            replicas: replicas.clone(),
            disk: disk.clone(),
        };
        tasks.spawn_boxed(renewal.schedule_wipe_when_safe());
        let spread_groups = Arc::new(AtomicBool::new(false));
        let idle_node = IdleNodeWorkAssigner {
            node: config.node,
            controller: controller.clone(),
            is_newcomer: is_new && config.join.is_some(),
            spread_groups: spread_groups.clone(),
        };
        tasks.spawn_boxed(idle_node.run());
        tasks.spawn_boxed(load_meter::ShardLoadMeter::run(
            router.clone(),
            controller.clone(),
            spread_groups.clone(),
        ));
        let latency_monitor = tasks.spawn_boxed(monitor::run(leadership.clone()));
        tasks.spawn_boxed(watchdog::run(leadership.clone()));
        tasks.spawn_boxed(stall_monitor::run(router.clone(), leadership.clone()));
        let membership_driver = MembershipDriver {
            controller: controller.clone(),
            replicas: replicas.clone(),
            leadership,
            discards: discards.clone(),
        };
        tasks.spawn_boxed(membership_driver.run());
        let remembered_peers = known.as_ref().map(|known| known.peers.clone());
        let reconciler = ReplicaReconciler {
            discards,
            host,
            controller,
            replicas,
            voter_readiness,
            bounds,
            initial_shape: born,
            known_peers: known,
            disk: disk.clone(),
        };
        tasks.spawn_boxed(reconciler.run());
        Ok(Self {
            router,
            frontend,
            remembered_peers,
            server,
            spread_groups,
            latency_monitor,
            tasks,
            directory: None,
        })
    }

    /// Where clients reach this node, with the port that was taken for port 0.
    pub fn http_address(&self) -> SocketAddr {
        self.server.local_addr()
    }

    /// This node's id.
    pub fn node(&self) -> NodeId {
        self.router.host.node()
    }

    /// What its routes and services use.
    pub fn api(&self) -> &dyn NodeApi {
        &*self.frontend
    }

    /// This node's replicas, for tests.
    pub fn watch(&self) -> crate::moves::watch::TestReplicaInspector {
        crate::moves::watch::TestReplicaInspector::new(
            self.router.replicas.clone(),
            self.frontend.controller.clone(),
        )
    }

    /// Stops this node's latency probes, for simulations whose seeds depend on every message.
    pub fn stop_latency_monitor(&self) {
        self.latency_monitor.abort();
    }

    /// Allows new groups if the cluster has too few replicas to give this node its share.
    pub fn enable_group_spreading(&self) {
        self.spread_groups.store(true, Ordering::Relaxed);
    }

    /// Keeps at most `bytes` of values in memory, however much is free.
    pub fn limit_value_memory(&self, bytes: u64) {
        self.router.host.limit_value_memory(bytes);
    }

    /// Where this node's values are.
    pub fn value_stats(&self) -> ValueStats {
        self.router.host.value_stats()
    }

    /// Waits until the cluster is at a level, as far as this node knows; see [`FormatLevel`].
    pub fn reaches(&self, level: FormatLevel) -> BoxFuture<'static, ()> {
        let mut known = self.router.level.clone();
        Box::pin(async move {
            // A stopped node never reaches the level.
            if known.wait_for(|known| *known >= level).await.is_err() {
                std::future::pending::<()>().await;
            }
        })
    }

    /// The moves that this node drives.
    pub fn moves(&self) -> &MoveProgressTracker {
        &self.frontend.moves
    }

    /// Waits until every data replica that the map assigns to this node is open, knows a leader and has recovered. Unlike
    /// [readiness](crate::NodeApi::readiness), this includes replicas that wait to be added. Like it, it also waits until no
    /// group lacks this node's vote.
    ///
    /// # Errors
    /// A readable description of what is missing after `deadline`.
    pub fn ready(&self, deadline: Duration) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.wait_until_ready(deadline))
    }

    async fn wait_until_ready(&self, deadline: Duration) -> Result<(), String> {
        let until = Instant::now() + deadline;
        let mut missing = "the node has not received the shard map yet".to_owned();
        loop {
            if !self.frontend.controller.is_member_of_cluster() {
                if let Some(why) = self.frontend.controller.refused() {
                    missing = format!("the node has not joined the cluster yet: {why}");
                }
            } else if let Err(why) = self.frontend.controller.check_zone_and_weight() {
                missing = why;
            } else if let Ok(map) = self.router.routes.cluster_map() {
                let open: Vec<_> = expected_groups(&map, &self.router.host)
                    .map(|group| (group, self.router.replicas.get(group)))
                    .collect();
                match open.iter().find(|(_, replica)| replica.is_none()) {
                    Some((group, _)) => missing = format!("replica of {group} is not open yet"),
                    None => {
                        for replica in open.into_iter().filter_map(|(_, replica)| replica) {
                            replica.wait_until_ready(until.saturating_duration_since(Instant::now())).await?;
                        }
                        let lacking = self.frontend.voter_readiness.describe_shortfalls(&map);
                        if lacking.is_empty() {
                            return Ok(());
                        }
                        missing = lacking.join(", ");
                    }
                }
            }
            if Instant::now() >= until {
                return Err(missing);
            }
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }

    /// What `/readyz` would answer without a [`ReadinessHook`].
    ///
    /// # Errors
    /// A readable description of what is missing.
    pub fn replica_readiness(&self) -> Result<(), String> {
        self.frontend.replica_readiness()
    }

    /// Why the cluster does not admit this node yet, as while the disk that it replaces does not count as dead.
    pub fn join_refusal(&self) -> Option<String> {
        let controller = &self.frontend.controller;
        controller.refused().filter(|_| !controller.is_member_of_cluster())
    }

    /// The peer addresses of the cluster's other nodes; `None` as long as this node has never known its cluster.
    pub fn peer_addresses(&self) -> Option<BTreeMap<NodeId, String>> {
        let Ok(map) = self.router.routes.cluster_map() else { return self.remembered_peers.clone() };
        let others = map.nodes.iter().filter(|view| view.node != self.node());
        Some(others.map(|view| (view.node, view.spec.peer.clone())).collect_map())
    }

    /// Whether the node must stop for a reason that a restart does not fix, such as its removal from the cluster.
    pub fn has_failed_permanently(&self) -> bool {
        let host = &self.router.host;
        let is_rebuilt =
            host.has_stopped_on_damage() && self.peer_addresses().is_some_and(|peers| !peers.is_empty());
        !is_rebuilt && host.failed().now_or_never().is_some_and(|fatal| fatal.recurs_after_restart())
    }

    /// Resolves once the node must stop, with the kind of failure, which decides whether a restart helps.
    pub fn failure(&self) -> BoxFuture<'_, NodeStopReason> {
        Box::pin(async {
            let fatal = self.router.host.failed().await;
            match fatal {
                // A group may be the first to report that the log's disk is full.
                _ if self.has_run_full() => NodeStopReason::Full(fatal.to_string()),
                FatalNodeError::Outdated { .. } => NodeStopReason::Outdated(fatal.to_string()),
                _ => NodeStopReason::Other(fatal.to_string()),
            }
        })
    }

    /// Resolves with the reason once the node must stop; [`failure`](Self::failure) also returns its kind.
    pub fn failed(&self) -> BoxFuture<'_, String> {
        Box::pin(async { self.failure().await.to_string() })
    }

    /// Whether it must stop because its disk was full. It can be started again at once.
    pub fn has_run_full(&self) -> bool {
        let noted = self.router.host.failed().now_or_never();
        matches!(noted, Some(FatalNodeError::Full(_))) || self.router.host.has_run_full()
    }

    /// Whether a node that must stop should be restarted at once, because its data directory was restored from an older copy
    /// and will be reset.
    pub fn begins_anew(&self) -> bool {
        matches!(self.router.host.failed().now_or_never(), Some(FatalNodeError::Outdated { .. }))
    }

    /// Shuts down: transfers leaderships while still serving, stops accepting requests, finishes those in flight, and closes
    /// the disk. The first three steps take about `deadline` at most, the last ten seconds. A data directory that the node has
    /// opened itself is then unlocked, and tasks that outlive the node cannot write to it.
    ///
    /// # Errors
    /// If the log could not be closed cleanly; acknowledged writes are still safe.
    pub fn shutdown(self, deadline: Duration) -> BoxFuture<'static, Result<(), FatalNodeError>> {
        Box::pin(self.stop_node(deadline))
    }

    async fn stop_node(self, deadline: Duration) -> Result<(), FatalNodeError> {
        let Self { router, server, mut tasks, directory, .. } = self;
        router.stopping.store(true, Ordering::Relaxed);
        tasks.shutdown().await;
        router.host.hand_over(deadline / 2).await;
        let drained = server.shutdown(deadline / 2).await;
        tracing::debug!(?drained, "front end stopped");
        let until = Instant::now() + CLOSE_TIME_MAX;
        let closed = tokio::time::timeout_at(until, router.host.shutdown()).await;
        let unlocked = match directory {
            Some(directory) => directory.close(until).await,
            None => Ok(()),
        };
        let late = format!("groups and log did not close within {} ms", CLOSE_TIME_MAX.as_millis());
        closed.unwrap_or(Err(FatalNodeError::Storage(late))).and(unlocked)
    }
}

/// What a node knows of its cluster before it starts.
struct StartupClusterInfo {
    /// The shape that the cluster was bootstrapped with.
    shape: BootstrapClusterShape,
    /// The known peers; `None` for an initial member that has not seen the bootstrap yet.
    known: Option<PersistedPeerList>,
    has_peers: bool,
    /// Whether the disk was emptied because it was restored from an older copy.
    is_renewed: bool,
    /// The level recorded on its disk.
    vouched: FormatLevel,
}

/// The cluster's shape and peers, from the disk, the configuration or the seeds. Nothing is written.
async fn load_cluster_state(
    config: &NodeConfig,
    host_config: &HostConfig,
    disk: &Arc<dyn Disk>,
    network: &Arc<dyn Network>,
    clock: &Arc<dyn WallClockSource>,
) -> Result<(BootstrapClusterShape, Option<PersistedPeerList>), StartError> {
    let (born, known) = (cluster_shape::load_shape(disk).await?, PersistedPeerList::load(disk).await?);
    let has_formed = has_formed(disk).await?;
    match (born, known, &config.join) {
        // It has joined before, or was an initial member, so the disk overrides the configuration.
        (Some(born), Some(known), join) if born.groups == 0 || join.is_some() => Ok((born, Some(known))),
        (Some(born), None, Some(_)) if born.groups > 0 && has_formed => {
            let why = "join must be left out: the data directory is that of a first member, which needs members; to \
                       join another cluster, give --data a new directory, and keep this one, which may be the last copy";
            Err(StartError::Config(why.to_owned()))
        }
        (_, _, Some(join)) => {
            let (network, clock) = (network.clone(), clock.clone());
            let introduction =
                join::discover_cluster(config, join, host_config.clone(), network, clock).await?;
            Ok((introduction.shape, Some(introduction.peers)))
        }
        (Some(born), None, None) if born.groups == 0 => {
            let why = "join must name a node to ask: this one had not met its cluster when it stopped";
            Err(StartError::Config(why.to_owned()))
        }
        (_, known, None) => {
            Ok((BootstrapClusterShape { shards: config.shards, groups: config.groups }, known))
        }
    }
}

/// Registers addresses before any lookup: this node's own, the peers' configured ones (which help if all nodes moved), and
/// their last known ones, which are tried first.
fn register_addresses(config: &NodeConfig, host: &Host, known: Option<&PersistedPeerList>) {
    host.advertise(&config.address().peer);
    let configured = config.members.iter().map(|(node, address)| (node, &address.peer));
    let known = known.iter().flat_map(|known| &known.peers);
    for (node, peer) in configured.chain(known).filter(|(node, _)| **node != config.node) {
        host.locate(*node, peer);
    }
}

/// The controller settings: this node's spec, its seeds and the bootstrap shape.
fn controller_settings(
    config: &NodeConfig,
    host: &Host,
    known: Option<&PersistedPeerList>,
    replicas: u32,
) -> ControllerHandleConfig {
    let own = config.address();
    let mut seeds = config.members.clone();
    for (node, peer) in known.iter().flat_map(|known| &known.peers) {
        seeds.entry(*node).or_insert_with(|| RaftMemberAddresses { peer: peer.clone(), http: String::new() });
    }
    seeds.remove(&config.node);
    let spec = NodeSpec {
        peer: own.peer,
        http: own.http,
        zone: config.zone.clone(),
        weight: config.weight,
        incarnation: host.incarnation(),
    };
    let birth = InitialClusterLayout { shards: config.shards, groups: config.groups, replicas };
    let birth = known.is_none().then_some(birth);
    ControllerHandleConfig { seeds, named: known.map_or(Epoch(0), |known| known.named), spec, birth }
}

/// Serves RPCs from other nodes. The host owns it, so it holds weak references: a stopped node must free its memory.
struct PeerRpcHandler {
    loaded_tokens: watch::Receiver<LoadedTokens>,
    router: Weak<GroupRequestRouter>,
    controller: Weak<ControllerHandle>,
    source: Arc<MoveSourceServer>,
    rebuilder: Weak<ControllerRebuilder>,
    leadership: Weak<LeaderTransferHandler>,
    chunks: Option<Arc<dyn PeerRequestHandler>>,
    /// The ids in `members`, on a first member that knew no cluster at its start.
    first_members: Vec<NodeId>,
}

/// The quorum-confirmed members of a group that this node leads.
async fn confirmed_group_members(
    replicas: &LocalReplicas,
    controller: &ControllerHandle,
    group: GroupId,
) -> Option<BTreeSet<NodeId>> {
    match group {
        GroupId::CONTROLLER => controller.group()?.confirmed_members().await,
        group => replicas.get(group)?.group.confirmed_members().await,
    }
}

impl PeerRequestHandler for PeerRpcHandler {
    fn call(
        &self,
        from: NodeId,
        service: u8,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallRejection>> {
        let parts = (self.router.upgrade(), self.controller.upgrade(), self.leadership.upgrade());
        let (Some(router), Some(controller), Some(leadership)) = parts else {
            return std::future::ready(Err(CallRejection::Unavailable("the node has stopped".into())))
                .boxed();
        };
        if let (CHUNK_SERVICE, Some(chunks)) = (service, &self.chunks) {
            return chunks.call(from, service, body, deadline);
        }
        if service == REBUILD_SERVICE
            && let Some(rebuilder) = self.rebuilder.upgrade()
        {
            return async move { rebuilder.serve(&body).await }.boxed();
        }
        if service == TOKEN_COPY_SERVICE {
            let copy = self.loaded_tokens.borrow().to_copy();
            return std::future::ready(Ok(Bytes::from(proto::encode(&copy)))).boxed();
        }
        if service == MEMBER_LIST_SERVICE {
            let members =
                if router.routes.cluster_map().is_ok() { Vec::new() } else { self.first_members.clone() };
            return std::future::ready(Ok(member_list::encode_member_list(members))).boxed();
        }
        let source = self.source.clone();
        async move {
            match service {
                BATCH_SERVICE
                | SPACE_BATCH_SERVICE
                | KEYS_ONLY_SCAN_SERVICE
                | AUTHORED_BATCH_SERVICE
                | RESTORE_BATCH_SERVICE
                | TRACED_SERVICE => router.serve_forwarded_batch(service, &body, deadline).await,
                SPACE_USAGE_SERVICE => Ok(Bytes::from(proto::encode(&local_space_reports(&router.replicas)))),
                CONTROLLER_SERVICE => {
                    let members = |group| confirmed_group_members(&router.replicas, &controller, group);
                    controller.serve(&body, deadline, members).await
                }
                LEADERSHIP_SERVICE => leadership.handle_peer_request(from, &body, deadline).await,
                CONTACT_SERVICE => cut_off::serve_probe(&router, &body),
                RECREATION_SERVICE => serve_recreation(&router.replicas, &controller, &body).await,
                rate_limit_sync::RATE_LEDGER_SERVICE => {
                    rate_limit_sync::serve_report(router.authenticator.rate_limiter(), &body)
                }
                LOST_VALUE_SERVICE => router.replicas.serve_loss_request(&body).await,
                VERIFICATION_SERVICE => {
                    GroupVerifier::new(&router.host, &controller, &router.replicas).serve(&body).await
                }
                MOVE_SERVICE => source.serve_request(&body).await,
                WATCH_SERVICE => watching::dispatcher::serve_watch_poll(&router, &body, deadline).await,
                FILTERED_WATCH_SERVICE => {
                    watching::dispatcher::serve_filtered_watch_poll(&router, &body, deadline).await
                }
                BACKUP_SERVICE => {
                    router.replicas.handle_backup_request(&body, router.host.link_allowance(None)).await
                }
                _ => Err(CallRejection::Unsupported(format!("service {service} is unknown"))),
            }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftstore::{SimulatedDisk, SimulatedNetwork};

    /// A node whose disk was full reports that it can restart, even if the failed write was not the log's.
    #[tokio::test]
    async fn every_write_may_find_the_disk_full() {
        let address = RaftMemberAddresses { peer: "10.0.0.1:1".into(), http: "10.0.0.1:2".into() };
        let config = NodeConfig::founder("test", NodeId(1), BTreeMap::from([(NodeId(1), address)]));
        let (disk, network) = (Arc::new(SimulatedDisk::new()), SimulatedNetwork::new().host("10.0.0.1"));
        let node = Node::start_within(config, disk, network.clone(), network, Arc::new(SystemClock));
        let node = node.await.unwrap();
        assert!(!node.has_run_full());
        // Simulates a failed write of a metadata cell.
        node.router.host.fail(FatalNodeError::Full("no space left".into()));
        let failure = node.failure().await;
        assert!(
            matches!(&failure, NodeStopReason::Full(why) if why.contains("no space left")),
            "{failure:?}"
        );
        assert!(node.has_run_full());
        node.shutdown(Duration::ZERO).await.unwrap();
    }
}
