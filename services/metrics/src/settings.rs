//! The service's settings: what a node records by itself, how long samples are kept, and how many series are accepted.

use service_host::{ClusterSettings, CustomSetting, Host};
use service_metrics_scrape::{INTERVAL_MS_MAX, INTERVAL_MS_MIN};
use service_series::SeriesStoreConfig;
use std::str::FromStr;
use std::time::Duration;

/// A century, in days.
const DAYS_MAX: u64 = 36_500;

type Days = NumberSetting<1, DAYS_MAX>;
type SeriesCount = NumberSetting<1, 100_000_000>;
type RetentionBytes = NumberSetting<{ 1 << 20 }, { 1 << 50 }>;
type SealAgeMs = NumberSetting<100, 600_000>;
type IntervalMs = NumberSetting<INTERVAL_MS_MIN, INTERVAL_MS_MAX>;

const RECORD_OWN: CustomSetting = CustomSetting::new::<bool>(
    "record_own",
    "true",
    "Whether this node stores its own /metrics, with the label job=\"flotilla\".",
);

const SCRAPE_INTERVAL_MS: CustomSetting = CustomSetting::new::<IntervalMs>(
    "scrape_interval_ms",
    "15000",
    "How often this node records its own metrics and scrapes a target that sets no interval, in ms.",
);

const RAW_DAYS: CustomSetting = CustomSetting::new::<Days>(
    "raw_days",
    "15",
    "How long every sample is kept, in days. The nodes' largest value wins, unless
     `flotilla setting` sets one.",
)
.cluster_wide();

const MINUTE_DAYS: CustomSetting = CustomSetting::new::<Days>(
    "minute_days",
    "730",
    "How long the rollups of a minute are kept, in days.
     The nodes' largest value wins, unless `flotilla setting` sets one.",
)
.cluster_wide();

const HOUR_DAYS: CustomSetting = CustomSetting::new::<Days>(
    "hour_days",
    "3650",
    "How long the rollups of an hour are kept, in days.
     The nodes' largest value wins, unless `flotilla setting` sets one.",
)
.cluster_wide();

const RETENTION_BYTES: CustomSetting = CustomSetting::new::<RetentionBytes>(
    "retention_bytes",
    "10737418240",
    "Most bytes of samples and rollups, before replication. Beyond it the oldest lose resolution, then are deleted.
     The nodes' largest value wins, unless `flotilla setting` sets one.",
).cluster_wide();

const SENDER_SERIES_MAX: CustomSetting = CustomSetting::new::<SeriesCount>(
    "sender_series_max",
    "100000",
    "Most active series of one program at this node; all programs of a sender may have twice as many. More are refused.",
);

const SERIES_MAX: CustomSetting = CustomSetting::new::<SeriesCount>(
    "series_max",
    "1000000",
    "Most active series of all senders at this node. Samples of further series are refused.",
);

const SEAL_AGE_MS: CustomSetting = CustomSetting::new::<SealAgeMs>(
    "seal_age_ms",
    "600000",
    "How long samples may stay in keys before they move to chunk files, in ms. Less saves memory and costs more merges.",
);

pub(crate) fn custom_settings() -> Vec<CustomSetting> {
    vec![
        RECORD_OWN,
        SCRAPE_INTERVAL_MS,
        RAW_DAYS,
        MINUTE_DAYS,
        HOUR_DAYS,
        RETENTION_BYTES,
        SENDER_SERIES_MAX,
        SERIES_MAX,
        SEAL_AGE_MS,
    ]
}

pub(crate) fn records_own(host: &Host) -> bool {
    host.custom_setting(&RECORD_OWN)
}

pub(crate) fn scrape_interval_ms(host: &Host) -> u64 {
    host.custom_setting::<IntervalMs>(&SCRAPE_INTERVAL_MS).0
}

pub(crate) fn store_config(host: &Host) -> SeriesStoreConfig {
    let age = |setting| Duration::from_secs(86_400 * host.custom_setting::<Days>(&setting).0);
    let series = |setting| host.custom_setting::<SeriesCount>(&setting).0 as usize;
    SeriesStoreConfig {
        raw_age: age(RAW_DAYS),
        minute_age: age(MINUTE_DAYS),
        hour_age: age(HOUR_DAYS),
        bytes_max: host.custom_setting::<RetentionBytes>(&RETENTION_BYTES).0,
        sender_series_max: series(SENDER_SERIES_MAX),
        series_max: series(SERIES_MAX),
        seal_age: Duration::from_millis(host.custom_setting::<SealAgeMs>(&SEAL_AGE_MS).0),
    }
}

/// This node's settings, with the cluster's retention.
pub(crate) fn cluster_config(host: &Host, cluster: &ClusterSettings) -> SeriesStoreConfig {
    let age = |setting| Duration::from_secs(cluster.value(&setting).saturating_mul(86_400));
    SeriesStoreConfig {
        raw_age: age(RAW_DAYS),
        minute_age: age(MINUTE_DAYS),
        hour_age: age(HOUR_DAYS),
        bytes_max: cluster.value(&RETENTION_BYTES),
        ..store_config(host)
    }
}

struct NumberSetting<const MIN: u64, const MAX: u64>(u64);

impl<const MIN: u64, const MAX: u64> FromStr for NumberSetting<MIN, MAX> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = text.parse::<u64>().ok().filter(|number| (MIN..=MAX).contains(number));
        number.map(Self).ok_or_else(|| format!("must be a number from {MIN} to {MAX}, not {text:?}"))
    }
}
