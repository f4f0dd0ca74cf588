//! The API's methods, with their paths in gRPC and at the gateway.

use crate::auth::admission::MethodAdmission;
use crate::auth::users;
use crate::endpoint::{Call, EtcdEndpoint};
use crate::exchange::{Requests, Responses};
use crate::framing::{Encoding, check_transaction_parts};
use crate::messages::Message;
use crate::monitoring_state::MethodCallCounters;
use crate::shared_calls::SharedMethod;
use crate::status::{GrpcCode, Status};
use crate::{cluster, election, health, kv, lease, watch};
use futures_util::future::BoxFuture;
use tokio::time::Instant;

type Handler =
    for<'a> fn(&'a Call<'a>, &'a mut Requests, &'a Responses<'a>) -> BoxFuture<'a, Result<(), Status>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MethodKind {
    Unary,
    /// A login or a probe. No revocation ends it, and its reads reserve no memory.
    Login,
    /// Unary, but it waits for other clients.
    Blocking,
    /// It has many responses.
    Stream,
}

pub(crate) struct Method {
    pub(crate) grpc_path: &'static str,
    /// Below `/v3/`.
    pub(crate) gateway_paths: &'static [&'static str],
    pub(crate) kind: MethodKind,
    pub(crate) admission: MethodAdmission,
    /// Whether a node that is cut off serves it: gRPC's probes, and what `etcdctl endpoint status` calls.
    pub(crate) is_diagnostic: bool,
    /// Whether `etcd_server_proposals_failed_total` counts its failures.
    pub(crate) is_proposal: bool,
    pub(crate) sharing: Option<SharedMethod>,
    handler: Handler,
}

macro_rules! method {
    (Stream, $admission:ident, $grpc:literal, $gateway:expr, $handler:path) => {
        Method {
            grpc_path: $grpc,
            gateway_paths: &$gateway,
            kind: MethodKind::Stream,
            admission: MethodAdmission::$admission,
            is_diagnostic: false,
            is_proposal: false,
            sharing: None,
            handler: |call, requests, responses| Box::pin($handler(call, requests, responses)),
        }
    };
    // A unary method that sends its response itself, because that can have any size.
    (Unbounded, $admission:ident, $grpc:literal, $gateway:expr, $handler:path) => {
        Method {
            grpc_path: $grpc,
            gateway_paths: &$gateway,
            kind: MethodKind::Unary,
            admission: MethodAdmission::$admission,
            is_diagnostic: false,
            is_proposal: false,
            sharing: None,
            handler: |call, requests, responses| {
                Box::pin(async move {
                    let request = read_request($grpc, requests, responses.encoding).await?;
                    $handler(call, request, responses).await
                })
            },
        }
    };
    ($kind:ident, $admission:ident, $grpc:literal, $gateway:expr, $handler:path) => {
        Method {
            grpc_path: $grpc,
            gateway_paths: &$gateway,
            kind: MethodKind::$kind,
            admission: MethodAdmission::$admission,
            is_diagnostic: false,
            is_proposal: false,
            sharing: None,
            handler: |call, requests, responses| {
                Box::pin(async move {
                    let request = read_request($grpc, requests, responses.encoding).await?;
                    respond(MethodKind::$kind, $handler(call, request), responses).await
                })
            },
        }
    };
}

const HEALTH_WATCH_PATH: &str = "/grpc.health.v1.Health/Watch";

