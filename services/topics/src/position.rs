//! Positions in a topic as people write them: what [`ReadStart`] reads, and `time:` with a written time.

use client::log::ReadStart;
use common::time::parse_absolute_time;
use service_cli::Failure;
use service_cli::arguments::read_time_argument;

/// For routes and pages, where a time needs its date and zone.
pub(crate) fn parse_position(text: &str) -> Result<ReadStart, String> {
    match written_time(text) {
        Some(time) => Ok(ReadStart::Time(parse_absolute_time(time)?.unix_ms)),
        None => text.parse(),
    }
}

/// For commands, where a time may be local or relative.
pub(crate) fn read_position_argument(text: &str) -> Result<ReadStart, Failure> {
    match written_time(text) {
        Some(time) => Ok(ReadStart::Time(read_time_argument(time)?.unix_ms)),
        None => text.parse().map_err(Failure::Usage),
    }
}

/// What follows `time:`, unless that is Unix milliseconds.
fn written_time(text: &str) -> Option<&str> {
    text.strip_prefix("time:").filter(|time| time.parse::<u64>().is_err())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A number after `time:` is milliseconds, and anything else there is a written time.
    #[test]
    fn times_are_positions() {
        for text in ["time:1799092387000", "time:@1799092387", "time:2027-01-04 20:53:07 +0100"] {
            assert_eq!(parse_position(text), Ok(ReadStart::Time(1_799_092_387_000)), "{text}");
            assert_eq!(read_position_argument(text).unwrap(), ReadStart::Time(1_799_092_387_000), "{text}");
        }
        assert_eq!(parse_position("end"), Ok(ReadStart::End));
        assert!(parse_position("time:2027-01-04 20:53").unwrap_err().contains("a zone"));
    }
}
