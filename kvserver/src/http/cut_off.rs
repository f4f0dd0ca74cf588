//! Ends the node's own requests and watches when it is [cut off](crate::cut_off). The service host does that for services.

use crate::cut_off::CUT_OFF_REASON;
use crate::service::{FreshnessCheck, WatchNotification, WatchStream};
use futures_util::future::BoxFuture;
use proto::{Code, Error, FailureOutcome};
use tokio::sync::watch;

/// Whether the node is cut off.
#[derive(Clone)]
pub(crate) struct CutOffSignal(pub(super) watch::Receiver<bool>);

impl CutOffSignal {
    pub(crate) fn is_cut_off(&self) -> bool {
        *self.0.borrow()
    }

    /// Resolves once the node is cut off, with the error for a request of this outcome.
    pub(crate) async fn wait_for_error(&self, outcome: FailureOutcome) -> Error {
        if self.0.clone().wait_for(|is_cut_off| *is_cut_off).await.is_err() {
            // Nothing monitors this node.
            std::future::pending::<()>().await;
        }
        cut_off_error(outcome)
    }

    /// `watch`, which fails instead of waiting once the node is cut off.
    pub(crate) fn limit_watch(&self, watch: Box<dyn WatchStream>) -> Box<dyn WatchStream> {
        Box::new(WatchUntilCutOff { watch, signal: self.clone() })
    }
}

pub(crate) fn cut_off_error(outcome: FailureOutcome) -> Error {
    Error { code: Code::Unavailable, outcome, message: format!("{CUT_OFF_REASON}; use another node") }
}

struct WatchUntilCutOff {
    watch: Box<dyn WatchStream>,
    signal: CutOffSignal,
}

impl WatchStream for WatchUntilCutOff {
    fn next(&mut self) -> BoxFuture<'_, Result<WatchNotification, Error>> {
        let (next, signal) = (self.watch.next(), &self.signal);
        Box::pin(async move {
            tokio::select! {
                biased;
                notification = next => notification,
                error = signal.wait_for_error(FailureOutcome::None) => Err(error),
            }
        })
    }

    fn token(&self) -> String {
        self.watch.token()
    }

    fn freshness_check(&self) -> Option<FreshnessCheck> {
        self.watch.freshness_check()
    }
}
