//! Splits a written time into its fields. Programs print the same fields in many orders, and each word's shape says which it is.

use super::zone::{ZoneFields, parse_offset};
use jiff::Span;
use jiff::civil::{Date, DateTime, Time};

const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// Which parts a time was written with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeForm {
    /// A whole point in time.
    Instant,
    /// A date alone, which stands for the start of that day.
    Date,
    /// A time of day alone, which stands for today.
    TimeOfDay,
}

/// The fields of a time. It has a date or a time of day, and its date is whole or absent.
#[derive(Default)]
pub(super) struct TimeFields<'a> {
    /// 1 is Monday.
    weekday: Option<i8>,
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    /// For `yesterday`, `today` and `tomorrow`.
    days_from_today: Option<i8>,
    clock: Option<Time>,
    is_pm: Option<bool>,
    pub(super) zone: ZoneFields<'a>,
}

impl<'a> TimeFields<'a> {
    /// `None` if a word is no field, or a field is repeated or missing.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let mut fields = Self::default();
        for word in text.split([' ', ',']).filter(|word| !word.is_empty()) {
            match word.split_once('T').filter(|(date, _)| date.starts_with(|it: char| it.is_ascii_digit())) {
                Some((date, clock)) => {
                    fields.add_date(date)?;
                    fields.add_clock(clock)?;
                }
                None => fields.add_word(word)?,
            }
        }
        if let Some(is_pm) = fields.is_pm {
            let clock = fields.clock.filter(|clock| (1..=12).contains(&clock.hour()))?;
            let hour = clock.hour() % 12 + if is_pm { 12 } else { 0 };
            fields.clock = clock.with().hour(hour).build().ok();
        }
        let is_whole = match (fields.year, fields.month, fields.day) {
            (Some(_), Some(_), Some(_)) => fields.days_from_today.is_none(),
            (None, None, None) => fields.days_from_today.is_some() || fields.clock.is_some(),
            _ => false,
        };
        is_whole.then_some(fields)
    }

    pub(super) fn form(&self) -> TimeForm {
        match self.clock {
            None => TimeForm::Date,
            Some(_) if self.year.is_none() && self.days_from_today.is_none() => TimeForm::TimeOfDay,
            Some(_) => TimeForm::Instant,
        }
    }

    /// Calls `today` only for a time without a date.
    pub(super) fn to_datetime(&self, today: &dyn Fn() -> Result<Date, String>) -> Result<DateTime, String> {
        let date = match (self.year, self.month, self.day) {
            (Some(year), Some(month), Some(day)) => Date::new(year, month, day),
            _ => today()?.checked_add(Span::new().days(self.days_from_today.unwrap_or(0))),
        };
        let date = date.map_err(|_| "there is no such date")?;
        if self.weekday.is_some_and(|weekday| weekday != date.weekday().to_monday_one_offset()) {
            return Err(format!("{date} is a {}", date.strftime("%A")));
        }
        Ok(date.to_datetime(self.clock.unwrap_or(Time::midnight())))
    }

    fn add_word(&mut self, word: &'a str) -> Option<()> {
        if word.starts_with(['+', '-']) {
            let offset = parse_offset(word)?;
            // Go repeats the offset for a zone that has no abbreviation.
            return (*self.zone.offset.get_or_insert(offset) == offset).then_some(());
        }
        if word.starts_with(|it: char| it.is_ascii_digit()) {
            return match word.len() {
                _ if word.contains(':') => self.add_clock(word),
                1 | 2 => set_once(&mut self.day, word.parse().ok()?),
                4 => set_once(&mut self.year, word.parse().ok()?),
                _ => self.add_date(word),
            };
        }
        let lowercase = word.to_ascii_lowercase();
        let number_in = |names: &[&str]| {
            let is_named = |name: &&str| lowercase.len() >= 3 && name.starts_with(&lowercase);
            names.iter().zip(1_i8..).find(|(name, _)| is_named(name)).map(|(_, number)| number)
        };
        if let Some(weekday) = number_in(&WEEKDAYS) {
            return set_once(&mut self.weekday, weekday);
        }
        if let Some(month) = number_in(&MONTHS) {
            return set_once(&mut self.month, month);
        }
        match lowercase.as_str() {
            "yesterday" => set_once(&mut self.days_from_today, -1),
            "today" => set_once(&mut self.days_from_today, 0),
            "tomorrow" => set_once(&mut self.days_from_today, 1),
            "am" | "pm" => set_once(&mut self.is_pm, lowercase == "pm"),
            // Go's reading of the monotonic clock.
            _ if word.starts_with("m=") => Some(()),
            _ => set_once(&mut self.zone.name, word.trim_matches(['(', ')'])),
        }
    }

    /// `2027-01-04`, or `2027/01/04` as in Go's logs. Other orders differ between countries.
    fn add_date(&mut self, word: &str) -> Option<()> {
        let (year, rest) = word.split_once(['-', '/']).filter(|(year, _)| year.len() == 4)?;
        let (month, day) = rest.split_once(['-', '/'])?;
        set_once(&mut self.year, year.parse().ok()?)?;
        set_once(&mut self.month, month.parse().ok()?)?;
        set_once(&mut self.day, day.parse().ok()?)
    }

    /// `9:30` or `09:30:15.25`, to which an offset, `Z` or `pm` may be attached.
    fn add_clock(&mut self, word: &'a str) -> Option<()> {
        let end = word.find(|it: char| !it.is_ascii_digit() && it != ':' && it != '.').unwrap_or(word.len());
        let (clock, suffix) = word.split_at(end);
        let (hour, rest) = clock.split_once(':')?;
        set_once(&mut self.clock, format!("{hour:0>2}:{rest}").parse().ok()?)?;
        if suffix.is_empty() { Some(()) } else { self.add_word(suffix) }
    }
}

fn set_once<T>(field: &mut Option<T>, value: T) -> Option<()> {
    field.replace(value).is_none().then_some(())
}
