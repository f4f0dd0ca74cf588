//! Computes a schedule's due times. Pure: the caller supplies the current time.
//!
//! When a zone's clocks go forward, a skipped time of day runs at the end of the gap. When they go back, a repeated time of
//! day runs the first time. An interval expression (a `*` or a step in its seconds, minutes or hours) follows elapsed time:
//! there is no catch-up, and it runs in both passes of a repeated hour.

use common::time::parse_absolute_time;
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The upper bound of searches, in ms since 1970: the year 9000, within the calendar's range.
const END_MS: u64 = 221_845_392_000_000;

/// When a schedule is due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields)]
#[serde(expecting = "when must have exactly one of cron (with an optional zone), every_ms, at and after")]
#[schemars(rename = "When")]
pub enum ScheduleTrigger {
    /// At the times of a cron expression: five fields, or six with seconds first.
    Cron {
        /// The expression, or a nickname such as `@daily`.
        cron: String,
        /// The time zone, such as `Europe/Oslo`.
        #[serde(default = "default_zone")]
        zone: String,
    },
    /// At a fixed interval, counted from the schedule's creation.
    Every {
        /// The interval, in ms.
        every_ms: u64,
    },
    /// Once.
    At {
        /// The time, such as `2026-12-24T18:00:00+01:00`.
        at: String,
    },
    /// After each successful run of another schedule.
    After {
        /// That schedule's name.
        after: String,
    },
}

fn default_zone() -> String {
    "UTC".to_owned()
}

impl ScheduleTrigger {
    /// Up to `count` due times after `after_ms`, in ms since 1970, of a new schedule with these times. Intervals count from
    /// 1970.
    ///
    /// # Errors
    /// A human-readable description of the problem.
    pub fn times(&self, after_ms: u64, count: usize) -> Result<Vec<u64>, String> {
        let times = ParsedTrigger::new(&self.normalized(), 0)?;
        Ok(std::iter::successors(times.next_due_ms(after_ms), |last| times.next_due_ms(*last))
            .take(count)
            .collect())
    }

    /// The form in which a schedule stores these times.
    ///
    /// In cron a day must match both day fields if one starts with `*`. The parser does not apply that to `*/2`, but requires
    /// both where a `+` precedes the day of the week. The stored form spells the rule out, so nodes of every release agree on the
    /// days, and a schedule that an older release stored keeps its own. For the same reason, a single time is stored in RFC 3339.
    #[must_use]
    pub fn normalized(&self) -> Self {
        if let Self::At { at } = self
            && let Ok(time) = parse_absolute_time(at)
        {
            return Self::At { at: time.rfc3339 };
        }
        let Self::Cron { cron, zone } = self else { return self.clone() };
        let fields: Vec<&str> = cron.split_whitespace().collect();
        let [before @ .., day, month, weekday] = &fields[..] else { return self.clone() };
        let has_step = [day, weekday].iter().any(|field| field.starts_with("*/"));
        let has_wildcard =
            [day, weekday].iter().any(|field| matches!(field.split(',').next(), Some("*" | "?")));
        if !has_step || has_wildcard || weekday.starts_with('+') {
            return self.clone();
        }
        Self::Cron { cron: format!("{} {day} {month} +{weekday}", before.join(" ")), zone: zone.clone() }
    }
}

/// A schedule's times, parsed for repeated queries.
#[derive(Clone, Debug)]
pub(crate) enum ParsedTrigger {
    Cron(Box<Cron>, TimeZone),
    Every {
        since_ms: u64,
        every_ms: u64,
    },
    Once(u64),
    /// Triggered by another schedule, never by the clock.
    Never,
}

/// A change of a zone's UTC offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClockChange {
    pub(crate) at: ZonedDateTime,
    /// The local time just before the change.
    pub(crate) before: String,
}

impl ParsedTrigger {
    /// # Errors
    /// A human-readable description of the problem.
    pub(crate) fn new(when: &ScheduleTrigger, since_ms: u64) -> Result<Self, String> {
        Ok(match when {
            ScheduleTrigger::Cron { cron, zone } => {
                let parser = CronParser::builder();
                let parser = parser.year(Year::Disallowed).fixed_time_rule(FixedTimeRule::NoWildcard).build();
                let parsed = parser.parse(cron).map_err(|error| format!("cannot read {cron:?}: {error}"))?;
                Self::Cron(Box::new(parsed), parse_zone(zone)?)
            }
            ScheduleTrigger::Every { every_ms } => Self::Every { since_ms, every_ms: *every_ms },
            ScheduleTrigger::At { at } => Self::Once(parse_absolute_time(at)?.unix_ms),
            ScheduleTrigger::After { .. } => Self::Never,
        })
    }

