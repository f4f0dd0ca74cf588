//! Notices when a task that openraft started for a group panics.
//!
//! openraft notices a panic when it waits for the task or next sends it something. It does neither for the snapshot builder:
//! a machine that panics while being copied would leave the group waiting for its snapshot for ever, its log growing. So
//! every task inherits the supervisor of the task that spawns it.

use common::error::panic_message;
use futures_util::FutureExt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use tokio::sync::watch;

tokio::task_local! {
    static SUPERVISOR: PanicSupervisor;
}

/// Observes panics of the tasks spawned within [`supervise_spawned_tasks`](Self::supervise_spawned_tasks), and of their descendants.
#[derive(Clone, Debug, Default)]
pub(crate) struct PanicSupervisor {
    wait_for_panic: Arc<watch::Sender<Option<String>>>,
}

impl PanicSupervisor {
    /// Runs `future` so that the tasks it starts are under this supervisor.
    pub(crate) fn supervise_spawned_tasks<F: Future>(
        &self,
        future: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        SUPERVISOR.scope(self.clone(), future)
    }

    /// Resolves with the message of the first panic.
    pub(crate) async fn wait_for_panic(&self) -> String {
        let mut panicked = self.wait_for_panic.subscribe();
        let first = panicked.wait_for(Option::is_some).await.ok().and_then(|first| first.clone());
        first.expect("the sender lives in `self`")
    }

    /// Wraps `future` to run under the current task's supervisor, if there is one.
    pub(super) fn inherit_supervisor<F: Future>(future: F) -> impl Future<Output = F::Output> + use<F> {
        let supervisor = SUPERVISOR.try_with(Self::clone).ok();
        async move {
            let Some(supervisor) = supervisor else { return future.await };
            // State that the panic may have left inconsistent is never used again: the group stops.
            match AssertUnwindSafe(supervisor.supervise_spawned_tasks(future)).catch_unwind().await {
                Ok(output) => output,
                Err(panic) => {
                    let message = panic_message(&*panic).unwrap_or("without a message").to_owned();
                    supervisor
                        .wait_for_panic
                        .send_if_modified(|first| first.is_none() && first.replace(message).is_none());
                    resume_unwind(panic)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::RaftRuntime;
    use openraft::async_runtime::AsyncRuntime;

    /// A panic in a nested task is reported, and that task's own waiters still see it.
    #[tokio::test]
    async fn panics_are_heard_of_however_deep() {
        let supervisor = PanicSupervisor::default();
        let inner = async { RaftRuntime::spawn(async { panic!("{} left", 3) }).await };
        let outer = supervisor.supervise_spawned_tasks(async move { RaftRuntime::spawn(inner).await });
        let inner: Result<(), _> = outer.await.unwrap();
        assert!(inner.unwrap_err().is_panic());
        assert_eq!(supervisor.wait_for_panic().await, "3 left");
    }

    /// A supervisor observes only its own tasks: not another supervisor's, nor unsupervised ones.
    #[tokio::test]
    async fn supervisors_hear_of_their_own_alone() {
        let (one, other) = (PanicSupervisor::default(), PanicSupervisor::default());
        let lost: Result<(), _> =
            one.supervise_spawned_tasks(async { RaftRuntime::spawn(async { panic!("mine") }).await }).await;
        let stray: Result<(), _> = RaftRuntime::spawn(async { panic!("unsupervised") }).await;
        assert!(lost.is_err() && stray.is_err());
        assert_eq!(one.wait_for_panic().now_or_never(), Some("mine".to_owned()));
        assert_eq!(other.wait_for_panic().now_or_never(), None);
    }
}
