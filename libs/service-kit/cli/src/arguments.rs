//! Parsers for ids, times, sizes and paths on the command line. They accept every form that a command prints.

use crate::failure::Failure;
use crate::terminal::print_note;
use clap::builder::{PathBufValueParser, TypedValueParser};
use common::path::check_local_path;
use common::time::{ParsedTime, parse_local_time};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

#[doc(inline)]
pub use common::path::parent_folder;
#[doc(inline)]
pub use common::units::to_millis;
pub use common::units::{parse_bytes, parse_duration};

/// The maximum request timeout.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// How long to wait before reporting a slow response on stderr.
pub const SLOW_RESPONSE_NOTICE: Duration = Duration::from_secs(1);

/// The maximum wait time.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3_600);

/// For a destination that must be on this machine: see [`check_local_path`].
pub fn local_path_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| check_local_path(&path).map(|()| path))
}

/// Parses a [time](common::time) by this machine's clock and zone, and prints one without a zone back on stderr.
///
/// # Errors
/// [`Failure::Usage`].
pub fn read_time_argument(text: &str) -> Result<ParsedTime, Failure> {
    #[allow(clippy::disallowed_methods, reason = "a command's user means the clock of this machine")]
    let now_ms = UNIX_EPOCH.elapsed().map_or(0, to_millis);
    let time = parse_local_time(text, now_ms).map_err(Failure::Usage)?;
    if let Some(note) = &time.zone_note {
        print_note(note);
    }
    Ok(time)
}

/// A node's id, as `n1` or `1`.
pub fn parse_node(text: &str) -> Result<u64, String> {
    parse_id("node", text)
}

/// A group's id, as `g1` or `1`.
pub fn parse_group(text: &str) -> Result<u64, String> {
    parse_id("group", text)
}

/// A shard's id, as `s1` or `1`.
pub fn parse_shard(text: &str) -> Result<u32, String> {
    parse_id("shard", text)
}

/// The id of a `kind`, with or without its first letter.
fn parse_id<T: std::str::FromStr>(kind: &str, text: &str) -> Result<T, String> {
    let letter = &kind[..1];
    let digits =
        text.strip_prefix(letter).or_else(|| text.strip_prefix(&letter.to_uppercase())).unwrap_or(text);
    // Reject a sign.
    let id = Some(digits).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    id.and_then(|digits| digits.parse().ok())
        .ok_or_else(|| format!("expected a {kind}, as {letter}7 or 7: {text}"))
}

/// Parses a request timeout.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    parse_bounded_duration(text, TIMEOUT_MAX, "1m")
}

/// Parses a wait time.
pub fn parse_wait(text: &str) -> Result<Duration, String> {
    parse_bounded_duration(text, WAIT_MAX, "1440m")
}

fn parse_bounded_duration(text: &str, max: Duration, written: &str) -> Result<Duration, String> {
    let time = parse_duration(text)?;
    let fits = !time.is_zero() && time <= max;
    if fits { Ok(time) } else { Err(format!("must be above 0 and at most {written}: {text}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A bare number means seconds, so an old millisecond value is rejected rather than awaited; no time overflows the
    /// clock.
    #[test]
    fn times_are_bounded() {
        assert_eq!(parse_timeout("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_timeout("1m"), Ok(TIMEOUT_MAX));
        for bad in ["0", "0ms", "61s", "2000"] {
            parse_timeout(bad).expect_err(bad);
        }
        assert_eq!(parse_wait("1440m"), Ok(WAIT_MAX));
        for bad in ["0", "1441m", "18446744073709551615m"] {
            let why = parse_wait(bad).expect_err(bad);
            assert!(why.contains("at most 1440m"), "{why}");
        }
    }

    /// Every unit parses, and invalid times are rejected.
    #[test]
    fn times_parse() {
        for (text, ms) in [
            ("500ms", 500),
            ("10s", 10_000),
            ("2m", 120_000),
            ("3", 3_000),
            ("1m30s", 90_000),
            ("2h0m", 7_200_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)));
        }
        for bad in ["", "ms", "fast", "1w", "1.5s", "-1s", "+1", "1m30"] {
            parse_duration(bad).expect_err(bad);
        }
    }

    /// Ids parse with or without their letter; another kind's letter is rejected.
    #[test]
    fn ids_parse() {
        assert_eq!((parse_node("n12"), parse_node("12"), parse_node("N12")), (Ok(12), Ok(12), Ok(12)));
        assert_eq!((parse_group("g2"), parse_shard("s7")), (Ok(2), Ok(7)));
        for bad in ["", "g", "n2", "-2", "+2", "g-2", "gg2", "two", "99999999999999999999"] {
            assert_eq!(parse_group(bad), Err(format!("expected a group, as g7 or 7: {bad}")));
        }
    }

    /// Printed sizes and times parse back.
    #[test]
    fn what_is_printed_is_taken() {
        use crate::terminal::{format_bytes, format_duration_ms};
        for bytes in [0, 1_023, 8 << 20, 3 << 39] {
            assert_eq!(parse_bytes(&format_bytes(bytes)), Ok(bytes));
        }
        assert_eq!((parse_bytes("8388608"), parse_bytes("8MiB")), (Ok(8 << 20), Ok(8 << 20)));
        for bad in ["", "-1", "MiB", "8 MB", "1.2.3 MiB"] {
            parse_bytes(bad).expect_err(bad);
        }
        for ms in [1_000, 90_000, 7_260_000, 90_000_000] {
            assert_eq!(parse_duration(&format_duration_ms(ms)), Ok(Duration::from_millis(ms)));
        }
    }
}
