//! Exact sums for `INCRBYFLOAT`. Redis adds with 64 bits of mantissa and prints 17 decimal places, which mostly hides the
//! binary residue that an `f64` would show.

const PLACES: usize = 17;

/// The sum of two valid floats, each rounded to [`PLACES`]; `None` beyond about 10^21.
pub(crate) fn add_decimals(left: &[u8], right: &[u8]) -> Option<String> {
    let sum = parse_fixed_point(left)?.checked_add(parse_fixed_point(right)?)?;
    let (sign, units, one) = (if sum < 0 { "-" } else { "" }, sum.unsigned_abs(), 10_u128.pow(PLACES as u32));
    let text = format!("{sign}{}.{:0PLACES$}", units / one, units % one);
    Some(text.trim_end_matches('0').trim_end_matches('.').to_owned())
}

/// A number in units of its last place, rounded half away from zero.
fn parse_fixed_point(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok()?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let unsigned = mantissa.trim_start_matches(['+', '-']);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let Some(kept) = (whole.len() + PLACES).checked_add_signed(exponent.parse::<i8>().ok()?.into()) else {
        return Some(0);
    };
    let mut digits = whole.chars().chain(fraction.chars()).chain(std::iter::repeat('0'));
    let append = |units: i128, digit: char| units.checked_mul(10)?.checked_add(digit.to_digit(10)?.into());
    let units =
        digits.by_ref().take(kept).try_fold(0, append)?.checked_add((digits.next()? >= '5').into())?;
    Some(if mantissa.starts_with('-') { -units } else { units })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_leave_no_residue() {
        for (left, right, sum) in [
            ("19.99", "-19.98", Some("0.01")),
            ("-0.1", "+.10", Some("0")),
            ("5.0e3", "2.E2", Some("5200")),
            ("9007199254740993", "1e-30", Some("9007199254740993")),
            ("0", "-5e-18", Some("-0.00000000000000001")),
            ("1e21", "1e21", None),
            ("1", "inf", None),
        ] {
            assert_eq!(add_decimals(left.as_bytes(), right.as_bytes()).as_deref(), sum, "{left} + {right}");
        }
    }
}
