use super::*;

/// Monday, 2027-01-04T19:53:07Z.
const NOW_MS: u64 = 1_799_092_387_000;

fn parse_in(variable: &str, text: &str) -> Result<ParsedTime, String> {
    parse(text, Some(&Defaults { now_ms: NOW_MS, zone: &|| local_zone(Some(variable.as_ref())) }))
}

fn parse_in_oslo(text: &str) -> Result<ParsedTime, String> {
    parse_in("Europe/Oslo", text)
}

/// What git, Go, systemd and `date` print for one time means that time, and needs no note.
#[test]
fn spellings_agree() {
    for text in [
        "2027-01-04T19:53:07Z",
        "2027-01-04T20:53:07[Europe/Oslo]",
        "2027-01-04T20:53:07,000000000+01:00",
        "2027-01-04 20:53:07+01:00",
        "2027-01-04 20:53:07 +0100",
        "2027-01-04 14:23:07 -05:30",
        "Mon Jan 4 20:53:07 2027 +0100",
        "Mon, 4 Jan 2027 20:53:07 +0100",
        "Mon, 04 Jan 2027 19:53:07 GMT",
        "1799092387 +0100",
        "2027-01-04 19:53:07 +0000 UTC",
        "2027-01-04 11:53:07.000000001 -0800 PST m=+0.000012",
        "2027-01-04 22:53:07 +0300 +03",
        "Mon 2027-01-04 20:53:07 CET",
        "2027-01-04 14:53:07 EST",
        "2027-01-05 04:53:07 Asia/Tokyo",
        "Mon Jan  4 20:53:07 CET 2027",
        "Mon Jan  4 08:53:07 PM CET 2027",
        "Monday 04 January 2027 7:53:07pm utc",
        "19:53:07 UTC",
        "19:53:07Z",
        "today 04:53:07 +09:00 ",
        "@1799092387",
        "@1799092387.0004",
        "now",
    ] {
        let time = parse_in_oslo(text).unwrap();
        assert_eq!((time.unix_ms, time.zone_note), (NOW_MS, None), "{text}");
        assert_eq!(parse_absolute_time(&time.rfc3339).unwrap().unix_ms, NOW_MS, "{text}");
    }
}

/// A time without a zone is local, and the note repeats it in a form that means the same everywhere.
#[test]
fn local_times_are_printed_back() {
    for (text, form, printed) in [
        ("2027-01-04 20:53", TimeForm::Instant, "2027-01-04 20:53:00 +0100 CET"),
        ("2027/07/04 20:53:07.5", TimeForm::Instant, "2027-07-04 20:53:07.5 +0200 CEST"),
        ("2027-01-04T20:53", TimeForm::Instant, "2027-01-04 20:53:00 +0100 CET"),
        ("Mon Jan 4 20:53:07 2027", TimeForm::Instant, "2027-01-04 20:53:07 +0100 CET"),
        ("yesterday 12:10 am", TimeForm::Instant, "2027-01-03 00:10:00 +0100 CET"),
        ("2027-01-04", TimeForm::Date, "2027-01-04 00:00:00 +0100 CET"),
        ("today", TimeForm::Date, "2027-01-04 00:00:00 +0100 CET"),
        ("5:16", TimeForm::TimeOfDay, "2027-01-04 05:16:00 +0100 CET"),
    ] {
        let time = parse_in_oslo(text).unwrap();
        assert_eq!((time.form, time.zone_note), (form, Some(format!("{text:?} is {printed}"))));
        assert_eq!(time.unix_ms, parse_absolute_time(printed).unwrap().unix_ms, "{text}");
    }
    assert_eq!(parse_utc_time("2027-01-04 19:53:07", 0).unwrap().unix_ms, NOW_MS);
}

