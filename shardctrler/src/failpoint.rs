//! Failpoints at which tests pause or kill the controller's leader: just before it proposes a command, and after the commit
//! but before the reply.
//!
//! They exist in debug builds and with the feature `failpoints`. The leader calls the installed hook at each failpoint, and
//! delays the reply until the hook returns.

/// The stage that a command has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failpoint {
    /// The leader has received the command and not proposed it.
    Asked,
    /// The command is applied, and the caller has no reply yet.
    Committed,
}

#[cfg(any(debug_assertions, feature = "failpoints"))]
pub use enabled::*;

/// Calls the hook when the leader `node` reaches `point` with a change.
#[cfg(any(debug_assertions, feature = "failpoints"))]
pub(crate) async fn hit_failpoint(node: proto::NodeId, change: &proto::ControllerChange, point: Failpoint) {
    enabled::pause_at_failpoint(node, change, point).await;
}

/// Does nothing in this build.
#[cfg(not(any(debug_assertions, feature = "failpoints")))]
pub(crate) async fn hit_failpoint(_: proto::NodeId, _: &proto::ControllerChange, _: Failpoint) {}

#[cfg(any(debug_assertions, feature = "failpoints"))]
mod enabled {
    use super::Failpoint;
    use proto::{ControllerChange, NodeId};
    use std::pin::Pin;
    use std::sync::{Arc, PoisonError, RwLock};

    /// The future that the leader awaits at a failpoint.
    pub type Hold = Pin<Box<dyn Future<Output = ()> + Send>>;

    /// The callback for each failpoint.
    pub type FailpointHook = Arc<dyn Fn(NodeId, &ControllerChange, Failpoint) -> Hold + Send + Sync>;

    /// One for the whole process.
    static HOOK: RwLock<Option<FailpointHook>> = RwLock::new(None);

    /// Installs `hook` for all nodes of this process.
    pub fn set_hook(hook: FailpointHook) {
        *HOOK.write().unwrap_or_else(PoisonError::into_inner) = Some(hook);
    }

    pub(super) async fn pause_at_failpoint(node: NodeId, change: &ControllerChange, point: Failpoint) {
        let hook = HOOK.read().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(hook) = hook {
            hook(node, change, point).await;
        }
    }
}
