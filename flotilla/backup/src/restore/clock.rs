//! Keeps the time between a backup and its restore from aging the data.
//!
//! A new cluster continues from the backup's cluster time, which is all that most services need. An existing cluster keeps its
//! own, on which its keys depend. Either way, the [plans](service_host::RestorePlan) account for the gap that remains.

use crate::error::Error;
use client::Client;
use service_host::{
    CLOCK_KEY, CLOCK_SPACE, RestoreGap, RestoreTarget, cluster_time_of_backup_ms, set_cluster_time,
};
use service_recipes::missing_space_as_empty;

/// The moment of a backup.
#[derive(Clone, Copy, Debug)]
pub(super) struct BackupMoment {
    unix_ms: u64,
    cluster_ms: u64,
}

impl BackupMoment {
    /// `None` if the backup's cluster had no `clock`, and so stored no time by it.
    pub(super) fn new(taken_ms: u64, clock: Option<&[u8]>) -> Option<Self> {
        let cluster_ms = cluster_time_of_backup_ms(clock?, taken_ms).unwrap_or(taken_ms);
        Some(Self { unix_ms: taken_ms, cluster_ms })
    }

    /// Sets the clock of a new cluster, or of one that has not used its own.
    pub(super) async fn restore_cluster_time(self, target: RestoreTarget, is_new: bool) -> Result<(), Error> {
        let clock = target.client.space(CLOCK_SPACE);
        if is_new || missing_space_as_empty(clock.get(CLOCK_KEY).await)?.is_none() {
            set_cluster_time(target, self.cluster_ms).await?;
        }
        Ok(())
    }

    pub(super) async fn gap_until_now(self, client: &Client) -> Result<RestoreGap, Error> {
        let now = client.fetch_uncached_time().await?;
        Ok(RestoreGap::new(self.cluster_ms..now.latest_ms(), self.unix_ms..now.agreed_unix_ms()))
    }
}
