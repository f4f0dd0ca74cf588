//! Why the endpoint turns clients away. The protocol can only close their connections, so the operator must learn the reason.

use service_host::{Failure, Host, Refusal, RefusalKind};
use std::net::SocketAddr;

pub(crate) const NODE_WATCHES: Refusal<'static> = Refusal {
    kind: RefusalKind::Watch,
    source: "zookeeper",
    reason: "the node's memory for watches is used up",
    remedy: "raise services.zookeeper.watch_bytes_max, or remove unused watches",
};

pub(crate) const CONNECTION_WATCHES: Refusal<'static> = Refusal {
    reason: "one connection's watches take three quarters of the memory for watches",
    ..NODE_WATCHES
};

pub(crate) const BEHIND_HISTORY: Refusal<'static> = Refusal {
    kind: RefusalKind::Eviction,
    source: "zookeeper",
    reason: "a client has fallen behind the tree's history",
    remedy: "raise the retention of the tree zookeeper",
};

pub(crate) const FUTURE_ZXID: Refusal<'static> = Refusal {
    kind: RefusalKind::Connection,
    source: "zookeeper",
    reason: "a client has seen a later zxid than the tree has",
    remedy: "restart the client",
};

pub(crate) const NO_TOKEN: Refusal<'static> = Refusal {
    reason: "a session has no valid token",
    remedy: "make the client send a token with addauth, or give a token its login: see `flotilla token create --help`",
    ..FUTURE_ZXID
};

pub(crate) const WRONG_SASL_LOGIN: Refusal<'static> = Refusal {
    reason: "a SASL login is wrong, or is not DIGEST-MD5",
    remedy: "choose its user and password with `flotilla token create --zookeeper-login-from`",
    ..FUTURE_ZXID
};

pub(crate) const FRAME_LENGTH: Refusal<'static> = Refusal {
    kind: RefusalKind::Request,
    source: "zookeeper",
    reason: "a request is too long, or has no header",
    remedy: "send less, or raise services.zookeeper.message_bytes_max",
};

/// Records `refusal`, and returns the error that closes the connection.
pub(crate) fn refuse(host: &Host, refusal: Refusal<'_>, peer: SocketAddr) -> Failure {
    host.refusals().record(refusal, &peer);
    refusal.reason.into()
}
