//! Go's `time.Time`, always in UTC, and `time.Duration`: how they print, and their methods.

use crate::value::{Value, exactly};
use jiff::Timestamp;

const SECOND_NS: i64 = 1_000_000_000;

/// The elements of Go's reference time with their equivalents in `strftime`. Of two with a common beginning, the longer is first.
const LAYOUT_ELEMENTS: [(&str, &str); 28] = [
    ("January", "%B"),
    ("Jan", "%b"),
    ("Monday", "%A"),
    ("Mon", "%a"),
    ("MST", "UTC"),
    ("2006", "%Y"),
    ("002", "%j"),
    ("01", "%m"),
    ("02", "%d"),
    ("03", "%I"),
    ("04", "%M"),
    ("05", "%S"),
    ("06", "%y"),
    ("15", "%H"),
    ("_2006", "_%Y"),
    ("_2", "%e"),
    ("1", "%-m"),
    ("2", "%-d"),
    ("3", "%-I"),
    ("4", "%-M"),
    ("5", "%-S"),
    ("PM", "%p"),
    ("pm", "%P"),
    ("Z07:00", "Z"),
    ("Z0700", "Z"),
    ("-07:00", "+00:00"),
    ("-0700", "+0000"),
    ("-07", "+00"),
];

pub(crate) fn format_time(unix_ns: i64) -> String {
    format_layout(unix_ns, "2006-01-02 15:04:05.999999999 -0700 MST")
}

pub(crate) fn format_duration(ns: i64) -> String {
    let (sign, size) = (if ns < 0 { "-" } else { "" }, ns.unsigned_abs());
    let decimal = |ns: u64, digits: u32| {
        let unit = 10_u64.pow(digits);
        format!("{}{}", ns / unit, trim_fraction(&format!(".{:01$}", ns % unit, digits as usize)))
    };
    let minutes = size / 60_000_000_000;
    match size {
        0 => "0s".to_owned(),
        1..1_000 => format!("{ns}ns"),
        1_000..1_000_000 => format!("{sign}{}µs", decimal(size, 3)),
        1_000_000..1_000_000_000 => format!("{sign}{}ms", decimal(size, 6)),
        _ if minutes == 0 => format!("{sign}{}s", decimal(size, 9)),
        _ if minutes < 60 => format!("{sign}{minutes}m{}s", decimal(size % 60_000_000_000, 9)),
        _ => format!("{sign}{}h{}m{}s", minutes / 60, minutes % 60, decimal(size % 60_000_000_000, 9)),
    }
}

pub(crate) fn call_method(receiver: &Value, name: &str, arguments: &[Value]) -> Result<Value, String> {
    let result = match (receiver, arguments) {
        (Value::Time(ns), []) => time_property(*ns, name),
        (Value::Duration(ns), []) => duration_property(*ns, name),
        _ => exactly(arguments).map(|[argument]| method_with_argument(receiver, name, argument))?,
    };
    result.ok_or_else(|| format!("{} has no such method for these arguments", receiver.type_name()))
}

fn time_property(ns: i64, name: &str) -> Option<Value> {
    let number = |layout| format_layout(ns, layout).parse().ok().map(Value::Int);
    match name {
        "UTC" | "Local" => Some(Value::Time(ns)),
        "String" => Some(Value::text(format_time(ns))),
        "Unix" => Some(Value::Int(ns.div_euclid(SECOND_NS))),
        "UnixMilli" => Some(Value::Int(ns.div_euclid(1_000_000))),
        "UnixNano" => Some(Value::Int(ns)),
        "Month" => Some(Value::text(format_layout(ns, "January"))),
        "Weekday" => Some(Value::text(format_layout(ns, "Monday"))),
        "Year" => number("2006"),
        "YearDay" => number("002"),
        "Day" => number("2"),
        "Hour" => number("15"),
        "Minute" => number("4"),
        "Second" => number("5"),
        _ => None,
    }
}

fn duration_property(ns: i64, name: &str) -> Option<Value> {
    Some(match name {
        "String" => Value::text(format_duration(ns)),
        "Hours" => Value::Float(ns as f64 / 3_600e9),
        "Minutes" => Value::Float(ns as f64 / 60e9),
        "Seconds" => Value::Float(ns as f64 / 1e9),
        "Milliseconds" => Value::Int(ns / 1_000_000),
        "Nanoseconds" => Value::Int(ns),
        _ => return None,
    })
}

fn method_with_argument(receiver: &Value, name: &str, argument: &Value) -> Option<Value> {
    use Value::{Bool, Duration, Int, Text, Time};
    Some(match (receiver, name, argument) {
        (Time(ns), "Format", Text(layout)) => Value::text(format_layout(*ns, layout)),
        (Time(ns), "Add", Duration(more) | Int(more)) => Time(ns.saturating_add(*more)),
        (Time(ns), "Sub", Time(other)) => Duration(ns.saturating_sub(*other)),
        (Time(ns), "Before", Time(other)) => Bool(ns < other),
        (Time(ns), "After", Time(other)) => Bool(ns > other),
        (Time(ns), "Equal", Time(other)) => Bool(ns == other),
        (Duration(ns), "Truncate", Duration(unit @ 1..) | Int(unit @ 1..)) => Duration(ns - ns % unit),
        (Duration(ns), "Round", Duration(unit @ 1..) | Int(unit @ 1..)) => {
            Duration(ns.saturating_add(unit / 2 * ns.signum()) / unit * unit)
        }
        _ => return None,
    })
}

fn format_layout(unix_ns: i64, mut layout: &str) -> String {
    let time = Timestamp::from_nanosecond(unix_ns.into()).expect("64 bits of nanoseconds are a valid time");
    let mut text = String::new();
    while let Some(first) = layout.chars().next() {
        let (length, part) = match LAYOUT_ELEMENTS.iter().find(|(element, _)| layout.starts_with(element)) {
            Some((element, format)) => (element.len(), time.strftime(format).to_string()),
            None => format_fraction(unix_ns, layout).unwrap_or_else(|| (first.len_utf8(), first.to_string())),
        };
        text += &part;
        layout = &layout[length..];
    }
    text
}

/// The length and the text of an element such as `.000` or `.999`, if `layout` begins with one.
fn format_fraction(unix_ns: i64, layout: &str) -> Option<(usize, String)> {
    let digits = layout.strip_prefix(['.', ','])?;
    let digits = &digits[..digits.bytes().take_while(u8::is_ascii_digit).count()];
    let is_all = |digit| !digits.is_empty() && digits.bytes().all(|byte| byte == digit);
    let mut fraction = format!("{}{:09}", &layout[..1], unix_ns.rem_euclid(SECOND_NS));
    fraction.truncate(1 + digits.len());
    let fraction =
        if is_all(b'9') { trim_fraction(&fraction) } else { is_all(b'0').then_some(&*fraction)? };
    Some((1 + digits.len(), fraction.to_owned()))
}

fn trim_fraction(fraction: &str) -> &str {
    fraction.trim_end_matches('0').trim_end_matches(['.', ','])
}
