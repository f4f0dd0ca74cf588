//! Decides, without I/O, which transactions pass a node that refuses new data, and bounds what they add. Freeing space and
//! consuming a topic both take a few writes, and a node that refused them could never be relieved.
//!
//! | A refused transaction passes if it | and adds at most |
//! |---|---|
//! | enlarges nothing | |
//! | deletes a key | [`DELETION_GROWTH_BYTES_MAX`] |
//! | changes a key and lets it expire | [`UPDATE_GROWTH_BYTES_MAX`] |
//! | writes to protected spaces, and creates no key | likewise |
//! | changes alerts or silences, and only protected spaces | what their budget has left |
//!
//! Consumer groups, their offsets and the claims of tasks do not count for these limits. All growth counts against the coordinator's
//! [`ReliefBudget`], which also paces the writes, because each takes room in the log.

use super::writes::{PlannedWrite, SpaceKey};
use crate::routing::spaces::{SpaceAdmissionRules, WriteKind};
use proto::{GroupId, KeyExpiry, SpaceId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Roughly what a key costs in memory beyond its bytes.
const KEY_OVERHEAD_BYTES: i64 = 128;

/// Room for a finished task's result.
const DELETION_GROWTH_BYTES_MAX: i64 = 64 << 10;

/// Room for longer numbers, or for some settings of a topic.
const UPDATE_GROWTH_BYTES_MAX: i64 = 1 << 10;

/// What each of a node's budgets may add during a shortage. The last quarter is for [urgent](ReliefCost::is_urgent) transactions.
const BUDGET_BYTES: i64 = 2 << 20;

/// The pace of a budget's writes, and how far they may run ahead of it.
const WRITTEN_BYTES_PER_SECOND: u64 = 256 << 10;
const BURST: Duration = Duration::from_secs(4);

/// Each has its own budget, so that none can starve another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReliefClass {
    Programs,
    Internal,
    Alerts,
}

/// What a transaction that may pass costs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReliefCost {
    /// Whether it stores only the cluster's own records and consumers' state.
    is_internal: bool,
    changes_alerts: bool,
    /// Whether it may free space, unlike the writes of consumers and of programs that only update keys.
    is_urgent: bool,
    /// Negative if it frees space.
    pub(super) growth_bytes: i64,
    written_bytes: u64,
}

impl ReliefCost {
    /// `None` if `changes` are new data. `stored` gives a key's current value.
    pub(super) fn of<'a>(
        changes: &[PlannedWrite],
        stored: impl Fn(&SpaceKey) -> Option<&'a [u8]>,
        rules: impl Fn(SpaceId) -> SpaceAdmissionRules,
    ) -> Option<Self> {
        let mut cost = Self {
            is_internal: true,
            changes_alerts: false,
            is_urgent: false,
            growth_bytes: 0,
            written_bytes: 0,
        };
        let (mut limited_bytes, mut creates, mut expires, mut deletes, mut consumes) =
            (0, false, false, false, false);
        for (place, value, expiry) in changes {
            let (before, after, rules) = (stored(place), value.as_deref(), rules(place.space));
            let size = |value: Option<&[u8]>| {
                value.map_or(0, |value| KEY_OVERHEAD_BYTES + (place.key.len() + value.len()) as i64)
            };
            cost.growth_bytes += size(after) - size(before);
            cost.written_bytes += (place.key.len() + after.map_or(0, <[u8]>::len)) as u64;
            match rules.classify_write(&place.key, after) {
                WriteKind::ConsumerState => {
                    consumes = true;
                    continue;
                }
                WriteKind::TaskClaim => {
                    // Any writer can create such keys, so new ones must not use up the internal budget.
                    cost.is_internal &= before.is_some();
                    cost.is_urgent = true;
                    continue;
                }
                WriteKind::AlertState => {
                    cost.changes_alerts = true;
                    continue;
                }
                WriteKind::Data | WriteKind::Overflow => {}
            }
            limited_bytes += size(after) - size(before);
            cost.is_internal &= after.is_none() || rules.is_protected;
            match (before, after) {
                (Some(_), None) => deletes = true,
                (None, Some(_)) => creates = true,
                (Some(before), Some(after)) => expires |= before != after && *expiry != KeyExpiry::Forever,
                (None, None) => {}
            }
        }
        if cost.class() == ReliefClass::Alerts {
            // Notifications stay in their topics, so they must leave room for those to other receivers.
            return Some(Self { is_urgent: limited_bytes <= 0, ..cost });
        }
        cost.is_urgent |= deletes || (cost.is_internal && !consumes);
        let bytes_max = match deletes {
            true => DELETION_GROWTH_BYTES_MAX,
            false if expires || (cost.is_internal && !creates) => UPDATE_GROWTH_BYTES_MAX,
            false => 0,
        };
        (limited_bytes <= bytes_max).then_some(cost)
    }

    pub(super) fn class(self) -> ReliefClass {
        match (self.is_internal, self.changes_alerts) {
            (false, _) => ReliefClass::Programs,
            (true, false) => ReliefClass::Internal,
            (true, true) => ReliefClass::Alerts,
        }
    }
}

