//! Go's durations and sizes, as queries and labels write them.

/// The seconds of `1h30m`, `1.5s` or `-250ms`. Days, weeks and years are as in Prometheus.
pub(crate) fn parse_seconds(text: &str) -> Option<f64> {
    let (sign, mut rest) =
        text.strip_prefix('-').map_or((1.0, text.trim_start_matches('+')), |rest| (-1.0, rest));
    if rest == "0" {
        return Some(0.0);
    }
    let mut total_ns = 0.0;
    loop {
        let (number, after) = rest.split_at(rest.find(|letter| !is_number_part(letter))?);
        let (unit, after) = after.split_at(after.find(is_number_part).unwrap_or(after.len()));
        let unit_ns = match unit {
            "ns" => 1.0,
            "us" | "µs" | "μs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3_600e9,
            "d" => 86_400e9,
            "w" => 7.0 * 86_400e9,
            "y" => 365.0 * 86_400e9,
            _ => return None,
        };
        total_ns += (number.parse::<f64>().ok()? * unit_ns).round();
        if after.is_empty() {
            return Some(sign * total_ns / 1e9);
        }
        rest = after;
    }
}

/// The bytes of `512`, `20kB`, `3k` or `1.5 MiB`, in any case.
pub(crate) fn parse_bytes(text: &str) -> Option<f64> {
    let (number, unit) = text.split_at(text.find(|letter| !is_number_part(letter)).unwrap_or(text.len()));
    let unit = unit.trim().to_ascii_lowercase();
    let prefix = unit.strip_suffix('b').unwrap_or(&unit);
    let (base, prefix) = prefix.strip_suffix('i').map_or((1000_f64, prefix), |prefix| (1024.0, prefix));
    let power = ["", "k", "m", "g", "t", "p", "e"].iter().position(|known| *known == prefix)?;
    Some((number.parse::<f64>().ok()? * base.powi(power as i32)).floor())
}

/// How a label's text becomes a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Number,
    Duration,
    Bytes,
}

impl Unit {
    pub(crate) fn parse(self, text: &str) -> Result<f64, String> {
        let (value, expected) = match self {
            Self::Number => (text.parse().ok(), "number"),
            Self::Duration => (parse_seconds(text), "duration"),
            Self::Bytes => (parse_bytes(text), "size"),
        };
        value.ok_or_else(|| format!("not a {expected}: {text:.100}"))
    }
}

fn is_number_part(letter: char) -> bool {
    letter.is_ascii_digit() || letter == '.'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_those_of_go() {
        assert_eq!(
            ["1h30m", "1.5s", "-250ms", "3µs", "0"].map(parse_seconds),
            [5400.0, 1.5, -0.25, 3e-6, 0.0].map(Some)
        );
        assert_eq!(["", "5", "s", "1 s", "1s5"].map(parse_seconds), [None; 5]);
        assert_eq!(["7", "20kB", "3k", "1.5 KiB"].map(parse_bytes), [7.0, 20e3, 3e3, 1536.0].map(Some));
        assert_eq!(["", "kB", "5x"].map(parse_bytes), [None; 3]);
    }
}
