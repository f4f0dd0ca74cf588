//! The settings of consumer groups, under the names that Kafka's brokers give them.

use service_host::{CustomSetting, Host};
use std::num::NonZeroU32;

const INITIAL_REBALANCE_DELAY: CustomSetting = CustomSetting::new::<u32>(
    "group_initial_rebalance_delay_ms",
    "250",
    "How long an empty group waits for more members after each one that joins. Raise it if many consumers start together.",
);

const MIN_SESSION_TIMEOUT: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "group_min_session_timeout_ms",
    "6000",
    "The shortest session timeout that a consumer may ask for. Shorter ones find dead consumers sooner, with more heartbeats.",
);

const MAX_SIZE: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "group_max_size",
    "1000",
    "The most members of a consumer group. Their subscriptions and assignments must also fit one value of 1 MiB.",
);

const CONSUMER_SESSION_TIMEOUT: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "group_consumer_session_timeout_ms",
    "45000",
    "The session timeout of members with group.protocol=consumer. A shorter one moves a dead member's partitions sooner.",
);

const CONSUMER_HEARTBEAT_INTERVAL: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "group_consumer_heartbeat_interval_ms",
    "5000",
    "The heartbeat interval of members with group.protocol=consumer, capped at a third of their session timeout.
     A shorter one speeds up rebalances and finds new topics sooner.",
);

pub(super) const OFFSETS_RETENTION: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "offsets_retention_minutes",
    "10080",
    "How long a group without members keeps an offset that is not committed again. Raise it for consumers that run rarely.
     The nodes' longest value wins, unless `flotilla setting` sets one.",
).cluster_wide();

/// The settings that the service declares for its groups.
pub(crate) const SETTINGS: [CustomSetting; 6] = [
    INITIAL_REBALANCE_DELAY,
    MIN_SESSION_TIMEOUT,
    MAX_SIZE,
    CONSUMER_SESSION_TIMEOUT,
    CONSUMER_HEARTBEAT_INTERVAL,
    OFFSETS_RETENTION,
];

/// The values of [`SETTINGS`].
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupSettings {
    pub initial_rebalance_delay_ms: u64,
    pub min_session_timeout_ms: u32,
    pub max_size: usize,
    pub consumer_session_timeout_ms: u32,
    pub consumer_heartbeat_interval_ms: u32,
    /// This node's value, which only paces its sweeps.
    pub offsets_retention_ms: u64,
}

impl GroupSettings {
    pub(super) fn of(host: &Host) -> Self {
        let positive = |setting: &CustomSetting| host.custom_setting::<NonZeroU32>(setting).get();
        let consumer_session_timeout_ms = positive(&CONSUMER_SESSION_TIMEOUT);
        Self {
            initial_rebalance_delay_ms: host.custom_setting::<u32>(&INITIAL_REBALANCE_DELAY).into(),
            min_session_timeout_ms: positive(&MIN_SESSION_TIMEOUT),
            max_size: positive(&MAX_SIZE) as usize,
            consumer_session_timeout_ms,
            consumer_heartbeat_interval_ms: positive(&CONSUMER_HEARTBEAT_INTERVAL)
                .min(consumer_session_timeout_ms.div_ceil(3)),
            offsets_retention_ms: u64::from(positive(&OFFSETS_RETENTION)) * 60_000,
        }
    }
}
