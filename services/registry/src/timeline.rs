//! The health of one instance or service in each minute of an hour.

use serde::{Deserialize, Serialize};
use service_registry_engine::HealthStatus;

/// The length of a timeline.
pub(crate) const MINUTES: usize = 60;

pub(crate) const MINUTE_MS: u64 = 60_000;

/// The worst that was seen in a minute. Of two observations, the greater counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MinuteHealth {
    Unknown,
    Unregistered,
    Registered(HealthStatus),
}

impl From<Option<HealthStatus>> for MinuteHealth {
    fn from(health: Option<HealthStatus>) -> Self {
        health.map_or(Self::Unregistered, Self::Registered)
    }
}

/// The oldest minute first. In JSON it is a string with one letter per minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) struct HealthTimeline(pub(crate) [MinuteHealth; MINUTES]);

impl Default for HealthTimeline {
    fn default() -> Self {
        Self([MinuteHealth::Unknown; MINUTES])
    }
}

impl HealthTimeline {
    /// Adds an observation to the last minute.
    pub(crate) fn record(&mut self, health: MinuteHealth) {
        self.0[MINUTES - 1] = self.0[MINUTES - 1].max(health);
    }

    /// Moves the end from the minute `from` to the minute `to`. Minutes that enter the hour are unknown.
    pub(crate) fn shifted(self, from: u64, to: u64) -> Self {
        let (mut shifted, distance) = (Self::default(), from.abs_diff(to).min(MINUTES as u64) as usize);
        match from <= to {
            true => shifted.0[..MINUTES - distance].copy_from_slice(&self.0[distance..]),
            false => shifted.0[distance..].copy_from_slice(&self.0[..MINUTES - distance]),
        }
        shifted
    }

    /// Adds the observations of a timeline with the same end.
    pub(crate) fn merge(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own = other.max(*own));
    }

    pub(crate) fn was_registered(&self) -> bool {
        self.0.iter().any(|minute| matches!(minute, MinuteHealth::Registered(_)))
    }
}

impl From<HealthTimeline> for String {
    fn from(timeline: HealthTimeline) -> Self {
        Self::from_iter(timeline.0.map(|minute| match minute {
            MinuteHealth::Unknown => '?',
            MinuteHealth::Unregistered => '-',
            MinuteHealth::Registered(HealthStatus::Passing) => 'p',
            MinuteHealth::Registered(HealthStatus::Warning) => 'w',
            MinuteHealth::Registered(HealthStatus::Critical) => 'c',
        }))
    }
}

impl From<String> for HealthTimeline {
    fn from(letters: String) -> Self {
        Self(std::array::from_fn(|minute| match letters.as_bytes().get(minute) {
            Some(b'-') => MinuteHealth::Unregistered,
            Some(b'p') => MinuteHealth::Registered(HealthStatus::Passing),
            Some(b'w') => MinuteHealth::Registered(HealthStatus::Warning),
            Some(b'c') => MinuteHealth::Registered(HealthStatus::Critical),
            _ => MinuteHealth::Unknown,
        }))
    }
}
