//! Formats a schedule's next due times, and those around daylight saving changes.

use crate::times::{Times, at};
use schemars::JsonSchema;
use serde::Serialize;

/// The window around a clock change in which times are shown, in ms.
const AROUND_MS: u64 = 3 * 3_600_000;

/// The maximum number of times shown around a change.
const TIMES_AROUND: usize = 8;

/// The number of clock changes shown.
const CHANGES: usize = 2;

/// A schedule's upcoming times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Preview {
    /// The next due times, in the schedule's zone.
    pub times: Vec<String>,
    /// The next clock changes in that zone.
    pub clock_changes: Vec<Change>,
}

/// A clock change, and the due times around it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ClockChange")]
pub struct Change {
    /// The local time before and after the change.
    pub when: String,
    /// The due times within some hours of it; empty if the schedule is not due then.
    pub times: Vec<String>,
}

pub(crate) fn shown(ms: u64, times: &Times) -> String {
    at(ms, &times.zone()).strftime("%a %Y-%m-%d %H:%M:%S %:z").to_string()
}

fn list(times: &Times, after_ms: u64, until_ms: u64, most: usize) -> Vec<String> {
    let next = std::iter::successors(times.next(after_ms), |last| times.next(*last));
    next.take_while(|ms| *ms <= until_ms).take(most).map(|ms| shown(ms, times)).collect()
}

impl Preview {
    /// The next `count` times after `after_ms`.
    pub(crate) fn new(times: &Times, after_ms: u64, count: usize) -> Self {
        let mut clock_changes = Vec::new();
        let mut from_ms = after_ms;
        while clock_changes.len() < CHANGES
            && matches!(times, Times::Cron(..))
            && let Some(change) = times.clock_change(from_ms)
        {
            from_ms = u64::try_from(change.at.timestamp().as_millisecond()).unwrap_or(u64::MAX);
            let date = change.at.strftime("%a %Y-%m-%d");
            let when = format!("{date}: {} becomes {}", change.before, change.at.strftime("%H:%M"));
            let times = list(times, from_ms.saturating_sub(AROUND_MS), from_ms + AROUND_MS, TIMES_AROUND);
            clock_changes.push(Change { when, times });
        }
        Self { times: list(times, after_ms, u64::MAX, count), clock_changes }
    }
}
