//! The settings under `services.logs`.

use service_host::{ClusterSettings, CustomSetting, Host};
use service_lines::LineStoreConfig;
use std::num::{NonZeroU32, NonZeroU64};
use std::time::Duration;

pub(crate) const RECORD_OWN: CustomSetting = CustomSetting::new::<bool>(
    "record_own",
    "true",
    "Whether this node stores its own log, from the level info up, as the program `flotilla` on the host `node-N`.",
);

const RETENTION_DAYS: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "retention_days",
    "30",
    "How long lines are kept after their arrival. The nodes' longest value wins, unless `flotilla setting` sets one.",
).cluster_wide();

const RETENTION_BYTES: CustomSetting = CustomSetting::new::<NonZeroU64>(
    "retention_bytes",
    "10737418240",
    "The most compressed bytes of one replica of all lines; the oldest go first. The nodes' largest value wins, unless
     `flotilla setting` sets one.",
).cluster_wide();

const SENDER_LINES_PER_SECOND_MAX: CustomSetting = CustomSetting::new::<u64>(
    "sender_lines_per_second_max",
    "500000",
    "The rate at which this node accepts lines from one program of a sender; 0 for no limit. Long lines count once per
     256 bytes. All programs of a sender together may send twice as much.",
);

const SEAL_AGE_MS: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "seal_age_ms",
    "600000",
    "How long lines may stay in keys before they move to chunk files, in ms. Less saves memory and costs more merges.",
);

pub(crate) fn custom_settings() -> Vec<CustomSetting> {
    vec![RECORD_OWN, RETENTION_DAYS, RETENTION_BYTES, SENDER_LINES_PER_SECOND_MAX, SEAL_AGE_MS]
}

/// This node's settings, with the cluster's retention.
pub(crate) async fn config_for_deletion(host: &Host) -> Result<LineStoreConfig, proto::Error> {
    let cluster = ClusterSettings::for_deletion(host).await?;
    Ok(LineStoreConfig {
        retention_age: Duration::from_secs(cluster.value(&RETENTION_DAYS).saturating_mul(86_400)),
        retention_bytes: cluster.value(&RETENTION_BYTES),
        ..store_config(host)
    })
}

pub(crate) fn store_config(host: &Host) -> LineStoreConfig {
    LineStoreConfig {
        retention_age: Duration::from_secs(host.custom_setting::<u64>(&RETENTION_DAYS) * 86_400),
        retention_bytes: host.custom_setting(&RETENTION_BYTES),
        sender_lines_per_second_max: host.custom_setting(&SENDER_LINES_PER_SECOND_MAX),
        seal_age: Duration::from_millis(host.custom_setting(&SEAL_AGE_MS)),
    }
}
