//! The state machine of a standalone rule's alerts. It takes the result of a query and the time, and returns what to notify.
//!
//! ```text
//!   inactive ──condition holds──▶ pending ──for long enough──▶ firing ──condition ends──▶ resolved, then inactive
//! ```
//! A series has one alert, whatever is wrong with it. An evaluation that changes no alert leaves the state equal, so that it
//! needs no write: values are recorded only at transitions. Durations use cluster time, which stops while the cluster is down.

#[cfg(test)]
mod tests;

use crate::alert::{Alert, AlertCause, AlertEvent, AlertEventBatch, ResolveReason, to_labels};
use crate::rule::Rule;
use client::ClusterTime;
use common::btree::CollectBTree;
use serde::{Deserialize, Serialize};
use service_recipes::to_json;
use service_series::Labels;
use std::collections::{BTreeMap, HashMap};

/// The most series that a rule tracks, and the most bytes of their labels. The state must fit in one value.
pub(crate) const SERIES_MAX: usize = 500;
pub(crate) const LABELS_BYTES_MAX: usize = 128 << 10;

/// How long the alert of an absent series fires before the series counts as retired.
const ABSENCE_FIRING_MS: u64 = 24 * 3_600_000;

/// After an outage, senders get `absent_for` to return, but no more than this. A failover restarts that wait, so it must be short
/// enough to end.
const ABSENCE_GRACE_MS_MAX: u64 = 600_000;

/// After an outage, a series whose alert fires gets this long to return before the alert resolves.
const RESOLVE_GRACE_MS: u64 = 60_000;

/// The store may be available for this long before that is known.
const AVAILABILITY_LAG_MS: u64 = 10_000;

