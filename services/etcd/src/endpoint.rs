//! What the calls at one port of a node share.

use crate::auth::policy_cache::AccessPolicyCache;
use crate::cut_off::DismissedClients;
use crate::messages::{HeaderResponse, ResponseHeader};
use crate::monitoring_state::EtcdMonitoringState;
use crate::settings::{
    CLIENT_AUTHORITY, LOGIN_TTL_MS, PROGRESS_INTERVAL_MS, PUBLIC_MEMBER_LIST, REQUEST_BYTES_MAX,
    RequestSizeLimit, TXN_OPS_MAX, TreePort, WATCH_BYTES_MAX,
};
use crate::shared_queues::SharedCalls;
use crate::status::Status;
use access::etcd::{EtcdCallCredentials, EtcdLoginActivity, EtcdRights, EtcdUserClaim, KeyRangeAccess};
use access::{MemoryAccount, MemoryClass, PermissionTarget, TokenMode};
use client::tree::{ChangeDetail, Tree, TreeState};
use client::{Client, Consistency, SharedWriteReply};
use futures_util::TryFutureExt;
use parking_lot::Mutex;
use service_host::{Host, Right};
use service_recipes::stable_hash;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tls::ClientAuthority;
use tree_watches::{WatchHub, WatchMetrics};

/// The time for one call to the cluster; etcd's, at its defaults.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// How long a login waits for the tree's revision; below etcdctl's 2 s for connecting.
const LOGIN_REVISION_TIMEOUT: Duration = Duration::from_secs(1);

/// Patroni distrusts a node whose term goes back, as a tree's would when it moves to another group.
const HEADER_TERM: u64 = 1;

pub(crate) struct EtcdEndpoint {
    pub(crate) host: Host,
    pub(crate) port: TreePort,
    /// Its reads are linearizable, and come from this node's replica if it has one.
    pub(crate) tree: Tree,
    stale_tree: Tree,
    pub(crate) hub: WatchHub,
    pub(crate) watch_metrics: WatchMetrics,
    pub(crate) client_authority: Option<ClientAuthority>,
    pub(crate) policy: Arc<AccessPolicyCache>,
    pub(crate) logins: Mutex<EtcdLoginActivity>,
    pub(crate) has_public_member_list: bool,
    pub(crate) progress_interval: Duration,
    pub(crate) request_limit: RequestSizeLimit,
    pub(crate) txn_ops_max: usize,
    pub(crate) request_memory: MemoryAccount,
    pub(crate) response_memory: MemoryAccount,
    pub(crate) monitoring: EtcdMonitoringState,
    pub(crate) dismissed_clients: DismissedClients,
    pub(crate) shared_calls: SharedCalls,
    cluster_id: OnceLock<u64>,
    /// The highest revision in a response of this node.
    served_revision: AtomicU64,
}

/// The endpoint, for an admitted client.
pub(crate) struct Call<'a> {
    pub(crate) endpoint: &'a EtcdEndpoint,
    pub(crate) client: &'a EtcdCallCredentials,
    /// The client's address.
    pub(crate) peer: SocketAddr,
    /// Whether its streams must end when the node loses touch with the tree's leader.
    pub(crate) requires_leader: bool,
    /// What has become of its write in a [shared call](crate::shared_calls), if that has left the rest to the handler.
    pub(crate) shared_attempt: Mutex<Option<SharedWriteReply>>,
}

/// The id in the headers of a tree's responses.
pub(crate) fn cluster_id(client: &Client, tree: &str) -> u64 {
    stable_hash(format!("{}/{tree}", client.cached_cluster().name).as_bytes(), 0)
}

impl EtcdEndpoint {
    pub(crate) fn new(host: &Host, port: TreePort, metrics: WatchMetrics) -> Self {
        let tree = host.space().with_deadline(REQUEST_TIMEOUT).and_then(|client| client.tree(port.tree));
        let tree = tree
            .expect("the timeout and the name are valid")
            .create_if_missing()
            .with_consistency(Consistency::Follower);
        Self {
            host: host.clone(),
            port,
            stale_tree: tree.with_consistency(Consistency::Stale { lag_ms_max: None }),
            hub: WatchHub::new(
                tree.clone(),
                ChangeDetail::PreviousValue,
                (host.memory(), "etcd watches"),
                metrics.clone(),
            )
            .with_watcher_bytes_max(host.custom_setting(&WATCH_BYTES_MAX)),
            watch_metrics: metrics,
            tree,
            client_authority: host.client_authority(&CLIENT_AUTHORITY),
            policy: AccessPolicyCache::new(host, port.tree, REQUEST_TIMEOUT),
            logins: Mutex::new(EtcdLoginActivity::new(host.custom_setting(&LOGIN_TTL_MS))),
            has_public_member_list: host.custom_setting(&PUBLIC_MEMBER_LIST),
            progress_interval: Duration::from_millis(host.custom_setting(&PROGRESS_INTERVAL_MS)),
            request_limit: host.custom_setting(&REQUEST_BYTES_MAX),
            txn_ops_max: host.custom_setting(&TXN_OPS_MAX),
            request_memory: host.memory().account("etcd requests", MemoryClass::Write),
            response_memory: host.memory().account("etcd responses", MemoryClass::Read),
            monitoring: EtcdMonitoringState::default(),
            dismissed_clients: DismissedClients::default(),
            shared_calls: SharedCalls::default(),
            cluster_id: OnceLock::new(),
            served_revision: AtomicU64::new(0),
        }
    }

