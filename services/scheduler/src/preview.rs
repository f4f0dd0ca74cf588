//! Formats a schedule's next due times, and those around daylight saving changes.

use crate::times::{ParsedTrigger, to_zoned};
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
#[schemars(rename = "Preview")]
pub struct SchedulePreview {
    /// The next due times, in the schedule's zone.
    pub times: Vec<String>,
    /// The next clock changes in that zone.
    pub clock_changes: Vec<ClockChangePreview>,
}

/// A clock change, and the due times around it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ClockChange")]
pub struct ClockChangePreview {
    /// The local time before and after the change.
    pub when: String,
    /// The due times within some hours of it; empty if the schedule is not due then.
    pub times: Vec<String>,
}

pub(crate) fn format_local_time(ms: u64, times: &ParsedTrigger) -> String {
    to_zoned(ms, &times.display_time_zone()).strftime("%a %Y-%m-%d %H:%M:%S %:z").to_string()
}

fn format_due_times(times: &ParsedTrigger, after_ms: u64, until_ms: u64, most: usize) -> Vec<String> {
    let next = std::iter::successors(times.next_due_ms(after_ms), |last| times.next_due_ms(*last));
    next.take_while(|ms| *ms <= until_ms).take(most).map(|ms| format_local_time(ms, times)).collect()
}

impl SchedulePreview {
    /// The next `count` times after `after_ms`.
    pub(crate) fn new(times: &ParsedTrigger, after_ms: u64, count: usize) -> Self {
        let mut clock_changes = Vec::new();
        let mut from_ms = after_ms;
        while clock_changes.len() < CHANGES
            && matches!(times, ParsedTrigger::Cron(..))
            && let Some(change) = times.next_clock_change(from_ms)
        {
            from_ms = u64::try_from(change.at.timestamp().as_millisecond()).unwrap_or(u64::MAX);
            let date = change.at.strftime("%a %Y-%m-%d");
            let when = format!("{date}: {} becomes {}", change.before, change.at.strftime("%H:%M"));
            let times =
                format_due_times(times, from_ms.saturating_sub(AROUND_MS), from_ms + AROUND_MS, TIMES_AROUND);
            clock_changes.push(ClockChangePreview { when, times });
        }
        Self { times: format_due_times(times, after_ms, u64::MAX, count), clock_changes }
    }
}
