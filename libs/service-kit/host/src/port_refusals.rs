//! The limits of a service's port, and how a refusal at each is recorded.

use common::refusals::{Refusal, RefusalKind, RefusalLog};
use std::net::SocketAddr;

/// A limit among a port's settings, with its value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PortLimit {
    Connections(usize),
    MessageBytes(usize),
    AuthenticationMs(u64),
}

/// Records the refusals of one service's port.
#[derive(Clone, Debug)]
pub(crate) struct PortRefusals {
    pub(crate) log: RefusalLog,
    pub(crate) service: &'static str,
}

/// Records one connection's oversized messages, for a reader that has only its bytes. The default records nothing.
#[derive(Clone, Debug, Default)]
pub struct OversizedMessageRecorder(pub(crate) Option<(PortRefusals, PortLimit, SocketAddr)>);

impl OversizedMessageRecorder {
    /// Records that the service refuses a message for its length.
    pub fn record(&self) {
        if let Some((refusals, limit, peer)) = &self.0 {
            refusals.record(*limit, *peer);
        }
    }
}

impl PortRefusals {
    /// Records a refused first line. Senders of metrics do not read the answer that says so.
    pub(crate) fn record_token_line(&self, peer: SocketAddr) {
        let reason = "a client's first line has no token for this service";
        let remedy = "give it such a token, or list the service in access.public";
        self.log
            .record(Refusal { kind: RefusalKind::Connection, source: self.service, reason, remedy }, &peer);
    }

    pub(crate) fn record(&self, limit: PortLimit, peer: SocketAddr) {
        let (kind, reason, action, setting, value) = match limit {
            PortLimit::Connections(most) => (
                RefusalKind::Connection,
                "the limit of connections is reached",
                "raise",
                "connections_max",
                most as u64,
            ),
            PortLimit::MessageBytes(most) => (
                RefusalKind::Request,
                "a message is too long",
                "send less or, if the service allows more, raise",
                "message_bytes_max",
                most as u64,
            ),
            PortLimit::AuthenticationMs(most) => (
                RefusalKind::Connection,
                "a client did not authenticate in time",
                "give it a token, list the service in access.public, or raise",
                "message_timeout_ms",
                most,
            ),
        };
        let remedy = format!("{action} services.{}.{setting}, which is {value}", self.service);
        self.log.record(Refusal { kind, source: self.service, reason, remedy: &remedy }, &peer);
    }
}