/// Relative times count from the caller's clock. Only a search may leave out the direction.
#[test]
fn relative_times() {
    for text in ["10 minutes ago", "9m60s ago", "600 Seconds ago", "10.minutes.ago", "-10min"] {
        assert_eq!(parse_in_oslo(text).unwrap().unix_ms, NOW_MS - 600_000, "{text}");
        assert_eq!(parse_age_ms(text), Some(600_000), "{text}");
    }
    for text in ["+1h 30min", "in 90m"] {
        assert_eq!(parse_in_oslo(text).unwrap().unix_ms, NOW_MS + 5_400_000, "{text}");
    }
    assert_eq!(parse_in_oslo("100000 days ago").unwrap().unix_ms, 0);
    assert_eq!(["2d", "1w", "0s"].map(parse_age_ms), [172_800_000, 604_800_000, 0].map(Some));
    assert_eq!(["3600", "19:00:00", "+1h", "1 month", "19:00 UTC", "8:00 pm"].map(parse_age_ms), [None; 6]);
}

/// An abbreviation or an offset tells the two passes of a repeated hour apart.
#[test]
fn repeated_hours() {
    let ms = |text| parse_in_oslo(text).unwrap().unix_ms;
    assert_eq!(ms("2026-10-25 02:30 CEST"), ms("2026-10-25T00:30Z"));
    assert_eq!(ms("2026-10-25 02:30 CET"), ms("2026-10-25T01:30Z"));
    assert_eq!(ms("2026-10-25 02:30 +0100 Europe/Oslo"), ms("2026-10-25T01:30Z"));
}

/// A text that could mean two times, or none, is refused with its reason.
#[test]
fn mistakes_are_named() {
    for (text, reason) in [
        ("", "expected a time"),
        ("10", "expected a time"),
        ("10m", "expected a time"),
        ("10 ago", "expected a time"),
        ("-5m ago", "expected a time"),
        ("1 month ago", "expected a time"),
        ("01/04/2027 12:00", "expected a time"),
        ("Jan 4 12:00", "expected a time"),
        ("12:00 13:00", "expected a time"),
        ("13:00 pm", "expected a time"),
        ("12:00 +01 +02", "expected a time"),
        ("2027-02-30", "no such date"),
        ("Tue 2027-01-04 12:00", "2027-01-04 is a Monday"),
        ("2026-10-25 02:30", "repeat"),
        ("2027-03-28 02:30", "skip"),
        ("12:00 Europe/Olso", "unknown time zone Europe/Olso"),
        ("12:00 UTC+3", "unknown time zone UTC+3"),
        ("12:00 +03 UTC", "contradicts UTC"),
        ("12:00 PST", "time zone PST is unknown"),
        ("2027-07-04 12:00 CET", "does not fit this date"),
        ("2027-01-04 12:00 +05 Europe/Oslo", "does not fit this date"),
    ] {
        let error = parse_in_oslo(text).expect_err(text);
        assert!(error.contains(reason) && error.ends_with(&format!("{text:?}")), "{text}: {error}");
    }
    for text in ["2027-01-04 12:00", "12:00 UTC", "1h ago"] {
        assert!(parse_absolute_time(text).unwrap_err().contains("a date and a zone"), "{text}");
    }
}

/// An unknown zone in `TZ` is not taken for UTC, and stops only the times that depend on it.
#[test]
fn unknown_local_zones_are_refused() {
    for variable in ["CEST", "Europe/Olso"] {
        assert!(parse_in(variable, "12:00").unwrap_err().contains(&format!("zone {variable:?}")));
        assert_eq!(parse_in(variable, "19:53:07 UTC").unwrap().unix_ms, NOW_MS);
    }
    assert_eq!(parse_in("", "19:53:07").unwrap().unix_ms, NOW_MS);
}

proptest::proptest! {
    /// No text makes the parser panic, and whatever it accepts, a node reads back as the same time.
    #[test]
    fn accepted_times_round_trip(text in "(2027-01-04|9999-12-31|[0-9]{1,2}:[0-5]0|[-+][0-9]{2}|UTC|pm|Jan|ago|[-0-9 T@.:hé]| ){0,7}") {
        if let Ok(time) = parse_in_oslo(&text) {
            assert_eq!(parse_absolute_time(&time.rfc3339).unwrap().unix_ms, time.unix_ms);
        }
    }
}
