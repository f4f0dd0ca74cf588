//! The state of a connection that its commands run with.

use crate::clients::RegistrationGuard;
use crate::node::RedisNodeState;
use bytes::Bytes;
use client::AuditPrincipal;
use service_host::{ConnectionAuth, TopicScope};
use service_keyspace::{CommandSpec, KeyLayout, Reply, ValidatedCommand, execute_blocking};
use std::sync::Arc;

/// A connection's credentials, database and protocol version.
#[derive(Debug)]
pub(crate) struct ConnectionContext {
    pub(crate) node: Arc<RedisNodeState>,
    pub(crate) registered: RegistrationGuard,
    /// The credentials that the client has presented.
    pub(crate) pass: ConnectionAuth,
    /// The channels that those credentials reach.
    pub(crate) channels: TopicScope,
    pub(crate) db: u16,
    /// Whether the client uses RESP3.
    pub(crate) is_resp3: bool,
}

impl ConnectionContext {
    /// A valid command of this client, for the engine.
    pub(crate) fn command(&self, spec: &'static CommandSpec, words: Vec<Bytes>) -> ValidatedCommand {
        ValidatedCommand {
            db: self.db,
            spec,
            words,
            channels: self.channels.clone(),
            layout: KeyLayout::Digested,
        }
    }

    /// Runs `work`; the node's audit log attributes its writes to this caller's token.
    pub(crate) fn with_audit_principal<F: Future>(
        &self,
        work: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        AuditPrincipal::run_as_principal(self.audit_principal(), work)
    }

    /// Executes a blocking command, and shows the client as blocked while it waits.
    pub(crate) async fn execute_blocking(&self, command: ValidatedCommand, timeout_ms: u64) -> Reply {
        let set_blocked = |is_blocked| self.registered.client.lock_attributes().is_blocked = is_blocked;
        execute_blocking(&self.node.engine, command, timeout_ms, || self.audit_principal(), set_blocked).await
    }

    /// The principal for the audit log; `None` if the node audits no space.
    pub(crate) fn audit_principal(&self) -> Option<AuditPrincipal> {
        self.node.host.audit_principal(&self.pass.caller())
    }
}
