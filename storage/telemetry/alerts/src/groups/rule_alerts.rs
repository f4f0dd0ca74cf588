//! The state machine of the alerts of a group's rule. It takes the result of a query and the time, and returns what to notify.
//!
//! ```text
//!   returned ──▶ pending ──`for`──▶ firing ──not returned for `keep_firing_for`──▶ resolved
//! ```
//! An alert is identified by its final labels. It is *announced* once its receivers have been told that it fires.

#[cfg(test)]
mod tests;

use super::schedule::RoundTime;
use crate::alert::{Alert, AlertEvent, AlertEventBatch, ResolveReason, format_value};
use crate::rule::Destination;
use crate::rule_file::GroupRule;
use serde::{Deserialize, Serialize};
use service_recipes::to_json;
use std::collections::BTreeMap;

/// The most bytes of a rule's alerts. They and two outboxes must fit in one transaction.
pub(crate) const STATE_BYTES_MAX: usize = 448 << 10;

/// The most bytes of an alert's JSON besides its labels and annotations.
const ALERT_OVERHEAD_BYTES: usize = 220;

pub(super) type LabelMap = BTreeMap<String, String>;

/// It is stored only while it has alerts, and outlives its rule, so that they can be resolved.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RuleAlerts {
    pub(super) file: String,
    pub(super) name: String,
    pub(crate) alerts: Vec<GroupAlert>,
    /// Whether further alerts did not fit.
    pub(crate) is_truncated: bool,
    /// The receivers that know of the announced alerts.
    pub(super) destinations: Vec<Destination>,
    /// The Unix time from which `repeat` counts.
    repeated_ms: u64,
    /// The number of the last notification.
    pub(super) last_number: u64,
    /// The `last_ms` and `skipped_ms` of the latest outage that was taken out of the waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    skipped: Option<(u64, i64)>,
}

/// Its times are Unix times.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct GroupAlert {
    pub(crate) labels: LabelMap,
    pub(crate) annotations: LabelMap,
    /// Text, because JSON has no NaN or infinity.
    pub(crate) value: String,
    pub(crate) active_at_ms: u64,
    /// Where `for` counts from: `active_at_ms`, moved on by outages.
    held_from_ms: u64,
    pub(crate) fired_at_ms: Option<u64>,
    /// Since when it fires only because of `keep_firing_for`.
    pub(crate) missing_since_ms: Option<u64>,
    is_announced: bool,
}

/// A series of the query's result.
#[derive(Clone, Copy)]
pub(super) struct FoundSeries {
    /// Its position there.
    pub(super) index: usize,
    pub(super) value: f64,
}

impl RuleAlerts {
    /// Advances every alert, and returns the resolutions to notify. `found` is by the alerts' labels, and `annotate` takes an index.
    /// Known alerts keep their places, so the limit on bytes never resolves one.
    pub(super) fn observe(
        &mut self,
        rule: &GroupRule,
        mut found: BTreeMap<LabelMap, FoundSeries>,
        time: RoundTime,
        mut annotate: impl FnMut(usize) -> LabelMap,
    ) -> Vec<AlertEvent> {
        let mut free_bytes = STATE_BYTES_MAX.saturating_sub(self.alerts.iter().map(GroupAlert::bytes).sum());
        let mut resolutions = Vec::new();
        self.alerts.retain_mut(|alert| {
            let Some(series) = found.remove(&alert.labels) else {
                let stays = alert.miss(rule, time);
                resolutions.extend((!stays).then(|| alert.event(Some(ResolveReason::Recovered))).flatten());
                return stays;
            };
            (alert.value, alert.missing_since_ms) = (format_value(series.value), None);
            let annotations = annotate(series.index);
            if let Some(left) =
                (free_bytes + to_json(&alert.annotations).len()).checked_sub(to_json(&annotations).len())
            {
                (alert.annotations, free_bytes) = (annotations, left);
            }
            true
        });
        self.is_truncated = false;
        for (labels, series) in found {
            let alert = GroupAlert::new(labels, annotate(series.index), series.value, time.unix_ms);
            let Some(left) = free_bytes.checked_sub(alert.bytes()) else {
                self.is_truncated = true;
                break;
            };
            free_bytes = left;
            self.alerts.push(alert);
        }
        let pending_ms = rule.pending_for.unwrap_or_default().ms;
        for alert in self.alerts.iter_mut().filter(|alert| alert.fired_at_ms.is_none()) {
            let is_due = time.unix_ms >= alert.held_from_ms + pending_ms && alert.missing_since_ms.is_none();
            alert.fired_at_ms = is_due.then_some(time.unix_ms);
        }
        resolutions
    }