pub(crate) static METHODS: &[Method] = &[
    method!(Unbounded, Admitted, "/etcdserverpb.KV/Range", ["kv/range"], kv::range)
        .shared(SharedMethod::Range),
    method!(Unary, Admitted, "/etcdserverpb.KV/Put", ["kv/put"], kv::put)
        .proposal()
        .shared(SharedMethod::Put),
    method!(Unbounded, Admitted, "/etcdserverpb.KV/Txn", ["kv/txn"], kv::txn)
        .proposal()
        .shared(SharedMethod::Txn),
    method!(Unbounded, Admitted, "/etcdserverpb.KV/DeleteRange", ["kv/deleterange"], kv::delete_range)
        .proposal(),
    method!(Unary, KnownUser, "/etcdserverpb.KV/Compact", ["kv/compaction"], kv::compact).proposal(),
    method!(Stream, Admitted, "/etcdserverpb.Watch/Watch", ["watch"], watch::serve),
    method!(Unary, KnownUser, "/etcdserverpb.Lease/LeaseGrant", ["lease/grant"], lease::grant).proposal(),
    method!(
        Unary,
        KnownUser,
        "/etcdserverpb.Lease/LeaseRevoke",
        ["lease/revoke", "kv/lease/revoke"],
        lease::revoke
    )
    .proposal(),
    method!(Stream, KnownUser, "/etcdserverpb.Lease/LeaseKeepAlive", ["lease/keepalive"], lease::keep_alive),
    method!(
        Unbounded,
        KnownUser,
        "/etcdserverpb.Lease/LeaseTimeToLive",
        ["lease/timetolive", "kv/lease/timetolive"],
        lease::time_to_live
    ),
    method!(
        Unbounded,
        KnownUser,
        "/etcdserverpb.Lease/LeaseLeases",
        ["lease/leases", "kv/lease/leases"],
        lease::list
    ),
    method!(
        Unary,
        MemberList,
        "/etcdserverpb.Cluster/MemberList",
        ["cluster/member/list"],
        cluster::list_members
    )
    .diagnostic(),
    method!(Unary, Admitted, "/etcdserverpb.Maintenance/Status", ["maintenance/status"], cluster::status)
        .diagnostic(),
    method!(Unary, KnownUser, "/etcdserverpb.Maintenance/Alarm", ["maintenance/alarm"], cluster::alarm),
    method!(
        Unary,
        Root,
        "/etcdserverpb.Maintenance/Defragment",
        ["maintenance/defragment"],
        cluster::defragment
    ),
    method!(Blocking, Root, "/etcdserverpb.Maintenance/Hash", ["maintenance/hash"], cluster::hash),
    method!(Blocking, Root, "/etcdserverpb.Maintenance/HashKV", ["maintenance/hashkv"], cluster::hash),
    method!(Login, Open, "/etcdserverpb.Auth/Authenticate", ["auth/authenticate"], users::authenticate)
        .diagnostic(),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/AuthStatus", ["auth/status"], users::status),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/AuthEnable", ["auth/enable"], users::enable),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/AuthDisable", ["auth/disable"], users::disable),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/UserAdd", ["auth/user/add"], users::add_user),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/UserGet", ["auth/user/get"], users::get_user),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/UserList", ["auth/user/list"], users::list_users),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/UserDelete", ["auth/user/delete"], users::delete_user),
    method!(
        Unary,
        ValidLogin,
        "/etcdserverpb.Auth/UserChangePassword",
        ["auth/user/changepw"],
        users::change_password
    ),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/UserGrantRole", ["auth/user/grant"], users::grant_role),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/UserRevokeRole", ["auth/user/revoke"], users::revoke_role),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/RoleAdd", ["auth/role/add"], users::add_role),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/RoleGet", ["auth/role/get"], users::get_role),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/RoleList", ["auth/role/list"], users::list_roles),
    method!(Unary, ValidLogin, "/etcdserverpb.Auth/RoleDelete", ["auth/role/delete"], users::delete_role),
    method!(
        Unary,
        ValidLogin,
        "/etcdserverpb.Auth/RoleGrantPermission",
        ["auth/role/grant"],
        users::grant_permission
    ),
    method!(
        Unary,
        ValidLogin,
        "/etcdserverpb.Auth/RoleRevokePermission",
        ["auth/role/revoke"],
        users::revoke_permission
    ),
    method!(Blocking, KnownUser, "/v3lockpb.Lock/Lock", ["lock/lock"], election::lock),
    method!(Unary, KnownUser, "/v3lockpb.Lock/Unlock", ["lock/unlock"], election::unlock),
    method!(
        Blocking,
        KnownUser,
        "/v3electionpb.Election/Campaign",
        ["election/campaign"],
        election::campaign
    ),
    method!(Unary, KnownUser, "/v3electionpb.Election/Proclaim", ["election/proclaim"], election::proclaim),
    method!(Unary, KnownUser, "/v3electionpb.Election/Leader", ["election/leader"], election::leader),
    method!(Stream, KnownUser, "/v3electionpb.Election/Observe", ["election/observe"], election::observe),
    method!(Unary, KnownUser, "/v3electionpb.Election/Resign", ["election/resign"], election::resign),
    method!(Login, Open, "/grpc.health.v1.Health/Check", [], health::check).diagnostic(),
    Method {
        grpc_path: HEALTH_WATCH_PATH,
        gateway_paths: &[],
        kind: MethodKind::Login,
        admission: MethodAdmission::Open,
        is_diagnostic: true,
        is_proposal: false,
        sharing: None,
        handler: |call, requests, responses| Box::pin(health::watch(call, requests, responses)),
    },
];

