//! Go's `fmt`: how values print, and the verbs of `printf`. As in Go, a verb that does not suit its value prints a complaint.

use crate::time::{format_duration, format_time};
use crate::value::{Value, check_text_bytes};

/// Larger widths and precisions are refused.
const WIDTH_MAX: usize = 1_000;

/// What stands between `%` and the verb.
#[derive(Default)]
struct VerbOptions {
    flags: String,
    width: usize,
    precision: Option<usize>,
}

/// The arguments of one call, and which is next.
struct ArgumentCursor<'a> {
    all: &'a [Value],
    next: usize,
    is_reordered: bool,
}

/// As `%v`.
pub(crate) fn display(value: &Value) -> String {
    format_verb('v', &VerbOptions::default(), value)
}

pub(crate) fn printf(mut format: &str, arguments: &[Value]) -> Result<String, String> {
    let (mut text, mut cursor) =
        (String::new(), ArgumentCursor { all: arguments, next: 0, is_reordered: false });
    while let Some((before, mut rest)) = format.split_once('%') {
        text += before;
        let options = VerbOptions::take(&mut rest, &mut cursor)?;
        let mut letters = rest.chars();
        match letters.next() {
            None => text += "%!(NOVERB)",
            Some('%') => text.push('%'),
            Some(verb) => match cursor.take() {
                Some(value) => text += &format_verb(verb, &options, value),
                None => text += &format!("%!{verb}(MISSING)"),
            },
        }
        check_text_bytes(text.len())?;
        format = letters.as_str();
    }
    text += format;
    if let (false, Some(extra @ [_, ..])) = (cursor.is_reordered, arguments.get(cursor.next..)) {
        text += &format!("%!(EXTRA {})", Vec::from_iter(extra.iter().map(display_with_type)).join(", "));
    }
    Ok(text)
}

/// As `%g`, with this many significant digits, or with as few as identify the value.
pub(crate) fn format_general(value: f64, precision: Option<usize>) -> String {
    if !value.is_finite() {
        return service_promql::format_value(value);
    }
    let digits = precision.map(|digits| digits.max(1));
    let (mantissa, exponent) = split_exponent(value, digits.map(|digits| digits - 1));
    let trim = |text: &str| {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }.to_owned()
    };
    match digits {
        _ if exponent < -4 || exponent >= digits.unwrap_or(6) as i32 => {
            format!("{}e{exponent:+03}", trim(&mantissa))
        }
        Some(digits) => trim(&format!("{value:.*}", (digits as i32 - 1 - exponent) as usize)),
        None => value.to_string(),
    }
}

impl<'a> ArgumentCursor<'a> {
    fn take(&mut self) -> Option<&'a Value> {
        self.next += 1;
        self.all.get(self.next - 1)
    }

    /// Obeys an index such as `[2]`.
    fn seek(&mut self, rest: &mut &str) -> Result<(), String> {
        if let Some((index, after)) = rest.strip_prefix('[').and_then(|after| after.split_once(']')) {
            let index = index.parse().ok().filter(|index| (1..=self.all.len()).contains(index));
            (self.next, self.is_reordered, *rest) =
                (index.ok_or("an argument's index is invalid")? - 1, true, after);
        }
        Ok(())
    }

    /// Reads digits, or for `*` an argument; 0 if there is neither.
    fn take_number(&mut self, rest: &mut &str) -> Result<i64, String> {
        self.seek(rest)?;
        let number = if let Some(after) = rest.strip_prefix('*') {
            *rest = after;
            self.take().ok_or("* lacks its argument")?.as_int()?
        } else {
            let (digits, after) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
            *rest = after;
            if digits.is_empty() { 0 } else { digits.parse().unwrap_or(i64::MAX) }
        };
        match number.unsigned_abs() > WIDTH_MAX as u64 {
            true => Err(format!("a width or precision is at most {WIDTH_MAX}")),
            false => Ok(number),
        }
    }
}

impl VerbOptions {
    fn take(rest: &mut &str, cursor: &mut ArgumentCursor<'_>) -> Result<Self, String> {
        let (flags, after) = rest.split_at(rest.bytes().take_while(|byte| b"+-# 0".contains(byte)).count());
        *rest = after;
        let (mut flags, width) = (flags.to_owned(), cursor.take_number(rest)?);
        flags.extend((width < 0).then_some('-'));
        let mut precision = None;
        if let Some(after) = rest.strip_prefix('.') {
            *rest = after;
            precision = cursor.take_number(rest)?.try_into().ok();
        }
        cursor.seek(rest)?;
        Ok(Self { flags, width: width.unsigned_abs() as usize, precision })
    }

    fn has(&self, flag: char) -> bool {
        self.flags.contains(flag)
    }

    fn pad(&self, text: &str) -> String {
        let width = self.width;
        match (self.has('-'), self.has('0')) {
            (true, _) => format!("{text:<width$}"),
            (false, true) => format!("{text:0>width$}"),
            (false, false) => format!("{text:>width$}"),
        }
    }

    /// Adds the sign that the flags ask for. Zeros go between it and the digits.
    fn pad_number(&self, number: &str) -> String {
        let (sign, digits) = match number.split_at(usize::from(number.starts_with(['+', '-']))) {
            ("", digits) if self.has('+') => ("+", digits),
            ("", digits) if self.has(' ') => (" ", digits),
            signed => signed,
        };
        let (width, signed) = (self.width, format!("{sign}{digits}"));
        match (self.has('-'), self.has('0') && !matches!(digits, "Inf" | "NaN")) {
            (true, _) => format!("{signed:<width$}"),
            (false, true) => format!("{sign}{digits:0>0$}", width.saturating_sub(sign.len())),
            (false, false) => format!("{signed:>width$}"),
        }
    }
}