    /// Whether the node is cut off, or has not become ready since its restart.
    pub(crate) fn sends_clients_away(&self) -> bool {
        self.host.is_cut_off() || self.host.serves_only_probes()
    }

    pub(crate) fn checks_tokens(&self) -> bool {
        self.host.authenticator().mode() != TokenMode::Off
    }

    /// Rights that `may_be_stale` are known without a quorum.
    pub(crate) async fn rights_of(
        &self,
        client: &EtcdCallCredentials,
        may_be_stale: bool,
    ) -> Result<EtcdRights, Status> {
        if client.has_token() {
            return Ok(EtcdRights::Unrestricted);
        }
        let rights = client.rights(&self.policy.get(may_be_stale).await?)?;
        if let (EtcdRights::User(..), EtcdUserClaim::LoginToken(token)) = (&rights, &client.claim) {
            self.logins.lock().record_use(token, self.host.majority_time_ms());
        }
        Ok(rights)
    }

    pub(crate) fn reader(&self, is_serializable: bool) -> &Tree {
        if is_serializable { &self.stale_tree } else { &self.tree }
    }

    /// Runs `read`, which returns its revision. A member of etcd applies a write before it answers, so its clients read their
    /// writes: a serializable read that is behind this node's responses is repeated.
    pub(crate) async fn read<'a, T, F: Future<Output = Result<(T, u64), Status>>>(
        &'a self,
        is_serializable: bool,
        read: impl Fn(&'a Tree) -> F,
    ) -> Result<(T, u64), Status> {
        let floor = self.served_revision.load(Ordering::Relaxed);
        let (result, revision) = read(self.reader(is_serializable)).await?;
        if !is_serializable || revision >= floor {
            return Ok((result, revision));
        }
        let (result, revision) = Box::pin(read(&self.tree)).await?;
        // This is below the floor only if the tree was deleted or imported. Serializable reads could never reach it then.
        let lower = |served| if served == floor { revision.min(floor) } else { served };
        self.served_revision.update(Ordering::Relaxed, Ordering::Relaxed, lower);
        Ok((result, revision))
    }

    pub(crate) async fn serving_state(&self, is_serializable: bool) -> Result<TreeState, Status> {
        let (state, _) = self
            .read(is_serializable, |tree| tree.state().map_ok(|state| (state, state.revision)).err_into())
            .await?;
        Ok(state.check_serving().map(|()| state)?)
    }

    pub(crate) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        self.served_revision.fetch_max(revision, Ordering::Relaxed);
        let cluster_id = *self.cluster_id.get_or_init(|| cluster_id(self.host.client(), self.port.tree));
        Some(ResponseHeader {
            cluster_id,
            member_id: self.host.node().0,
            revision: revision.cast_signed(),
            raft_term: HEADER_TERM,
        })
    }

    /// A login must succeed without a quorum, and during an import. It then reports the last revision that this node served.
    pub(crate) async fn login_header(&self) -> Option<ResponseHeader> {
        if !self.host.is_cut_off()
            && let Ok(Ok(state)) =
                tokio::time::timeout(LOGIN_REVISION_TIMEOUT, Box::pin(self.serving_state(false))).await
        {
            return self.header(state.revision);
        }
        self.header(self.served_revision.load(Ordering::Relaxed))
    }

    pub(crate) fn header_response(&self, revision: u64) -> HeaderResponse {
        HeaderResponse { header: self.header(revision) }
    }
}

impl<'a> Call<'a> {
    pub(crate) fn new(
        endpoint: &'a EtcdEndpoint,
        client: &'a EtcdCallCredentials,
        peer: SocketAddr,
        requires_leader: bool,
    ) -> Self {
        Self { endpoint, client, peer, requires_leader, shared_attempt: Mutex::new(None) }
    }

    /// The client's current rights. A call that has waited asks again.
    pub(crate) async fn rights(&self) -> Result<EtcdRights, Status> {
        self.rights_of(self.client, false).await
    }

    pub(crate) async fn check_keys(
        &self,
        access: KeyRangeAccess,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Status> {
        Ok(self.rights().await?.check_keys(access, key, range_end)?)
    }

    /// The tree, unless the client's token only reads. A user's rights need a check of their own.
    pub(crate) fn writer(&self) -> Result<&Tree, Status> {
        self.client.admitted_caller().may(Right::Write, PermissionTarget::Service(self.host.name()))?;
        Ok(&self.tree)
    }
}

impl Deref for Call<'_> {
    type Target = EtcdEndpoint;

    fn deref(&self) -> &EtcdEndpoint {
        self.endpoint
    }
}
