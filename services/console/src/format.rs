//! Human-readable formatting of numbers.

use std::time::Duration;

pub(crate) use common::units::format_bytes;

/// `12,408`.
pub(crate) fn format_count(number: u64) -> String {
    let digits = number.to_string();
    let mut grouped = String::with_capacity(digits.len() + digits.len() / 3);
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// `1 key`, `7 keys`.
pub(crate) fn format_count_with_noun(number: u64, one: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{} {one}{plural}", format_count(number))
}

/// `80 µs`, `4.1 ms`, `1.3 s`.
pub(crate) fn format_latency(us: u64) -> String {
    let (number, unit) = match us {
        0..1_000 => return format!("{us} µs"),
        1_000..999_500 => (us as f64 / 1e3, "ms"),
        _ => (us as f64 / 1e6, "s"),
    };
    format!("{number:.*} {unit}", usize::from(number < 9.95))
}

/// `12 s`, `3 min`, `5 h`.
pub(crate) fn format_duration(span: Duration) -> String {
    match span.as_secs() {
        seconds @ 0..60 => format!("{seconds} s"),
        seconds @ 60..3600 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Numbers have the digits that matter, and no more.
    #[test]
    fn numbers_are_short() {
        let counts = [0, 999, 1_000, 12_408, 1_234_567].map(format_count);
        assert_eq!(counts, ["0", "999", "1,000", "12,408", "1,234,567"]);
        let times = [80, 4_100, 1_310_000, 60_000_000].map(format_latency);
        assert_eq!(times, ["80 µs", "4.1 ms", "1.3 s", "60 s"]);
        let spans = [5, 60, 7_300].map(|seconds| format_duration(Duration::from_secs(seconds)));
        assert_eq!(spans, ["5 s", "1 min", "2 h"]);
        assert_eq!([format_count_with_noun(1, "key"), format_count_with_noun(0, "key")], ["1 key", "0 keys"]);
    }
}
