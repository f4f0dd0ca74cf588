//! Import and export formats: their names, file extensions and rules for text.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The format of an import or export file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum KvFileFormat {
    /// The line is a key; its value is its line number, from 1
    #[value(alias = "words")]
    Lines,
    /// Key, tab, value
    Tsv,
    /// Key and value separated by a comma, semicolon or tab, quoted if needed
    Csv,
    /// {"key": …, "value": …, "b64": false}; with "b64": true both are in base64
    #[value(alias = "ndjson")]
    Jsonl,
}

/// File extensions and their formats; case-insensitive.
const EXTENSIONS: [(&str, KvFileFormat); 5] = [
    ("csv", KvFileFormat::Csv),
    ("tsv", KvFileFormat::Tsv),
    ("tab", KvFileFormat::Tsv),
    ("jsonl", KvFileFormat::Jsonl),
    ("ndjson", KvFileFormat::Jsonl),
];

/// The optional UTF-8 prefix, which is not part of the text.
pub(crate) const BYTE_ORDER_MARK: &str = "\u{feff}";

impl KvFileFormat {
    /// The format that the file's extension implies.
    pub fn from_extension(file: &Path) -> Option<Self> {
        let ending = file.extension()?.to_str()?.to_ascii_lowercase();
        EXTENSIONS.iter().find(|(known, _)| *known == ending).map(|(_, format)| *format)
    }

    /// Whether the format supports `--raw`.
    pub fn supports_raw(self) -> bool {
        matches!(self, Self::Tsv | Self::Lines)
    }
}

/// Whether a cell starts like a spreadsheet formula and is not a negative number. Leading apostrophes are ignored.
pub(crate) fn reads_as_formula(text: &str) -> bool {
    let text = text.trim_start_matches('\'');
    text.trim_start().starts_with(['=', '+', '-', '@']) && !looks_numeric(text)
}

/// Whether `text` consists of digits, points and commas, with an optional minus.
pub(crate) fn looks_numeric(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    digits.starts_with(|first: char| first.is_ascii_digit())
        && digits.chars().all(|it| it.is_ascii_digit() || it == '.' || it == ',')
}

/// Whether a header cell equals `name`, ignoring case and surrounding whitespace.
pub(crate) fn matches_column_name(cell: &str, name: &str) -> bool {
    cell.trim().to_lowercase() == name.trim().to_lowercase()
}

/// A key and a value in JSON: as text where both are UTF-8, otherwise both in base64.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValueLineJson {
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
    /// Whether both are in base64.
    #[serde(default)]
    pub b64: bool,
}

impl KeyValueLineJson {
    /// Encodes a key and its value.
    pub fn new(key: &[u8], value: &[u8]) -> Self {
        match (std::str::from_utf8(key), std::str::from_utf8(value)) {
            (Ok(key), Ok(value)) => Self { key: key.to_owned(), value: value.to_owned(), b64: false },
            _ => Self { key: STANDARD.encode(key), value: STANDARD.encode(value), b64: true },
        }
    }

    /// Decodes the key and value.
    pub fn decode_key_and_value(self) -> Result<(Vec<u8>, Vec<u8>), String> {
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

    /// Known extensions select a format, in any case.
    #[test]
    fn formats_by_ending() {
        for (file, format) in [
            ("keys.tsv", Some(KvFileFormat::Tsv)),
            ("KEYS.CSV", Some(KvFileFormat::Csv)),
            ("a.tsv/keys.JsonL", Some(KvFileFormat::Jsonl)),
            ("keys.ndjson", Some(KvFileFormat::Jsonl)),
            ("words.txt", None),
            ("keys.csv.gz", None),
            ("keys", None),
            ("-", None),
        ] {
            assert_eq!(KvFileFormat::from_extension(Path::new(file)), format, "{file}");
        }
    }

    /// Formulas are distinguished from plain text.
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
            let pair = KeyValueLineJson::new(key, value);
            assert_eq!(pair.b64, b64);
            let text = serde_json::to_string(&pair).unwrap();
            let again: KeyValueLineJson = serde_json::from_str(&text).unwrap();
            assert_eq!(again.decode_key_and_value().unwrap(), (key.to_vec(), value.to_vec()));
        }
    }
}
