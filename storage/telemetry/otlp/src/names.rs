//! The names of labels and metrics, by Prometheus' default strategy `UnderscoreEscapingWithSuffixes`.

use std::borrow::Cow;

/// The words for the usual units of UCUM.
const UNITS: [(&str, &str); 26] = [
    ("%", "percent"),
    ("1", ""),
    ("A", "amperes"),
    ("By", "bytes"),
    ("Cel", "celsius"),
    ("GBy", "gigabytes"),
    ("GiBy", "gibibytes"),
    ("Hz", "hertz"),
    ("J", "joules"),
    ("KBy", "kilobytes"),
    ("KiBy", "kibibytes"),
    ("MBy", "megabytes"),
    ("MiBy", "mebibytes"),
    ("TBy", "terabytes"),
    ("TiBy", "tibibytes"),
    ("V", "volts"),
    ("W", "watts"),
    ("d", "days"),
    ("g", "grams"),
    ("h", "hours"),
    ("m", "meters"),
    ("min", "minutes"),
    ("ms", "milliseconds"),
    ("ns", "nanoseconds"),
    ("s", "seconds"),
    ("us", "microseconds"),
];

/// The words for a unit after a slash.
const PERIODS: [(&str, &str); 7] = [
    ("d", "day"),
    ("h", "hour"),
    ("m", "minute"),
    ("mo", "month"),
    ("s", "second"),
    ("w", "week"),
    ("y", "year"),
];

/// Replaces all but letters and digits by `_`, and puts `key` before a digit or a single `_`.
pub(crate) fn label_name(attribute: Cow<'_, str>) -> Cow<'_, str> {
    let is_replaced = |letter: char| !letter.is_ascii_alphanumeric() && letter != '_';
    let name =
        if attribute.contains(is_replaced) { attribute.replace(is_replaced, "_").into() } else { attribute };
    match name.as_bytes() {
        [] | [b'0'..=b'9', ..] => format!("key_{name}").into(),
        [b'_', b'_', ..] => name,
        [b'_', ..] => format!("key{name}").into(),
        _ => name,
    }
}

/// The words of `name`, those of `unit` unless it has them, and `suffix`, which moves to the end. Empty if there is no word.
pub(crate) fn metric_name(name: &str, unit: &str, suffix: Option<&str>) -> String {
    let (unit, period) = unit.split_once('/').unwrap_or((unit, ""));
    let (unit, period) = (spell_unit(unit, &UNITS), spell_unit(period, &PERIODS));
    let mut words = Vec::from_iter(split_words(name));
    if !unit.is_empty() && !words.contains(&unit.as_str()) {
        words.push(&unit);
    }
    if !period.is_empty() {
        words.extend(["per", &period]);
    }
    words.retain(|word| Some(*word) != suffix);
    words.extend(suffix);
    let name = words.join("_");
    if name.starts_with(|first: char| first.is_ascii_digit()) { format!("_{name}") } else { name }
}

/// Empty for an annotation such as `{request}`.
fn spell_unit(unit: &str, known: &[(&str, &str)]) -> String {
    let unit = if unit.contains(['{', '}']) { "" } else { unit.trim() };
    let word = known.iter().find(|(symbol, _)| *symbol == unit).map_or(unit, |(_, word)| word);
    Vec::from_iter(split_words(word)).join("_")
}

fn split_words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != ':')
        .filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names are those that Prometheus gives.
    #[test]
    fn names_follow_prometheus() {
        for (name, unit, suffix, expected) in [
            ("http.server.request.duration", "s", None, "http_server_request_duration_seconds"),
            ("system.network.io", "By", Some("total"), "system_network_io_bytes_total"),
            ("total.orders", "{order}", Some("total"), "orders_total"),
            ("seconds..waited_", "s", None, "seconds_waited"),
            ("cpu.utilization", "1", Some("ratio"), "cpu_utilization_ratio"),
            ("speed", "km/h", None, "speed_km_per_hour"),
            ("sent", "{packet}/s", None, "sent_per_second"),
            ("2xx:größe", "°F", None, "_2xx:gr_e_F"),
            ("..", "", None, ""),
        ] {
            assert_eq!(metric_name(name, unit, suffix), expected);
        }
        let labels = ["http.route", "a..ü", "1st", "_a", "__a", ""].map(|name| label_name(name.into()));
        assert_eq!(labels, ["http_route", "a___", "key_1st", "key_a", "__a", "key_"]);
    }
}
