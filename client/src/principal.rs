//! The caller for whom a service inside a node writes, so that the node's write audit can name that caller.
//!
//! It only reaches a [`LocalTransport`](crate::LocalTransport). HTTP never sends it: a program cannot write under
//! another name than its token's.

use std::sync::Arc;

tokio::task_local! {
    static PRINCIPAL: Option<AuditPrincipal>;
}

/// A token's name, and the spaces in which writes are recorded under it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditPrincipal {
    name: Arc<str>,
    audited_spaces: Arc<[String]>,
}

impl AuditPrincipal {
    /// The caller `name`, on a node that audits writes to `audited_spaces`.
    pub fn new(name: &str, audited_spaces: Arc<[String]>) -> Self {
        Self { name: name.into(), audited_spaces }
    }

    /// The token's name.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Whether writes to `space` are recorded. Only those are kept out of other callers' batches.
    pub fn is_audited_in(&self, space: &str) -> bool {
        self.audited_spaces.iter().any(|audited| audited == space)
    }

    /// The principal of the enclosing [`run_as_principal`](Self::run_as_principal).
    pub fn current() -> Option<Self> {
        PRINCIPAL.try_with(Clone::clone).ok().flatten()
    }

    /// Runs `work` for `principal`. Tasks that it spawns do not inherit it.
    pub fn run_as_principal<F: Future>(principal: Option<Self>, work: F) -> impl Future<Output = F::Output> {
        PRINCIPAL.scope(principal, work)
    }
}