    /// Takes the time of an outage, or of a clock's jump, out of all waits, except what an unfinished round has taken out already.
    pub(super) fn skip_time(&mut self, time: RoundTime) {
        let mut skipped_ms = time.skipped_ms;
        if skipped_ms != 0 {
            let earlier = self.skipped.replace((time.last_ms, skipped_ms));
            skipped_ms -= earlier.filter(|(last_ms, _)| *last_ms == time.last_ms).map_or(0, |(_, ms)| ms);
        }
        let skip = |ms: &mut u64| *ms = ms.saturating_add_signed(skipped_ms).min(time.unix_ms);
        skip(&mut self.repeated_ms);
        for alert in &mut self.alerts {
            skip(&mut alert.held_from_ms);
            alert.missing_since_ms.iter_mut().for_each(skip);
        }
    }

    /// Adds to `resolutions` the firing alerts that are not announced and no longer silenced, or else a reminder that is due.
    pub(super) fn announce(
        &mut self,
        resolutions: Vec<AlertEvent>,
        is_silenced: impl Fn(&LabelMap) -> bool,
        repeat_ms: Option<u64>,
        unix_ms: u64,
    ) -> AlertEventBatch {
        let (mut events, was_announced) = (resolutions, self.is_announced());
        for alert in self.alerts.iter_mut().filter(|alert| alert.fired_at_ms.is_some() && !alert.is_announced)
        {
            alert.is_announced = !is_silenced(&alert.labels);
            events.extend(alert.event(None));
        }
        let is_repeat = was_announced
            && events.is_empty()
            && repeat_ms.is_some_and(|ms| unix_ms >= self.repeated_ms + ms);
        if is_repeat {
            events = self.events(None);
            events.retain(|event| !is_silenced(&event.labels));
        }
        if !events.is_empty() && (is_repeat || !was_announced) {
            self.repeated_ms = unix_ms;
        }
        AlertEventBatch { events, is_repeat }
    }

    pub(super) fn resolve_all(&mut self, reason: ResolveReason) -> Vec<AlertEvent> {
        let events = self.events(Some(reason));
        self.alerts.clear();
        events
    }

    /// An event for each announced alert.
    pub(super) fn events(&self, resolved: Option<ResolveReason>) -> Vec<AlertEvent> {
        self.alerts.iter().filter_map(|alert| alert.event(resolved)).collect()
    }

    pub(super) fn is_announced(&self) -> bool {
        self.alerts.iter().any(|alert| alert.is_announced)
    }

    /// Whether it differs from `other` in more than values and annotations.
    pub(super) fn has_transition_from(&self, other: &Self) -> bool {
        let outline = |state: &Self| {
            let mut state = state.clone();
            for alert in &mut state.alerts {
                (alert.value, alert.annotations) = Default::default();
            }
            state
        };
        outline(self) != outline(other)
    }
}

impl GroupAlert {
    fn new(labels: LabelMap, annotations: LabelMap, value: f64, unix_ms: u64) -> Self {
        Self {
            labels,
            annotations,
            value: format_value(value),
            active_at_ms: unix_ms,
            held_from_ms: unix_ms,
            fired_at_ms: None,
            missing_since_ms: None,
            is_announced: false,
        }
    }

    fn bytes(&self) -> usize {
        to_json(&(&self.labels, &self.annotations)).len() + ALERT_OVERHEAD_BYTES
    }

    /// Notes that the query did not return it, and says whether it stays.
    fn miss(&mut self, rule: &GroupRule, time: RoundTime) -> bool {
        let since_ms = *self.missing_since_ms.get_or_insert(time.unix_ms);
        let kept_ms = self.fired_at_ms.and(rule.keep_firing_for).unwrap_or_default().ms;
        // Senders may not be back from an outage, which is no news about the alerts from before it.
        let is_in_grace = time.unix_ms < time.grace_end_ms && self.held_from_ms > self.active_at_ms;
        is_in_grace || time.unix_ms < since_ms + kept_ms
    }

    /// `None` unless it is announced.
    fn event(&self, resolved: Option<ResolveReason>) -> Option<AlertEvent> {
        let alert = Alert::firing_since(self.fired_at_ms.filter(|_| self.is_announced)?, self.value.clone());
        Some(AlertEvent {
            labels: self.labels.clone(),
            alert,
            resolved,
            annotations: Some(self.annotations.clone()),
        })
    }
}
