//! The rule that says which dated backups or restore points stay: a count, or tiers of time.
//!
//! Its times are *recording time*, which each backup carries. That follows the wall clock from one backup to the next, but only up
//! to a limit. So an outage or a clock that jumps ages the history by little.

use common::units::{parse_duration, to_millis};
use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

const TIERS_MAX: usize = 8;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// One gap between points counts for at most this fraction of the first tier, or two intervals.
const GAP_DIVISOR: u64 = 8;

/// Which backups stay. `7` keeps the latest seven. The default, `all:2h,1h:2d,1d:14d`, keeps all for two hours, one an hour for two
/// days, and one a day for two weeks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupRetention {
    /// Both times rise. The first tier keeps all backups, if only for 0 ms. Empty for a count.
    tiers: Vec<RetentionTier>,
    count: Option<NonZeroU32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RetentionTier {
    /// The tier keeps the first point of each such period; 0 keeps all.
    period_ms: u64,
    duration_ms: u64,
}

impl BackupRetention {
    /// The number of backups that stay; `None` for tiers.
    pub fn count(&self) -> Option<u32> {
        self.count.map(NonZeroU32::get)
    }

    /// Whether this rule is sure to keep every backup that `other` keeps.
    pub fn keeps_all_of(&self, other: &Self) -> bool {
        if self.count.is_some() || other.count.is_some() {
            return other.count.is_some() && self.count >= other.count;
        }
        // A tier keeps the first point of each period, so it serves a coarser tier only if their periods begin together.
        let covers = |own: &RetentionTier, tier: &RetentionTier| {
            let is_as_fine =
                own.period_ms == 0 || (tier.period_ms > 0 && tier.period_ms.is_multiple_of(own.period_ms));
            is_as_fine && own.duration_ms >= tier.duration_ms
        };
        other.tiers.iter().all(|tier| self.tiers.iter().any(|own| covers(own, tier)))
    }

    /// The recording time between points that were taken at these times by a recorder with this `interval`.
    pub fn counted_gap_ms(&self, previous_ms: u64, taken_ms: u64, interval: Duration) -> u64 {
        let first_ms = self.tiers.iter().map(|tier| tier.duration_ms).find(|ms| *ms > 0).unwrap_or(0);
        let gap_ms_max = (first_ms / GAP_DIVISOR).max(to_millis(interval).saturating_mul(2));
        taken_ms.checked_sub(previous_ms).map_or(to_millis(interval), |gap_ms| gap_ms.min(gap_ms_max))
    }

    /// The last tier that keeps a point which follows one of `previous_ms`.
    pub fn tier_of(&self, previous_ms: Option<u64>, recorded_ms: u64) -> usize {
        let begins_period = |tier: &RetentionTier| {
            previous_ms
                .is_none_or(|ms| ms.checked_div(tier.period_ms) < recorded_ms.checked_div(tier.period_ms))
        };
        self.tiers.iter().rposition(begins_period).unwrap_or(0)
    }

    /// Whether the next tier has taken over from a point of `tier`. The points of a period go together, so that their changes are
    /// merged once.
    pub fn is_thinned(&self, tier: usize, recorded_ms: u64, now_ms: u64) -> bool {
        self.tiers.get(tier + 1).is_some_and(|next| {
            let period_end_ms = (recorded_ms - recorded_ms % next.period_ms).saturating_add(next.period_ms);
            now_ms >= period_end_ms.saturating_add(self.tiers[tier].duration_ms)
        })
    }

    /// The greatest age of a backup that stays. For a count, an age is the number of later backups. Otherwise it is in milliseconds,
    /// and includes one more period, so that the rule's whole duration can be restored.
    pub fn age_max(&self) -> u64 {
        let by_time = self.tiers.last().map_or(0, |tier| tier.duration_ms.saturating_add(tier.period_ms));
        self.count().map_or(by_time, |count| u64::from(count) - 1)
    }

    /// The period of the oldest backups; zero if all stay until they expire.
    pub fn longest_period(&self) -> Duration {
        Duration::from_millis(self.tiers.last().map_or(0, |tier| tier.period_ms))
    }
}

impl Default for BackupRetention {
    fn default() -> Self {
        let tiers = [(0, 2 * HOUR_MS), (HOUR_MS, 2 * DAY_MS), (DAY_MS, 14 * DAY_MS)];
        let tiers = tiers.map(|(period_ms, duration_ms)| RetentionTier { period_ms, duration_ms });
        Self { tiers: tiers.into(), count: None }
    }
}