    /// The first due time after `after_ms`, both in ms since 1970, if there is one.
    pub(crate) fn next_due_ms(&self, after_ms: u64) -> Option<u64> {
        match self {
            Self::Cron(cron, zone) => {
                let after = to_zoned(after_ms.min(END_MS), zone);
                let next = cron.find_next_occurrence(&after, false).ok()?;
                u64::try_from(next.timestamp().as_millisecond()).ok()
            }
            Self::Every { since_ms, every_ms } => {
                let passed = after_ms.saturating_sub(*since_ms) / every_ms;
                since_ms.checked_add((passed + 1).checked_mul(*every_ms)?)
            }
            Self::Once(at_ms) => Some(*at_ms).filter(|at_ms| *at_ms > after_ms),
            Self::Never => None,
        }
    }

    /// The zone for display; UTC if the times have none.
    pub(crate) fn display_time_zone(&self) -> TimeZone {
        match self {
            Self::Cron(_, zone) => zone.clone(),
            _ => TimeZone::UTC,
        }
    }

    /// The zone's next clock change.
    pub(crate) fn next_clock_change(&self, after_ms: u64) -> Option<ClockChange> {
        let zone = self.display_time_zone();
        let changed = zone.following(to_zoned(after_ms, &zone).timestamp()).next()?;
        let (moment, now) = (changed.timestamp(), changed.offset());
        let a_moment_ago = moment.checked_sub(jiff::SignedDuration::from_secs(1)).ok()?;
        let before = zone.to_offset(a_moment_ago);
        // Some transitions change only the zone's abbreviation.
        if before == now {
            let next_ms = u64::try_from(moment.as_millisecond()).ok()?;
            return self.next_clock_change(next_ms);
        }
        let before = before.to_datetime(moment).strftime("%H:%M").to_string();
        Some(ClockChange { at: moment.to_zoned_datetime(zone), before })
    }
}

pub(crate) fn parse_zone(name: &str) -> Result<TimeZone, String> {
    TimeZone::get(name).map_err(|_| format!("there is no such time zone: {name:?}"))
}

/// Converts a time to the zone's local time.
pub(crate) fn to_zoned(ms: u64, zone: &TimeZone) -> ZonedDateTime {
    let moment = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    moment.unwrap_or(Timestamp::MAX).to_zoned_datetime(zone.clone())
}

