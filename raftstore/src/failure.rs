//! Why a node must stop, once it must: noted by the first part that finds out, read by the host's user.

use crate::error::Fatal;
use tokio::sync::watch;

/// See the [module](self). Clones are one.
#[derive(Clone, Debug)]
pub(crate) struct Failure(watch::Sender<Option<Fatal>>);

impl Failure {
    /// Nothing has failed yet.
    pub(crate) fn none() -> Self {
        Self(watch::Sender::new(None))
    }

    /// The node must stop; the first reason stays.
    pub(crate) fn note(&self, fatal: Fatal) {
        let is_first = self.0.send_if_modified(|reason| {
            let is_first = reason.is_none();
            if is_first {
                *reason = Some(fatal.clone());
            }
            is_first
        });
        if is_first {
            tracing::error!(%fatal, "node must stop");
        }
    }

    /// Resolves with the reason once the node must stop.
    pub(crate) async fn noted(&self) -> Fatal {
        let mut failure = self.0.subscribe();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.expect("the sender lives in `self`")
    }
}
