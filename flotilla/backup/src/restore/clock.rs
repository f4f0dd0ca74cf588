//! Keeps the time between a backup and its restore from aging the data.
//!
//! A new cluster continues from the backup's cluster time, which is all that most services need. An existing cluster keeps its
//! own, on which its keys depend. Either way, the [plans](service_host::RestorePlan) account for the gap that remains.

use crate::error::Result;
use client::Client;
use service_host::dataset::ViewTime;
use service_host::{CLOCK_KEY, CLOCK_SPACE, RestoreGap, RestoreTarget, set_cluster_time};
use service_recipes::missing_space_as_empty;

/// Sets the clock of a new cluster, or of one that has not used its own, to the time at which the backup was `taken`.
pub(super) async fn restore_cluster_time(taken: ViewTime, target: RestoreTarget, is_new: bool) -> Result<()> {
    let clock = target.client.space(CLOCK_SPACE);
    if is_new || missing_space_as_empty(clock.get(CLOCK_KEY).await)?.is_none() {
        set_cluster_time(target, taken.cluster_ms).await?;
    }
    Ok(())
}

pub(super) async fn gap_until_now(taken: ViewTime, client: &Client) -> Result<RestoreGap> {
    let now = client.fetch_uncached_time().await?;
    Ok(RestoreGap::new(taken.cluster_ms..now.latest_ms(), taken.unix_ms..now.agreed_unix_ms()))
}
