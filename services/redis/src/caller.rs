//! The state of a connection that its commands run with.

use crate::clients::Registered;
use crate::node::Node;
use client::Principal;
use service_host::ConnectionAuth;
use std::sync::Arc;

/// A connection's credentials, database and protocol version.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) node: Arc<Node>,
    pub(crate) registered: Registered,
    /// The credentials that the client has presented.
    pub(crate) pass: ConnectionAuth,
    pub(crate) db: u16,
    /// Whether the client uses RESP3.
    pub(crate) is_modern: bool,
}

impl Caller {
    /// Runs `work`, whose writes the node's write audit records under this caller's token.
    pub(crate) fn writing<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        Principal::scope(self.principal(), work)
    }

    /// `None` where the node audits no space.
    pub(crate) fn principal(&self) -> Option<Principal> {
        self.node.host.principal(&self.pass.caller())
    }
}
