//! Reads the times that loggers write. A time without an offset from UTC could be wrong by hours, so it counts as none.

use crate::clock::SECOND_NS;
use jiff::civil::DateTime;
use jiff::tz::Offset;

const MONTHS: [&[u8]; 12] =
    [b"Jan", b"Feb", b"Mar", b"Apr", b"May", b"Jun", b"Jul", b"Aug", b"Sep", b"Oct", b"Nov", b"Dec"];

/// The Unix nanoseconds of the time with which `text` begins: RFC 3339 and its variants, such as `2026-12-26T19:00:00.5Z` and
/// `2026-12-26 20:00:00,500 +0100`, or `26/Dec/2026:20:00:00 +0100` of web servers.
pub(crate) fn parse_timestamp(text: &[u8]) -> Option<i64> {
    let (date, rest) = match *text.first_chunk::<12>()? {
        [a, b, c, d, b'-' | b'/', e, f, b'-' | b'/', g, h, b'T' | b' ', _] => {
            ((i16::from(pair(a, b)?) * 100 + i16::from(pair(c, d)?), pair(e, f)?, pair(g, h)?), &text[11..])
        }
        [g, h, b'/', x, y, z, b'/', a, b, c, d, b':'] => {
            let month = MONTHS.iter().position(|name| **name == [x, y, z])? as i8 + 1;
            ((i16::from(pair(a, b)?) * 100 + i16::from(pair(c, d)?), month, pair(g, h)?), &text[12..])
        }
        _ => return None,
    };
    let (&[a, b, b':', c, d, b':', e, f], rest) = rest.split_first_chunk()? else { return None };
    let (fraction_ns, rest) = split_fraction(rest, SECOND_NS);
    let offset = Offset::from_seconds(parse_offset_seconds(rest)?).ok()?;
    // A leap second is the one before it.
    let time =
        DateTime::new(date.0, date.1, date.2, pair(a, b)?, pair(c, d)?, pair(e, f)?.min(59), 0).ok()?;
    offset.to_timestamp(time).ok()?.as_second().checked_mul(SECOND_NS)?.checked_add(fraction_ns)
}

/// The time that follows `<PRIORITY>` or `<PRIORITY>1 `. Journal entries depend on this rule: a change needs a new format.
pub(crate) fn parse_syslog_time(line: &[u8]) -> Option<i64> {
    let rest = &line[line.iter().take("<000000191>".len()).position(|byte| *byte == b'>')? + 1..];
    parse_timestamp(rest.strip_prefix(b"1 ").unwrap_or(rest))
}

/// The value of a field that names a time: as for [`parse_timestamp`], or a Unix time of this era in s, ms, µs or ns.
pub(crate) fn parse_time_field(value: &[u8]) -> Option<i64> {
    let digits = value.iter().take_while(|byte| byte.is_ascii_digit()).count();
    if !matches!(digits, 10 | 13 | 16 | 19) {
        return parse_timestamp(value);
    }
    let whole = value[..digits].iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));
    let unit_ns = 10_i64.pow(19 - digits as u32);
    let (fraction_ns, rest) = split_fraction(&value[digits..], unit_ns);
    i64::try_from(whole).ok()?.checked_mul(unit_ns)?.checked_add(fraction_ns).filter(|_| rest.is_empty())
}

fn pair(tens: u8, ones: u8) -> Option<i8> {
    (tens.is_ascii_digit() && ones.is_ascii_digit()).then(|| ((tens - b'0') * 10 + (ones - b'0')) as i8)
}

/// Splits off an optional decimal fraction of `unit_ns`.
fn split_fraction(text: &[u8], unit_ns: i64) -> (i64, &[u8]) {
    const DIGIT_VALUES: [i64; 9] = [100_000_000, 10_000_000, 1_000_000, 100_000, 10_000, 1_000, 100, 10, 1];
    let [b'.' | b',', digits @ ..] = text else { return (0, text) };
    let (digits, rest) = digits.split_at(digits.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let billionths: i64 =
        digits.iter().zip(DIGIT_VALUES).map(|(digit, value)| i64::from(digit - b'0') * value).sum();
    (billionths * unit_ns / SECOND_NS, rest)
}

fn parse_offset_seconds(text: &[u8]) -> Option<i32> {
    let (sign, hours, minutes, rest) = match *text.strip_prefix(b" ").unwrap_or(text) {
        [b'Z', ..] if text[0] == b'Z' => return Some(0),
        [b'U', b'T', b'C', ref rest @ ..] | [b'G', b'M', b'T', ref rest @ ..] => {
            return (!matches!(rest, [b'+' | b'-', ..])).then_some(0);
        }
        [sign @ (b'+' | b'-'), a, b, b':', c, d, ref rest @ ..]
        | [sign @ (b'+' | b'-'), a, b, c, d, ref rest @ ..] => (sign, pair(a, b)?, pair(c, d)?, rest),
        _ => return None,
    };
    let is_offset = hours <= 14 && minutes % 15 == 0 && !rest.first().is_some_and(u8::is_ascii_alphanumeric);
    is_offset
        .then(|| (i32::from(hours) * 3_600 + i32::from(minutes) * 60) * if sign == b'-' { -1 } else { 1 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unambiguous_times_are_read() {
        for text in [
            "2026-12-26T19:00:00.5Z",
            "2026-12-26T20:00:00.5000000000001+01:00 text",
            "2026-12-26 13:30:00,500 -0530",
            "2026-12-26 19:00:00.500 UTC [7]",
            "1798311600.5",
            "1798311600500",
            "1798311600500000",
            "1798311600500000000",
        ] {
            assert_eq!(parse_time_field(text.as_bytes()), Some(1_798_311_600_500_000_000), "{text}");
        }
        assert_eq!(parse_timestamp(b"26/Dec/2026:20:00:00 +0100]"), Some(1_798_311_600_000_000_000));
        for text in [
            "2026-12-26 19:00:00,123",
            "2026-12-26 19:00:00 Zone full",
            "2026-12-26 19:00:00 -1234 left",
            "2026-02-30T19:00:00Z",
            "9999-12-26T19:00:00Z",
            "12.5",
            "9999999999",
            "1798311600 ms",
        ] {
            assert_eq!(parse_time_field(text.as_bytes()), None, "{text}");
        }
    }
}