/// Why a budget does not admit a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReliefRefusal {
    /// It may pass shortly.
    TooFast,
    Exhausted,
}

/// What the transactions of one coordinator have added to groups that refuse new data.
#[derive(Debug, Default)]
pub(super) struct ReliefBudget {
    /// By the groups that a transaction has written to, of which at least one was short.
    added_bytes: BTreeMap<BTreeSet<GroupId>, i64>,
    /// When the writes so far are within the pace.
    paced_until: Option<Instant>,
}

impl ReliefBudget {
    /// Admits a transaction, and counts what it adds. What it frees counts only once it has committed.
    pub(super) fn charge(
        &mut self,
        groups: &BTreeSet<GroupId>,
        cost: ReliefCost,
        now: Instant,
    ) -> Result<(), ReliefRefusal> {
        let bytes_max = if cost.is_urgent { BUDGET_BYTES } else { BUDGET_BYTES / 4 * 3 };
        if cost.growth_bytes > 0 && self.added_bytes.values().sum::<i64>() + cost.growth_bytes > bytes_max {
            return Err(ReliefRefusal::Exhausted);
        }
        let paced_until = self.paced_until.map_or(now, |until| until.max(now));
        if paced_until > now + BURST {
            return Err(ReliefRefusal::TooFast);
        }
        let duration = Duration::from_micros(cost.written_bytes * 1_000_000 / WRITTEN_BYTES_PER_SECOND);
        self.paced_until = Some(paced_until + duration);
        if cost.growth_bytes > 0 {
            *self.added_bytes.entry(groups.clone()).or_default() += cost.growth_bytes;
        }
        Ok(())
    }

    /// Takes back bytes that were freed, or charged but not added. It never leaves a credit.
    pub(super) fn refund(&mut self, groups: &BTreeSet<GroupId>, cost: ReliefCost, mut bytes: i64) {
        // A notification is added together with its alert, which may be in another group, and is removed alone.
        let spans_groups = cost.class() == ReliefClass::Alerts;
        for (_, added) in self.added_bytes.iter_mut().filter(|(short, _)| spans_groups || *short == groups) {
            let refunded = bytes.clamp(0, *added);
            *added -= refunded;
            bytes -= refunded;
        }
    }

    /// Forgets what was added to `groups`, which have all accepted new data again.
    pub(super) fn end_shortage(&mut self, groups: &BTreeSet<GroupId>) {
        self.added_bytes.retain(|short, _| !short.is_subset(groups));
    }