/// Parts of the lowercase paths of etcd's other methods, and the commands that replace them.
const REPLACEMENTS: [(&str, &str); 4] = [
    ("snapshot", "`flotilla backup`, or `flotilla etcd export` for a file that etcd can restore"),
    ("member", "`flotilla node`"),
    ("leader", "`flotilla group`"),
    ("downgrade", "`flotilla upgrade`"),
];

impl Method {
    /// Whether its caller is sent away. Before the services start, the node may know neither the cluster's id nor its users.
    pub(crate) fn is_dismissed(&self, host: &service_host::Host) -> bool {
        if host.serves_only_probes() {
            return !self.grpc_path.starts_with("/grpc.health.");
        }
        host.is_cut_off() && !self.is_diagnostic
    }

    pub(crate) fn name(&self) -> &'static str {
        match self.grpc_path {
            HEALTH_WATCH_PATH => "HealthWatch",
            path => path.rsplit('/').next().unwrap_or_default(),
        }
    }

    const fn diagnostic(self) -> Self {
        Self { is_diagnostic: true, ..self }
    }

    const fn proposal(self) -> Self {
        Self { is_proposal: true, ..self }
    }

    const fn shared(self, method: SharedMethod) -> Self {
        Self { sharing: Some(method), ..self }
    }

    pub(crate) fn counters<'a>(&self, endpoint: &'a EtcdEndpoint) -> &'a MethodCallCounters {
        let create = || Vec::from_iter(METHODS.iter().map(|_| MethodCallCounters::default()));
        let index =
            METHODS.iter().position(|method| std::ptr::eq(method, self)).expect("all methods are listed");
        &endpoint.monitoring.calls.get_or_init(create)[index]
    }

    /// Serves a call until its end, or until its token is `revoked`.
    pub(crate) async fn serve(
        &self,
        call: &Call<'_>,
        (mut requests, responses): (Requests, Responses<'_>),
        revoked: impl Future<Output = ()>,
    ) -> Result<(), Status> {
        let serving = call.host.traced(self.name(), (self.handler)(call, &mut requests, &responses));
        match self.kind {
            // Clients repeat a call after this error, so it must not interrupt a write.
            MethodKind::Unary | MethodKind::Login => serving.await,
            MethodKind::Blocking | MethodKind::Stream => tokio::select! {
                biased;
                () = revoked => Err(Status::INVALID_TOKEN),
                served = serving => served,
            },
        }
    }

    /// The latency to record for a call that `began` then.
    pub(crate) fn latency(&self, began: Instant) -> Option<std::time::Duration> {
        (matches!(self.kind, MethodKind::Unary | MethodKind::Login) && self.grpc_path != HEALTH_WATCH_PATH)
            .then(|| began.elapsed())
    }
}

pub(crate) fn unknown_method(path: &str) -> Status {
    let message = match REPLACEMENTS.iter().find(|(part, _)| path.to_ascii_lowercase().contains(part)) {
        Some((_, command)) => format!("flotilla does not implement {path}: use {command}"),
        None => format!("unknown method {path}"),
    };
    Status::new(GrpcCode::Unimplemented, message)
}

async fn read_request<M: Message>(
    path: &str,
    requests: &mut Requests,
    encoding: Encoding,
) -> Result<M, Status> {
    let message = requests.only_encoded().await?;
    if encoding == Encoding::Protobuf && path.ends_with("/Txn") {
        check_transaction_parts(&message)?;
    }
    encoding.decode(message)
}

/// A call that blocks keeps little of what it reads, so that is not counted.
async fn respond<M: Message>(
    kind: MethodKind,
    handling: impl Future<Output = Result<M, Status>>,
    responses: &Responses<'_>,
) -> Result<(), Status> {
    let handling = std::pin::pin!(handling);
    let (response, memory) = match kind {
        MethodKind::Unary => responses.count_reads(handling).await,
        _ => (handling.await, responses.account.empty()),
    };
    responses.send_reserved(response?, memory).await
}