/// Formats a time as a run id; ids sort chronologically.
pub(crate) fn format_run_id(ms: u64) -> String {
    to_zoned(ms, &TimeZone::UTC).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(cron: &str, zone: &str, after: &str, count: usize) -> String {
        let when = ScheduleTrigger::Cron { cron: cron.to_owned(), zone: zone.to_owned() };
        let times = ParsedTrigger::new(&when, 0).unwrap();
        let next =
            std::iter::successors(times.next_due_ms(parse_absolute_time(after).unwrap().unix_ms), |last| {
                times.next_due_ms(*last)
            });
        let next = next
            .take(count)
            .map(|ms| to_zoned(ms, &times.display_time_zone()).strftime("%m-%d %H:%M %:z").to_string());
        next.collect::<Vec<_>>().join(", ")
    }

    /// The daylight saving cases that the module describes.
    #[test]
    fn calendar_edge_cases_are_handled() {
        let (oslo, spring, autumn) = ("Europe/Oslo", "2027-03-27T12:00:00Z", "2026-10-24T12:00:00Z");
        let cases = [
            // A skipped time of day, and a repeated one.
            ("30 2 * * *", oslo, spring, "03-28 03:00 +02:00, 03-29 02:30 +02:00"),
            ("30 2 * * *", oslo, autumn, "10-25 02:30 +02:00, 10-26 02:30 +01:00"),
            ("0 2,14 * * *", oslo, autumn, "10-25 02:00 +02:00, 10-25 14:00 +01:00, 10-26 02:00 +01:00"),
            // Interval expressions, which follow elapsed time.
            ("0 */2 28 3 *", oslo, spring, "03-28 00:00 +01:00, 03-28 04:00 +02:00"),
            (
                "*/30 2 * * *",
                oslo,
                autumn,
                "10-25 02:00 +02:00, 10-25 02:30 +02:00, 10-25 02:00 +01:00, 10-25 02:30 +01:00",
            ),
            // Half an hour, and a whole day.
            (
                "15 2 * * *",
                "Australia/Lord_Howe",
                "2026-10-03T12:00:00Z",
                "10-04 02:30 +11:00, 10-05 02:15 +11:00",
            ),
            ("0 12 * * *", "Pacific/Apia", "2011-12-30T00:00:00Z", "12-31 00:00 +14:00, 12-31 12:00 +14:00"),
            // At midnight.
            (
                "0 0 * * *",
                "America/Santiago",
                "2026-09-05T12:00:00Z",
                "09-06 01:00 -03:00, 09-07 00:00 -03:00",
            ),
            // Dates that few years or months have, day of month or weekday, and names.
            ("0 0 29 2 *", "UTC", "2025-01-01T00:00:00Z", "02-29 00:00 +00:00"),
            ("0 0 31 * *", "UTC", "2026-01-31T00:00:00Z", "03-31 00:00 +00:00, 05-31 00:00 +00:00"),
            (
                "0 0 13 * FRI",
                "UTC",
                "2026-03-01T00:00:00Z",
                "03-06 00:00 +00:00, 03-13 00:00 +00:00, 03-20 00:00 +00:00",
            ),
            (
                "0 9 * JAN-MAR mon-fri",
                "UTC",
                "2026-03-30T12:00:00Z",
                "03-31 09:00 +00:00, 01-01 09:00 +00:00",
            ),
            ("@daily", "Asia/Kathmandu", "2026-03-30T12:00:00Z", "03-31 00:00 +05:45"),
            ("30 0 0 * * 7", "UTC", "2026-03-30T12:00:00Z", "04-05 00:00 +00:00"),
        ];
        let actual = cases.map(|(cron, zone, after, expected)| {
            (cron, zone, after, shown(cron, zone, after, expected.split(", ").count()))
        });
        let expected = cases.map(|(cron, zone, after, expected)| (cron, zone, after, expected.to_owned()));
        assert_eq!(actual, expected);
    }

    /// A day field that starts with `*` makes a new schedule require both day fields; a stored expression keeps its days.
    #[test]
    fn day_steps_follow_cron() {
        let normalized =
            |cron: &str| match (ScheduleTrigger::Cron { cron: cron.into(), zone: default_zone() })
                .normalized()
            {
                ScheduleTrigger::Cron { cron, .. } => cron,
                other => panic!("not cron: {other:?}"),
            };
        for same in
            ["0 0 */2 * *", "0 0 * * */2", "0 0 1-31/2 * 1", "0 0 */2 * +1", "*/5 */2 1 */2 1", "@daily"]
        {
            assert_eq!(normalized(same), same);
        }
        assert_eq!(normalized("30 0 0 13 * */5"), "30 0 0 13 * +*/5");
        let days = |cron: &str| shown(cron, "UTC", "2027-01-01T12:00:00Z", 2).replace(" 00:00 +00:00", "");
        assert_eq!(days(&normalized("0 0 */2 * mon")), "01-11, 01-25");
        assert_eq!(days("0 0 */2 * mon"), "01-03, 01-04");
    }

    /// Intervals count from the start, a single time is due once, and ids sort chronologically.
    #[test]
    fn intervals_and_single_times_are_due() {
        let every = ParsedTrigger::Every { since_ms: 500, every_ms: 1_000 };
        assert_eq!(
            [0, 1_499, 1_500, 1_501].map(|after| every.next_due_ms(after)),
            [1_500, 1_500, 2_500, 2_500].map(Some)
        );
        let once = ParsedTrigger::new(&ScheduleTrigger::At { at: "2026-12-24T18:00[Europe/Oslo]".into() }, 0)
            .unwrap();
        let at_ms = parse_absolute_time("2026-12-24T17:00:00Z").unwrap().unix_ms;
        assert_eq!((once.next_due_ms(0), once.next_due_ms(at_ms)), (Some(at_ms), None));
        assert_eq!(format_run_id(at_ms), "2026-12-24T17:00:00Z");
        assert!(parse_zone("Nowhere").is_err());
        let at = |text: &str| ScheduleTrigger::At { at: text.into() };
        assert!(ParsedTrigger::new(&at("tomorrow"), 0).is_err());
        assert_eq!(at("Thu Dec 24 18:00:00 2026 +0100").normalized(), at("2026-12-24T18:00:00+01:00"));
    }

    /// The next clock change is reported.
    #[test]
    fn clocks_change() {
        let times = |zone: &str| {
            let when = ScheduleTrigger::Cron { cron: "@daily".into(), zone: zone.into() };
            ParsedTrigger::new(&when, 0).unwrap()
        };
        let change = times("Europe/Oslo")
            .next_clock_change(parse_absolute_time("2026-12-24T17:00:00Z").unwrap().unix_ms)
            .unwrap();
        assert_eq!(
            (change.before.as_str(), change.at.strftime("%F %H:%M").to_string().as_str()),
            ("02:00", "2027-03-28 03:00")
        );
        assert_eq!(times("UTC").next_clock_change(0), None);
    }
}
