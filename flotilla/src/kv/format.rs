//! The formats of files to import and to export: what they are called, which endings stand for them, and what text in
//! them must bear.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// What a line of a file means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// The line is a key; its value is its line number, from 1
    #[value(alias = "words")]
    Lines,
    /// Key, tab, value
    Tsv,
    /// Key and value as spreadsheets write them, between commas, semicolons or tabs, in quotes where needed
    Csv,
    /// {"key": …, "value": …, "b64": false}; with "b64": true both are in base64
    #[value(alias = "ndjson")]
    Jsonl,
}

/// The endings of files that tell their format, in any letter case.
const ENDINGS: [(&str, Format); 5] = [
    ("csv", Format::Csv),
    ("tsv", Format::Tsv),
    ("tab", Format::Tsv),
    ("jsonl", Format::Jsonl),
    ("ndjson", Format::Jsonl),
];

/// The mark that a text in UTF-8 may begin with, which is not part of it.
pub(crate) const BYTE_ORDER_MARK: &str = "\u{feff}";

impl Format {
    /// The format that the file's ending stands for.
    pub(crate) fn of_ending(file: &Path) -> Option<Self> {
        let ending = file.extension()?.to_str()?.to_ascii_lowercase();
        ENDINGS.iter().find(|(known, _)| *known == ending).map(|(_, format)| *format)
    }

    /// Whether each byte of a key or a value may stand in a line as it is.
    pub(crate) fn has_raw(self) -> bool {
        matches!(self, Self::Tsv | Self::Lines)
    }
}

/// Whether a text in a table starts as the formulas of spreadsheets do, a plain negative number apart. An apostrophe
/// before it, which spreadsheets know as the mark of a text, changes nothing about that.
pub(crate) fn reads_as_formula(text: &str) -> bool {
    let text = text.trim_start_matches('\'');
    text.trim_start().starts_with(['=', '+', '-', '@']) && !is_number(text)
}

/// Whether `text` is a number as tables hold them: digits, with a minus, a point or commas.
pub(crate) fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    digits.starts_with(|first: char| first.is_ascii_digit())
        && digits.chars().all(|it| it.is_ascii_digit() || it == '.' || it == ',')
}

/// Whether a header's cell is called `name`: letter case and blanks around it make no difference.
pub(crate) fn is_called(cell: &str, name: &str) -> bool {
    cell.trim().to_lowercase() == name.trim().to_lowercase()
}

/// A key and a value in JSON: as text where both are UTF-8, otherwise both in base64.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JsonPair {
    pub(crate) key: String,
    pub(crate) value: String,
    #[serde(default)]
    pub(crate) b64: bool,
}

impl JsonPair {
    pub(crate) fn new(key: &[u8], value: &[u8]) -> Self {
        match (std::str::from_utf8(key), std::str::from_utf8(value)) {
            (Ok(key), Ok(value)) => Self { key: key.to_owned(), value: value.to_owned(), b64: false },
            _ => Self { key: STANDARD.encode(key), value: STANDARD.encode(value), b64: true },
        }
    }

    /// The bytes again, or what is wrong with the base64.
    pub(crate) fn bytes(self) -> Result<(Vec<u8>, Vec<u8>), String> {
        let decode = |text: String| match self.b64 {
            true => STANDARD.decode(&text).map_err(|error| format!("base64 is malformed: {error}")),
            false => Ok(text.into_bytes()),
        };
        Ok((decode(self.key)?, decode(self.value)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file's ending tells its format in any letter case, and other endings tell none.
    #[test]
    fn formats_by_ending() {
        for (file, format) in [
            ("keys.tsv", Some(Format::Tsv)),
            ("KEYS.CSV", Some(Format::Csv)),
            ("a.tsv/keys.JsonL", Some(Format::Jsonl)),
            ("keys.ndjson", Some(Format::Jsonl)),
            ("words.txt", None),
            ("keys.csv.gz", None),
            ("keys", None),
            ("-", None),
        ] {
            assert_eq!(Format::of_ending(Path::new(file)), format, "{file}");
        }
    }

    /// What a spreadsheet would calculate is told from what it shows as it is.
    #[test]
    fn formulas_are_recognised() {
        for text in ["=1+2", "+49 30", "-x", "-", "@sum", "'=1", "''@a", "\t=1", "-1+2"] {
            assert!(reads_as_formula(text), "{text}");
        }
        for text in ["", "a=1", "-12.5", "'-3", "'tis", "12", "1-2", "'"] {
            assert!(!reads_as_formula(text), "{text}");
        }
    }

    /// Any bytes come back from JSON as they went in, readable where that is possible.
    #[test]
    fn json_keeps_any_bytes() {
        for (key, value, b64) in
            [(&b"k"[..], &b"v\n\"\xc3\xa4"[..], false), (b"k", b"\xff\0", true), (b"", b"", false)]
        {
            let pair = JsonPair::new(key, value);
            assert_eq!(pair.b64, b64);
            let text = serde_json::to_string(&pair).unwrap();
            let again: JsonPair = serde_json::from_str(&text).unwrap();
            assert_eq!(again.bytes().unwrap(), (key.to_vec(), value.to_vec()));
        }
    }
}