/// The text of an error may differ each time, so it is replaced no more often than this.
const ERROR_REFRESH_MS: u64 = 60_000;
const ERROR_BYTES_MAX: usize = 1 << 10;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RuleState {
    /// The rule that the alerts belong to. It outlives the rule's own key, so that they can be resolved.
    pub(crate) rule: Rule,
    /// The hash of that rule's stored bytes.
    pub(crate) rule_digest: u64,
    /// The series that have an alert and, with `absent_for`, all others that were seen.
    pub(crate) series: Vec<TrackedSeries>,
    /// Whether further series did not fit.
    pub(crate) is_truncated: bool,
    pub(crate) failure: Option<QueryFailure>,
    /// The cluster time from which `repeat` counts.
    repeated_ms: u64,
    /// The number of the last notification.
    pub(crate) last_number: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct QueryFailure {
    pub(crate) message: String,
    recorded_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct TrackedSeries {
    /// Empty also for the alert that no series arrives at all.
    pub(crate) labels: BTreeMap<String, String>,
    /// `None` while inactive.
    pub(crate) alert: Option<Alert>,
    /// The cluster time since which the query has not returned the series.
    missing_since_ms: Option<u64>,
}

/// The result of a rule's query.
pub(crate) struct Observation {
    pub(crate) series: Vec<(Labels, f64)>,
    /// Whether the query looked back over `absent_for`, so that a missing series has been silent that long already.
    pub(crate) covers_absent_for: bool,
    pub(crate) time: ClusterTime,
    /// For how long the series store is known to have been available.
    pub(crate) available_ms: u64,
}

impl RuleState {
    pub(crate) fn new(rule: Rule, rule_digest: u64, last_number: u64) -> Self {
        Self {
            rule,
            rule_digest,
            series: Vec::new(),
            is_truncated: false,
            failure: None,
            repeated_ms: 0,
            last_number,
        }
    }

    pub(crate) fn is_firing(&self) -> bool {
        self.series.iter().any(|series| series.firing().is_some())
    }

    /// Whether the receivers know of an alert that fires.
    pub(crate) fn is_announced(&self) -> bool {
        self.series.iter().any(|series| series.firing().is_some_and(|alert| !alert.is_withheld))
    }

    /// As [`observe`](Self::observe), but it withholds the news about the series that are silenced, and releases it later.
    pub(crate) fn observe_with_silences(
        &mut self,
        seen: &Observation,
        is_silenced: impl Fn(&BTreeMap<String, String>) -> bool,
    ) -> AlertEventBatch {
        let announced = self.announced_events(None).into_iter().map(|event| event.labels).collect_set();
        let mut batch = self.observe(seen);
        batch.events.retain(|event| {
            announced.contains(&event.labels) && (event.resolved.is_some() || !is_silenced(&event.labels))
        });
        for series in self.series.iter_mut().filter(|series| !announced.contains(&series.labels)) {
            let Some(alert) = series.alert.as_mut().filter(|alert| alert.is_firing) else { continue };
            alert.is_withheld = is_silenced(&series.labels);
            if !alert.is_withheld {
                batch.events.extend(series.event(None));
                batch.is_repeat = false;
            }
        }
        batch
    }

    /// Advances every alert.
    pub(crate) fn observe(&mut self, seen: &Observation) -> AlertEventBatch {
        let (was_firing, now_ms) = (self.is_firing(), seen.time.earliest_ms());
        let mut values: HashMap<&Labels, f64> =
            seen.series.iter().map(|(labels, value)| (labels, *value)).collect();
        let mut events = Vec::new();
        for before in std::mem::take(&mut self.series) {
            let after = before.advance(&self.rule, values.remove(&to_labels(&before.labels)), seen);
            events.extend(before.event_for(&after));
            self.series.extend(after.ok().filter(|after| after.is_needed(&self.rule)));
        }
        let untracked = seen.series.iter().filter(|(labels, _)| values.contains_key(labels));
        events.extend(self.track_new_series(untracked, seen));
        self.failure = None;
        if !was_firing && self.is_firing() {
            self.repeated_ms = now_ms;
        }
        let is_repeat_due = self.rule.repeat.is_some_and(|repeat| now_ms >= self.repeated_ms + repeat.ms);
        if events.is_empty() && is_repeat_due && self.is_firing() {
            self.repeated_ms = now_ms;
            return AlertEventBatch { events: self.announced_events(None), is_repeat: true };
        }
        AlertEventBatch { events, is_repeat: false }
    }

    /// Records that the query failed. The alerts stay as they are, since nothing is known about them.
    pub(crate) fn fail(&mut self, message: &str, time: ClusterTime) {
        let message = &message[..message.floor_char_boundary(ERROR_BYTES_MAX)];
        let is_current = |known: &QueryFailure| {
            known.message == message || !time.has_passed(known.recorded_ms + ERROR_REFRESH_MS)
        };
        if !self.failure.as_ref().is_some_and(is_current) {
            self.failure =
                Some(QueryFailure { message: message.to_owned(), recorded_ms: time.earliest_ms() });
        }
    }

    /// Resolves all alerts, because their rule is gone.
    pub(crate) fn resolve_all(&mut self, reason: ResolveReason) -> AlertEventBatch {
        let events = self.announced_events(Some(reason));
        self.series.clear();
        AlertEventBatch { events, is_repeat: false }
    }

    /// An event for each alert that fires and is not withheld.
    pub(crate) fn announced_events(&self, resolved: Option<ResolveReason>) -> Vec<AlertEvent> {
        let events = self.series.iter().filter_map(|series| series.firing_event(resolved));
        events.filter(|event| !event.alert.is_withheld).collect()
    }

    /// Tracked series keep their places, so the limits never resolve an alert.
    fn track_new_series<'a>(
        &mut self,
        untracked: impl Iterator<Item = &'a (Labels, f64)>,
        seen: &Observation,
    ) -> Vec<AlertEvent> {
        let (rule, tracked) = (&self.rule, self.series.len());
        let mut bytes: usize = self.series.iter().map(|series| to_json(&series.labels).len()).sum();
        self.is_truncated = false;
        for (labels, value) in
            untracked.filter(|(_, value)| rule.absent_for.is_some() || cause_of(rule, *value).is_some())
        {
            let labels = labels.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect_map();
            bytes += to_json(&labels).len();
            if self.series.len() >= SERIES_MAX || bytes > LABELS_BYTES_MAX {
                self.is_truncated = true;
                break;
            }
            self.series.push(
                TrackedSeries { labels, ..TrackedSeries::default() }.with_value(rule, *value, seen.time),
            );
        }
        if self.series.is_empty() && seen.series.is_empty() {
            self.series.extend(TrackedSeries::default().advance(rule, None, seen));
        }
        self.series[tracked..].iter().filter_map(|series| series.firing_event(None)).collect()
    }
}

impl TrackedSeries {
    fn firing(&self) -> Option<&Alert> {
        self.alert.as_ref().filter(|alert| alert.is_firing)
    }

    fn firing_event(&self, resolved: Option<ResolveReason>) -> Option<AlertEvent> {
        self.firing().and_then(|_| self.event(resolved))
    }

    /// Also for an alert that is pending.
    pub(crate) fn event(&self, resolved: Option<ResolveReason>) -> Option<AlertEvent> {
        Some(AlertEvent {
            labels: self.labels.clone(),
            alert: self.alert.clone()?,
            resolved,
            annotations: None,
        })
    }

    fn is_needed(&self, rule: &Rule) -> bool {
        self.alert.is_some() || rule.absent_for.is_some()
    }

    /// The event for the step from this state to `after`, if it is to be notified.
    fn event_for(&self, after: &Result<Self, ResolveReason>) -> Option<AlertEvent> {
        match after.as_ref().map(|after| (after, after.firing())) {
            Err(reason) => self.firing_event(Some(*reason)),
            Ok((_, None)) => self.firing_event(Some(ResolveReason::Recovered)),
            Ok((_, Some(alert))) if self.firing().is_some_and(|before| before.cause == alert.cause) => None,
            Ok((after, Some(_))) => after.firing_event(None),
        }
    }

    /// The next state, or the reason to stop tracking the series.
    fn advance(&self, rule: &Rule, value: Option<f64>, seen: &Observation) -> Result<Self, ResolveReason> {
        match (value, rule.absent_for) {
            (Some(value), _) => Ok(self.with_value(rule, value, seen.time)),
            (None, Some(_)) if self.labels.is_empty() && !seen.series.is_empty() => {
                Err(ResolveReason::Recovered)
            }
            (None, Some(absent_for)) => self.with_absence(rule, absent_for.ms, seen),
            (None, None) if self.is_in_grace(seen) => Ok(self.clone()),
            (None, None) if !rule.has_range() => Err(ResolveReason::Recovered),
            (None, None) => Err(ResolveReason::Vanished),
        }
    }

    /// Whether the alert fires, and its series may be missing only because its sender is not back from an outage.
    fn is_in_grace(&self, seen: &Observation) -> bool {
        let Some(alert) = self.firing() else { return false };
        // A plain condition also recovers by missing, so it waits only if it fired before the outage. Samples age in Unix time.
        let firing_ms = seen.time.agreed_unix_ms().saturating_sub(alert.since_unix_ms);
        let predates_outage = firing_ms > seen.available_ms + AVAILABILITY_LAG_MS;
        seen.available_ms < RESOLVE_GRACE_MS && (alert.cause != AlertCause::Matched || predates_outage)
    }

    fn with_value(&self, rule: &Rule, value: f64, time: ClusterTime) -> Self {
        let alert = cause_of(rule, value).map(|cause| {
            // Time that a series was absent does not count towards `for`.
            let before =
                self.alert.as_ref().filter(|alert| alert.is_firing || alert.cause != AlertCause::Absent);
            let since_ms = before.map_or(time.earliest_ms(), |alert| alert.since_ms);
            let is_due = rule.pending_ms() == 0 || time.has_passed(since_ms + rule.pending_ms());
            Alert::following(before, cause, Some(value), is_due, time)
        });
        Self { labels: self.labels.clone(), alert, missing_since_ms: None }
    }

    fn with_absence(
        &self,
        rule: &Rule,
        absent_for_ms: u64,
        seen: &Observation,
    ) -> Result<Self, ResolveReason> {
        let since_ms = self.missing_since_ms.unwrap_or(seen.time.earliest_ms());
        // A new rule gives its first series the whole time to arrive.
        let is_whole_rule = self.labels.is_empty();
        let wait_ms = if seen.covers_absent_for && !is_whole_rule { 0 } else { absent_for_ms };
        let due_ms = since_ms + wait_ms + rule.pending_ms();
        let is_notified = self.firing().is_some_and(|alert| alert.cause == AlertCause::Absent);
        if is_notified && !is_whole_rule && seen.time.has_passed(due_ms + ABSENCE_FIRING_MS) {
            return Err(ResolveReason::Forgotten);
        }
        let is_due =
            seen.time.has_passed(due_ms) && seen.available_ms >= absent_for_ms.min(ABSENCE_GRACE_MS_MAX);
        let alert = match self.firing() {
            Some(alert) if !is_due => alert.clone(),
            _ => Alert::following(self.alert.as_ref(), AlertCause::Absent, None, is_due, seen.time),
        };
        Ok(Self { labels: self.labels.clone(), alert: Some(alert), missing_since_ms: Some(since_ms) })
    }
}

/// NaN is within any range, as it passes no comparison in PromQL.
fn cause_of(rule: &Rule, value: f64) -> Option<AlertCause> {
    if rule.min.is_some_and(|min| value < min) {
        Some(AlertCause::BelowMin)
    } else if rule.max.is_some_and(|max| value > max) {
        Some(AlertCause::AboveMax)
    } else {
        (!rule.has_range() && rule.absent_for.is_none()).then_some(AlertCause::Matched)
    }
}
