//! Failpoints at which tests pause a move or a transaction, or kill its node: just before and after each logged step.
//!
//! They exist in debug builds and with the feature `failpoints`. A test installs a hook that may wait indefinitely. Only the
//! task waits, not its thread, so the node keeps working and can be stopped. Existing failpoint crates block the thread.
//!
//! A test with separate node processes uses a directory of `gates` instead, named in the environment. Nothing else below
//! `main` reads the environment, and release binaries do not have this.

#[cfg(any(debug_assertions, feature = "failpoints"))]
pub mod gates;
mod point;

pub use point::Failpoint;

use proto::{NodeId, ShardId};

#[cfg(any(debug_assertions, feature = "failpoints"))]
pub use enabled::*;

/// Notifies the test that `node` has reached a failpoint for a shard.
#[cfg(any(debug_assertions, feature = "failpoints"))]
pub(crate) async fn hit_failpoint(node: NodeId, shard: ShardId, point: Failpoint) {
    enabled::run_hook(node, shard, point).await;
}

/// Does nothing in this build.
#[cfg(not(any(debug_assertions, feature = "failpoints")))]
pub(crate) async fn hit_failpoint(_: NodeId, _: ShardId, _: Failpoint) {}

/// Forwards the controller's failpoints to the same hook.
#[cfg(any(debug_assertions, feature = "failpoints"))]
pub(super) fn forward_controller_failpoints() {
    enabled::forward_controller_failpoints();
}

/// Does nothing in this build.
#[cfg(not(any(debug_assertions, feature = "failpoints")))]
pub(super) fn forward_controller_failpoints() {}

#[cfg(any(debug_assertions, feature = "failpoints"))]
mod enabled {
    use super::{Failpoint, NodeId, ShardId, gates};
    use futures_util::future::BoxFuture;
    use proto::ControllerChange;
    use shardctrler::failpoint as controller;
    use std::sync::{Arc, PoisonError, RwLock};

    impl Failpoint {
        /// Maps a controller failpoint to its shard and move failpoint.
        fn from_controller_failpoint(
            change: &ControllerChange,
            point: controller::Failpoint,
        ) -> Option<(ShardId, Self)> {
            let is_before = point == controller::Failpoint::Asked;
            let either = |before, after| if is_before { before } else { after };
            match change {
                ControllerChange::ShardMove { shard, .. } => {
                    Some((*shard, either(Self::BeforeStart, Self::StartCommitted)))
                }
                ControllerChange::MoveDone { shard, .. } => {
                    Some((*shard, either(Self::BeforeDone, Self::DoneCommitted)))
                }
                ControllerChange::MoveAborted { shard, .. } => {
                    Some((*shard, either(Self::BeforeAborted, Self::AbortedCommitted)))
                }
                _ => None,
            }
        }
    }

    /// The callback that a test runs at each failpoint.
    pub type FailpointHook = Arc<dyn Fn(NodeId, ShardId, Failpoint) -> BoxFuture<'static, ()> + Send + Sync>;

    /// Shared by the whole process: concurrent tests distinguish their nodes by id.
    static HOOK: RwLock<Option<FailpointHook>> = RwLock::new(None);

    /// Sets or clears the hook that all nodes of this process call at every failpoint.
    pub fn set_hook(hook: Option<FailpointHook>) {
        *HOOK.write().unwrap_or_else(PoisonError::into_inner) = hook;
    }

    pub(super) async fn run_hook(node: NodeId, shard: ShardId, point: Failpoint) {
        let hook = HOOK.read().unwrap_or_else(PoisonError::into_inner).clone();
        match hook {
            Some(hook) => hook(node, shard, point).await,
            None => gates::wait_at_gate(node, shard, point).await,
        }
    }

    pub(super) fn forward_controller_failpoints() {
        controller::set_hook(Arc::new(|node, change, point| {
            let point = Failpoint::from_controller_failpoint(change, point);
            Box::pin(async move {
                if let Some((shard, point)) = point {
                    run_hook(node, shard, point).await;
                }
            })
        }));
    }
}
