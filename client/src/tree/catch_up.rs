//! Waits for a replica that is behind.
//!
//! A follower learns of a commit a few milliseconds after the write's reply. Asking the leader takes two round trips, which is
//! faster on some networks and much slower on others, so both are tried.

use super::error::TreeError;
use super::handle::Tree;
use futures_util::FutureExt;
use futures_util::future::select;
use proto::Consistency;
use std::time::Duration;
use trees::TreeState;

/// The pauses between looks at the replica. Together they outlast the longest delay of a commit notice.
const POLL_PAUSES_MS: [u64; 9] = [1, 1, 1, 2, 2, 4, 8, 16, 16];

impl Tree {
    /// The state of the replica for stale reads once that `is_recent`, or else the present state.
    #[doc(hidden)]
    pub async fn catch_up(
        &self,
        is_recent: &(dyn Fn(&TreeState) -> bool + Sync),
    ) -> Result<TreeState, TreeError> {
        // Each poll of another handle would ask the leader too.
        if !matches!(self.client.options.consistency, Consistency::Stale { .. }) {
            return self.state().await;
        }
        let polling = async {
            for pause_ms in POLL_PAUSES_MS {
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                if let Ok(state) = self.state().await
                    && is_recent(&state)
                {
                    return Ok::<_, TreeError>(state);
                }
            }
            std::future::pending().await
        };
        let confirmed = self.monotonic();
        select(confirmed.state().boxed(), polling.boxed()).await.factor_first().0
    }
}
