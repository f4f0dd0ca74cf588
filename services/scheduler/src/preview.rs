//! The next times of a schedule as people read them, with what happens where clocks are changed.

use crate::times::{Times, at};
use schemars::JsonSchema;
use serde::Serialize;

/// How far around a change of clocks times are shown, in ms.
const AROUND_MS: u64 = 3 * 3_600_000;

/// So many times around a change are shown.
const TIMES_AROUND: usize = 8;

/// So many changes of clocks are shown.
const CHANGES: usize = 2;

/// What comes next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Preview {
    /// The next times, as clocks in the schedule's zone show them.
    pub times: Vec<String>,
    /// The next changes of clocks in that zone.
    pub clock_changes: Vec<Change>,
}

/// A change of clocks, and the times around it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ClockChange")]
pub struct Change {
    /// What clocks show then, before and after.
    pub when: String,
    /// Times some hours before and after it; none where the schedule is not due then.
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
    /// The next `count` times after that moment.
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