impl FromStr for BackupRetention {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(count) = text.parse() {
            return Ok(Self { tiers: Vec::new(), count: Some(count) });
        }
        let mut tiers = text.split(',').map(parse_tier).collect::<Result<Vec<_>, _>>()?;
        if tiers.len() > TIERS_MAX {
            return Err(format!("a retention rule has at most {TIERS_MAX} tiers: {text}"));
        }
        if !tiers
            .is_sorted_by(|one, next| one.period_ms < next.period_ms && one.duration_ms < next.duration_ms)
        {
            return Err(format!(
                "each tier must keep fewer points than the one before it, and for longer: {text}"
            ));
        }
        if tiers[0].period_ms > 0 {
            tiers.insert(0, RetentionTier { period_ms: 0, duration_ms: 0 });
        }
        Ok(Self { tiers, count: None })
    }
}

impl fmt::Display for BackupRetention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(count) = self.count {
            return count.fmt(f);
        }
        let tiers = self.tiers.iter().filter(|tier| tier.duration_ms > 0).map(|tier| {
            let period = if tier.period_ms == 0 { "all".to_owned() } else { format_exactly(tier.period_ms) };
            format!("{period}:{}", format_exactly(tier.duration_ms))
        });
        f.write_str(&Vec::from_iter(tiers).join(","))
    }
}

fn parse_tier(text: &str) -> Result<RetentionTier, String> {
    let wrong = || {
        format!(
            "expected a count above 0, or PERIOD:DURATION with ms, s, m, h or d, as in {}: {text}",
            BackupRetention::default()
        )
    };
    // A bare number may be meant as a count of points, and would keep them for seconds.
    let parse_ms = |time: &str| {
        let has_unit = time.ends_with(char::is_alphabetic);
        parse_duration(time).ok().map(to_millis).filter(|ms| has_unit && *ms > 0).ok_or_else(wrong)
    };
    let (period, duration) = text.trim().split_once(':').ok_or_else(wrong)?;
    let period_ms = if period == "all" { 0 } else { parse_ms(period)? };
    let duration_ms = parse_ms(duration)?;
    if period_ms > duration_ms {
        return Err(format!("a tier's period comes first, and cannot exceed its duration: {text}"));
    }
    Ok(RetentionTier { period_ms, duration_ms })
}

fn format_exactly(ms: u64) -> String {
    let units = [(DAY_MS, "d"), (HOUR_MS, "h"), (60_000, "m"), (1_000, "s")];
    let (unit_ms, unit) =
        units.into_iter().find(|(unit_ms, _)| ms.is_multiple_of(*unit_ms)).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A rule that could keep less than its author meant is refused.
    #[test]
    fn doubtful_rules_are_refused() {
        assert_eq!("all:120m, 1h:48h,1d:14d".parse(), Ok(BackupRetention::default()));
        for rule in [
            "",
            "0",
            "7,1d:9d",
            "all:7",
            "all:0s",
            "2d:1h",
            "1h:2d,all:3d",
            "all:2d,1h:1d",
            "all:1h,",
            "all:1w",
        ] {
            assert!(rule.parse::<BackupRetention>().is_err(), "{rule}");
        }
    }

    /// A rule keeps less if any tier is shorter, coarser or missing, however long its last tier is.
    #[test]
    fn rules_are_compared_tier_by_tier() {
        let keeps_all =
            |rule: &str| rule.parse::<BackupRetention>().unwrap().keeps_all_of(&BackupRetention::default());
        for rule in ["all:2h,1h:2d,1d:14d", "all:14d", "all:3h,30m:20d"] {
            assert!(keeps_all(rule), "{rule}");
        }
        for rule in ["all:1h,1h:2d,1d:99d", "all:2h,1d:99d", "1h:99d", "all:2h,1h:2d", "all:2h,7m:99d"] {
            assert!(!keeps_all(rule), "{rule}");
        }
    }

    /// A count and tiers cannot be compared, so neither is sure to keep what the other does.
    #[test]
    fn a_count_covers_only_a_lower_count() {
        let [seven, eight, tiers] =
            ["7", "8", "all:999d"].map(|rule| rule.parse::<BackupRetention>().unwrap());
        assert!(eight.keeps_all_of(&seven) && seven.keeps_all_of(&seven));
        assert!(!seven.keeps_all_of(&eight) && !seven.keeps_all_of(&tiers) && !tiers.keeps_all_of(&seven));
    }

    proptest::proptest! {
        /// An accepted rule is printed without loss.
        #[test]
        fn rules_round_trip(text in "[0-9]{1,11}|(all|[0-9]{1,2}m?s):[0-9]{1,3}[smé](,[0-9][mh]:[0-9]{0,21}[hd]){0,2}") {
            if let Ok(rule) = text.parse::<BackupRetention>() {
                assert_eq!(rule.to_string().parse(), Ok(rule));
            }
        }
    }
}
