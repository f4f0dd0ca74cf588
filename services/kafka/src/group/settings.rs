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

pub(super) const OFFSETS_RETENTION: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "offsets_retention_minutes",
    "10080",
    "How long a group without members keeps an offset that is not committed again. Raise it for consumers that run rarely.
     The nodes' longest value wins, unless `flotilla setting` sets one.",
).cluster_wide();

/// The settings that the service declares for its groups.
pub(crate) const SETTINGS: [CustomSetting; 4] =
    [INITIAL_REBALANCE_DELAY, MIN_SESSION_TIMEOUT, MAX_SIZE, OFFSETS_RETENTION];

/// The values of [`SETTINGS`].
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupSettings {
    pub initial_rebalance_delay_ms: u64,
    pub min_session_timeout_ms: u32,
    pub max_size: usize,
    /// This node's value, which only paces its sweeps.
    pub offsets_retention_ms: u64,
}

impl GroupSettings {
    pub(super) fn of(host: &Host) -> Self {
        let positive = |setting| host.custom_setting::<NonZeroU32>(setting).get();
        Self {
            initial_rebalance_delay_ms: host.custom_setting::<u32>(&INITIAL_REBALANCE_DELAY).into(),
            min_session_timeout_ms: positive(&MIN_SESSION_TIMEOUT),
            max_size: positive(&MAX_SIZE) as usize,
            offsets_retention_ms: u64::from(positive(&OFFSETS_RETENTION)) * 60_000,
        }
    }
}