fn display_with_type(value: &Value) -> String {
    if *value == Value::Nil { display(value) } else { format!("{}={}", value.type_name(), display(value)) }
}

fn format_verb(verb: char, options: &VerbOptions, value: &Value) -> String {
    let formatted = match value {
        _ if verb == 'T' => Some(options.pad(value.type_name())),
        Value::Nil => (verb == 'v').then(|| options.pad("<nil>")),
        Value::Bool(value) => matches!(verb, 'v' | 't').then(|| options.pad(&value.to_string())),
        Value::Int(value) => format_integer(verb, options, *value),
        Value::Float(value) => format_float(verb, options, *value),
        Value::Text(text) => format_text(verb, options, text),
        Value::Time(ns) => format_text(verb, options, &format_time(*ns)),
        Value::Duration(ns) if verb == 'd' => format_integer(verb, options, *ns),
        Value::Duration(ns) => format_text(verb, options, &format_duration(*ns)),
        _ => Some(format_collection(verb, options, value)),
    };
    formatted.unwrap_or_else(|| match value {
        Value::Nil => format!("%!{verb}(<nil>)"),
        _ => format!("%!{verb}({}={})", value.type_name(), format_verb('v', options, value)),
    })
}

/// The verb applies to each key and element.
fn format_collection(verb: char, options: &VerbOptions, collection: &Value) -> String {
    let format = |value: &Value| format_verb(verb, options, value);
    if let Value::Struct(fields) = collection {
        return format!("{{{}}}", Vec::from_iter(fields.iter().map(|(_, value)| format(value))).join(" "));
    }
    let is_map = !matches!(collection, Value::Samples(_));
    let mut text = String::new();
    for (key, value) in collection.entries().unwrap_or_default() {
        // Wide padding multiplies the size. The caller refuses or cuts a text that is too long.
        if check_text_bytes(text.len()).is_err() {
            break;
        }
        text.extend((!text.is_empty()).then_some(' '));
        text.extend(is_map.then(|| format(&key) + ":"));
        text += &format(&value);
    }
    format!("{}[{text}]", if is_map { "map" } else { "" })
}

fn format_integer(verb: char, options: &VerbOptions, value: i64) -> Option<String> {
    let letter = u32::try_from(value).ok().and_then(char::from_u32).unwrap_or(char::REPLACEMENT_CHARACTER);
    let size = value.unsigned_abs();
    let (prefix, digits) = match verb {
        'v' | 'd' => ("", size.to_string()),
        'b' => ("0b", format!("{size:b}")),
        'o' => ("0", format!("{size:o}")),
        'x' => ("0x", format!("{size:x}")),
        'X' => ("0X", format!("{size:X}")),
        'c' => return Some(options.pad(&letter.to_string())),
        'q' => return Some(options.pad(&quote(&letter.to_string(), '\''))),
        'U' => return Some(options.pad(&format!("U+{size:04X}"))),
        _ => return None,
    };
    let (sign, prefix) = (if value < 0 { "-" } else { "" }, if options.has('#') { prefix } else { "" });
    Some(options.pad_number(&format!("{sign}{prefix}{digits:0>0$}", options.precision.unwrap_or_default())))
}

fn format_float(verb: char, options: &VerbOptions, value: f64) -> Option<String> {
    let decimals = options.precision.unwrap_or(6);
    let number = match verb.to_ascii_lowercase() {
        'e' | 'f' if !value.is_finite() => format_general(value, None),
        'v' | 'g' => format_general(value, options.precision),
        'f' => format!("{value:.decimals$}"),
        'e' => {
            let (mantissa, exponent) = split_exponent(value, Some(decimals));
            format!("{mantissa}e{exponent:+03}")
        }
        _ => return None,
    };
    Some(options.pad_number(&if verb.is_ascii_uppercase() { number.replace('e', "E") } else { number }))
}

/// `value` must be finite.
fn split_exponent(value: f64, decimals: Option<usize>) -> (String, i32) {
    let text = decimals.map_or_else(|| format!("{value:e}"), |decimals| format!("{value:.decimals$e}"));
    let (mantissa, exponent) = text.split_once('e').expect("the format has an exponent");
    (mantissa.to_owned(), exponent.parse().expect("an exponent is a number"))
}

fn format_text(verb: char, options: &VerbOptions, text: &str) -> Option<String> {
    let text = String::from_iter(text.chars().take(options.precision.unwrap_or(usize::MAX)));
    Some(options.pad(&match verb {
        'v' | 's' => text,
        'q' => quote(&text, '"'),
        'x' => text.bytes().map(|byte| format!("{byte:02x}")).collect(),
        'X' => text.bytes().map(|byte| format!("{byte:02X}")).collect(),
        _ => return None,
    }))
}

fn quote(text: &str, mark: char) -> String {
    let escape = |letter: char| match "\x07\x08\x0c\n\r\t\x0b".find(letter) {
        Some(index) => format!("\\{}", &"abfnrtv"[index..=index]),
        None if letter == mark || letter == '\\' => format!("\\{letter}"),
        None if letter.is_ascii_control() => format!("\\x{:02x}", u32::from(letter)),
        None if letter.is_control() => format!("\\u{:04x}", u32::from(letter)),
        None => letter.to_string(),
    };
    format!("{mark}{}{mark}", String::from_iter(text.chars().map(escape)))
}
