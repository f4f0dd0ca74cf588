//! C's conversions of numbers, which scripts can observe in Redis.

/// A cast to `long long` on x86-64: what does not fit becomes the lowest integer.
pub(super) fn truncate_to_i64(number: f64) -> i64 {
    const BOUND: f64 = 9_223_372_036_854_775_808.0;
    if (-BOUND..BOUND).contains(&number) { number as i64 } else { i64::MIN }
}

/// `printf("%.*g", digits, number)`, for one digit or more.
pub(super) fn format_general(number: f64, digits: usize) -> String {
    if number.is_nan() {
        return if number.is_sign_negative() { "-nan" } else { "nan" }.to_owned();
    }
    let scientific = format!("{number:.*e}", digits - 1);
    // Infinity has no exponent.
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific };
    let exponent: isize = exponent.parse().expect("an exponent is an integer");
    match (digits - 1).checked_add_signed(-exponent) {
        Some(decimals) if exponent >= -4 => {
            without_trailing_zeros(&format!("{number:.decimals$}")).to_owned()
        }
        _ => format!("{}e{exponent:+03}", without_trailing_zeros(mantissa)),
    }
}

/// How many bytes `strtod` consumes from the start of `text`; 0 if there is no number.
pub(super) fn number_length(text: &[u8]) -> usize {
    let sign = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    let rest = &text[sign..];
    let starts_with =
        |word: &str| rest.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()));
    if let Some(word) = ["infinity", "inf", "nan"].into_iter().find(|word| starts_with(word)) {
        return sign + word.len();
    }
    if starts_with("0x")
        && let Some(length) = unsigned_number_length(&rest[2..], u8::is_ascii_hexdigit, b'p')
    {
        return sign + 2 + length;
    }
    unsigned_number_length(rest, u8::is_ascii_digit, b'e').map_or(0, |length| sign + length)
}

/// The length of digits with an optional point and exponent.
fn unsigned_number_length(text: &[u8], is_digit: fn(&u8) -> bool, exponent_letter: u8) -> Option<usize> {
    let run =
        |from: usize, is_digit: fn(&u8) -> bool| text.iter().skip(from).take_while(|it| is_digit(it)).count();
    let whole = run(0, is_digit);
    let has_point = text.get(whole) == Some(&b'.');
    let fraction = if has_point { run(whole + 1, is_digit) } else { 0 };
    if whole + fraction == 0 {
        return None;
    }
    let end = whole + usize::from(has_point) + fraction;
    if text.get(end).map(u8::to_ascii_lowercase) != Some(exponent_letter) {
        return Some(end);
    }
    let exponent_at = end + 1 + usize::from(matches!(text.get(end + 1), Some(b'+' | b'-')));
    Some(match run(exponent_at, u8::is_ascii_digit) {
        0 => end,
        length => exponent_at + length,
    })
}

fn without_trailing_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Numbers are formatted as by the C library.
        #[test]
        fn formatting_agrees_with_c(
            number in prop_oneof![any::<f64>(), (-99_999..99_999, -9..19).prop_map(|(n, e)| f64::from(n) * 10_f64.powi(e))],
            digits in 1..=17_usize,
        ) {
            let lua = mlua::Lua::new();
            let expected: String = lua.load("return string.format(...)").call((format!("%.{digits}g"), number)).unwrap();
            prop_assert_eq!(format_general(number, digits), expected);
        }
    }
}