    pub(super) fn is_unused(&self) -> bool {
        self.added_bytes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    const OPEN: SpaceId = SpaceId::DEFAULT;
    const PROTECTED: SpaceId = SpaceId::SYSTEM;

    /// Keys that start with `old` have 100 bytes, and those that start with `@` are consumers' state.
    fn cost(changes: &[(SpaceId, &'static str, Option<usize>)]) -> Option<ReliefCost> {
        let change = |&(space, key, bytes): &(SpaceId, &'static str, Option<usize>)| {
            (
                SpaceKey { space, key: key.into() },
                bytes.map(|bytes| Bytes::from(vec![1; bytes])),
                KeyExpiry::Forever,
            )
        };
        let rules = |space| {
            let mut rules = SpaceAdmissionRules::default();
            (rules.is_protected, rules.consumer_state_prefixes) = (space == PROTECTED, &["@"][..]);
            rules.alert_state_prefixes = &["alerts/"];
            rules
        };
        let stored = |place: &SpaceKey| place.key.starts_with(b"old").then_some(&[0; 100][..]);
        ReliefCost::of(&Vec::from_iter(changes.iter().map(change)), stored, rules)
    }

    /// New data passes neither by itself, nor beside an offset or the deletion of a key that does not exist.
    #[test]
    fn only_upkeep_passes() {
        for (changes, is_internal) in [
            (&[(OPEN, "old", Some(100))][..], Some(false)),
            (&[(OPEN, "old", Some(101))], None),
            (&[(OPEN, "old", None), (OPEN, "new", Some(5_000))], Some(false)),
            (&[(OPEN, "old", None), (OPEN, "new", Some(100_000))], None),
            (&[(OPEN, "absent", None), (OPEN, "new", Some(1))], None),
            (&[(OPEN, "tasks/of-a-program", Some(2))], None),
            (&[(OPEN, "@offset", Some(5_000))], Some(true)),
            (&[(OPEN, "@offset", Some(1)), (OPEN, "new", Some(1))], None),
            (&[(PROTECTED, "old", Some(200))], Some(true)),
            (&[(PROTECTED, "old", Some(5_000))], None),
            (&[(PROTECTED, "old", Some(100)), (PROTECTED, "new", Some(1))], None),
        ] {
            assert_eq!(cost(changes).map(|cost| cost.is_internal), is_internal, "{changes:?}");
        }
    }

    /// Alerts pass within their own budget, carry no program's data, and regain what is delivered.
    #[test]
    fn alerts_have_a_bounded_budget() {
        let outbox = (PROTECTED, "alerts/outbox", Some(100_000));
        assert_eq!(cost(&[outbox, (OPEN, "new", Some(1))]), None);
        let (alert, record) =
            (cost(&[outbox]).unwrap(), cost(&[outbox, (PROTECTED, "new", Some(1))]).unwrap());
        assert_eq!([alert.class(), record.class()], [ReliefClass::Alerts; 2]);
        let (mut budget, mut now, groups) =
            (ReliefBudget::default(), Instant::now(), BTreeSet::from([GroupId(1)]));
        let mut admitted = |budget: &mut ReliefBudget, cost| {
            let mut charge = || {
                now += BURST;
                budget.charge(&groups, cost, now)
            };
            (0..100).take_while(|_| charge().is_ok()).count()
        };
        assert_eq!([admitted(&mut budget, record), admitted(&mut budget, alert)], [15, 5]);
        budget.refund(&BTreeSet::new(), alert, alert.growth_bytes);
        assert_eq!(admitted(&mut budget, alert), 1);
    }

    /// However long a shortage lasts, growth ends at the budget, and room elsewhere does not renew it.
    #[test]
    fn the_budget_bounds_growth_and_pace() {
        let (mut budget, mut now) = (ReliefBudget::default(), Instant::now());
        let (short, other) = (BTreeSet::from([GroupId(1)]), BTreeSet::from([GroupId(2)]));
        let offset = cost(&[(OPEN, "@", Some(100_000))]).unwrap();
        let mut admitted = |budget: &mut ReliefBudget, cost, pause| {
            let mut charge = || {
                now += pause;
                budget.charge(&short, cost, now)
            };
            (0..100).take_while(|_| charge().is_ok()).count()
        };
        assert_eq!(admitted(&mut budget, offset, Duration::ZERO), 11);
        assert_eq!(admitted(&mut budget, offset, Duration::from_secs(3_600)), 4);
        budget.end_shortage(&other);
        assert_eq!(admitted(&mut budget, offset, BURST), 0);
        let deletion = cost(&[(OPEN, "old", None), (OPEN, "new", Some(200))]).unwrap();
        assert_eq!(admitted(&mut budget, deletion, BURST), 100);
        let lower_retention = cost(&[(PROTECTED, "old", Some(1_000))]).unwrap();
        assert_eq!(admitted(&mut budget, lower_retention, BURST), 100);
        budget.end_shortage(&short);
        assert_eq!(admitted(&mut budget, offset, BURST), 15);
    }
}
