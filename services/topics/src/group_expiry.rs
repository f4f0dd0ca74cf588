//! The task that indexes consumer groups by topic, and expires those that commit over HTTP.

use service_host::{ClusterSettings, CustomSetting, Failure, Host};
use service_partitions::{Error, GroupIndex, Log};
use std::convert::Infallible;
use std::num::NonZeroU32;
use std::time::Duration;
use tokio::time::sleep;

pub(crate) const OFFSETS_RETENTION: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "offsets_retention_minutes",
    "10080",
    "How long a group keeps its offsets after its last commit over HTTP. Raise it for consumers that run rarely.
     The nodes' longest value wins, unless `flotilla setting` sets one.",
)
.cluster_wide();

const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(600);

pub(crate) async fn maintain_groups(host: Host) -> Result<(), Failure> {
    let log = Log::of(&host);
    tokio::select! {
        biased;
        never = log.groups().follow_offsets(host.node()) => match never {},
        never = sweep_forever(&host, log.groups()) => match never {},
    }
}

async fn sweep_forever(host: &Host, groups: &GroupIndex) -> Infallible {
    let retention = Duration::from_secs(60) * host.custom_setting::<NonZeroU32>(&OFFSETS_RETENTION).get();
    loop {
        sleep(SWEEP_INTERVAL_MAX.min(retention / 4)).await;
        if let Err(error) = sweep(host, groups).await {
            tracing::debug!(%error, "the expiry of consumer groups is retried");
        }
    }
}

async fn sweep(host: &Host, groups: &GroupIndex) -> Result<(), Error> {
    if !groups.is_maintained_by(host.node()).await? {
        return Ok(());
    }
    let retention_ms = async {
        Ok(ClusterSettings::for_deletion(host).await?.value(&OFFSETS_RETENTION).saturating_mul(60_000))
    };
    groups.expire(retention_ms).await?;
    groups.index_all_offsets().await
}
