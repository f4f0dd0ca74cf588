//! Finds the zone of a written time. An abbreviation such as `CST` has several meanings, so it counts only where the zone of that
//! very name, or else this machine's zone, uses it at that time.

use jiff::ZonedDateTime;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use std::ffi::OsStr;

/// What a written time says about its zone.
#[derive(Default)]
pub(super) struct ZoneFields<'a> {
    pub(super) offset: Option<Offset>,
    pub(super) name: Option<&'a str>,
}

impl ZoneFields<'_> {
    pub(super) fn is_absent(&self) -> bool {
        self.offset.is_none() && self.name.is_none()
    }

    /// The zone to read the time in. [`apply_zone`] checks that it fits the name.
    pub(super) fn resolve(
        &self,
        default_zone: &dyn Fn() -> Result<TimeZone, String>,
    ) -> Result<TimeZone, String> {
        match (self.offset, self.name) {
            (None, None) => default_zone(),
            (None, Some(name)) if is_utc(name) => Ok(TimeZone::UTC),
            // `EST` is also a zone's name. `CEST` is none, and is what `date` prints on a machine that uses it.
            (None, Some(name)) if is_abbreviation(name) => {
                named_zone(name).or_else(|unknown| default_zone().map_err(|_| unknown))
            }
            (Some(offset), None) => Ok(TimeZone::fixed(offset)),
            (Some(offset), Some(name)) if is_utc(name) && !offset.is_zero() => {
                Err(format!("the offset {offset} contradicts {name}"))
            }
            // Go prints both.
            (Some(offset), Some(name)) if is_abbreviation(name) => Ok(TimeZone::fixed(offset)),
            (_, Some(name)) => named_zone(name),
        }
    }
}

/// The one time at which the clocks of `zone` show `datetime`, with the offset or abbreviation that was written.
pub(super) fn apply_zone(
    datetime: DateTime,
    zone: &TimeZone,
    written: &ZoneFields<'_>,
) -> Result<ZonedDateTime, String> {
    let ambiguous = zone.to_ambiguous_timestamp(datetime);
    let mut candidates = Vec::from_iter([ambiguous.earlier(), ambiguous.later()].into_iter().flatten());
    candidates.dedup();
    candidates.retain(|time| zone.to_datetime(*time) == datetime);
    if candidates.is_empty() {
        return Err("the clocks skip this local time; add an offset, as in +01:00".to_owned());
    }
    match (written.offset, written.name) {
        (Some(offset), _) => candidates.retain(|time| zone.to_offset(*time) == offset),
        (None, Some(name)) if is_abbreviation(name) && !is_utc(name) => {
            candidates.retain(|time| zone.to_offset_info(*time).abbreviation() == name);
        }
        _ => {}
    }
    match candidates[..] {
        [time] => Ok(time.to_zoned_datetime(zone.clone())),
        [] => Err(format!(
            "the time zone {} is unknown here, or does not fit this date; give an offset such as +01:00",
            written.name.unwrap_or_default()
        )),
        _ => Err("the clocks repeat this local time; add its offset, as in +01:00".to_owned()),
    }
}

/// This machine's zone, given the variable `TZ`.
pub(super) fn local_zone(variable: Option<&OsStr>) -> Result<TimeZone, String> {
    match (TimeZone::try_system_with_tz_env(variable.map(OsStr::as_encoded_bytes)), variable) {
        (Ok(zone), _) => Ok(zone),
        (Err(_), Some(name)) => {
            Err(format!("TZ names the unknown time zone {name:?}; correct it, or add an offset to the time"))
        }
        // A machine without /etc/localtime, such as a container, runs in UTC.
        (Err(_), None) => Ok(TimeZone::UTC),
    }
}

/// `+01`, `+0100` or `+01:00`.
pub(super) fn parse_offset(word: &str) -> Option<Offset> {
    let sign = if word.starts_with('-') { -1 } else { 1 };
    let digits = word.strip_prefix(['+', '-'])?;
    let (hours, minutes) = match digits.len() {
        2 => (digits, "0"),
        4 => digits.split_at_checked(2)?,
        _ => digits.split_once(':').filter(|(hours, minutes)| hours.len() == 2 && minutes.len() == 2)?,
    };
    let hours: u8 = hours.parse().ok()?;
    let minutes: u8 = minutes.parse().ok().filter(|minutes| *minutes < 60)?;
    Offset::from_seconds(sign * (i32::from(hours) * 3_600 + i32::from(minutes) * 60)).ok()
}

fn named_zone(name: &str) -> Result<TimeZone, String> {
    TimeZone::get(name).ok().filter(|zone| !zone.is_unknown()).ok_or_else(|| {
        format!("unknown time zone {name:.40}; give an offset such as +01:00, or a name such as Europe/Oslo")
    })
}

fn is_utc(name: &str) -> bool {
    ["UTC", "GMT", "UT", "Z"].iter().any(|utc| name.eq_ignore_ascii_case(utc))
}

fn is_abbreviation(name: &str) -> bool {
    (1..=5).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_uppercase())
}
