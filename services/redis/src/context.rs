//! The state of a connection that its commands run with.

use crate::clients::RegistrationGuard;
use crate::node::RedisNodeState;
use client::AuditPrincipal;
use service_host::ConnectionAuth;
use std::sync::Arc;

/// A connection's credentials, database and protocol version.
#[derive(Debug)]
pub(crate) struct ConnectionContext {
    pub(crate) node: Arc<RedisNodeState>,
    pub(crate) registered: RegistrationGuard,
    /// The credentials that the client has presented.
    pub(crate) pass: ConnectionAuth,
    pub(crate) db: u16,
    /// Whether the client uses RESP3.
    pub(crate) is_resp3: bool,
}

impl ConnectionContext {
    /// Runs `work`; the node's audit log attributes its writes to this caller's token.
    pub(crate) fn with_audit_principal<F: Future>(
        &self,
        work: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        AuditPrincipal::run_as_principal(self.audit_principal(), work)
    }

    /// The principal for the audit log; `None` if the node audits no space.
    pub(crate) fn audit_principal(&self) -> Option<AuditPrincipal> {
        self.node.host.audit_principal(&self.pass.caller())
    }
}
