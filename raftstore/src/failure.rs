//! The reason why a node must stop: set by the first component that detects it, read by the host's user.

use crate::error::FatalNodeError;
use tokio::sync::watch;

/// See the [module](self). Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct FatalErrorSignal(watch::Sender<Option<FatalNodeError>>);

impl FatalErrorSignal {
    /// Creates a signal with no failure.
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    /// Reports that the node must stop; the first reason is kept.
    pub(crate) fn report_fatal(&self, fatal: FatalNodeError) {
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
    pub(crate) async fn wait(&self) -> FatalNodeError {
        let mut failure = self.0.subscribe();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.expect("the sender lives in `self`")
    }
}
