//! The stages that parse a line's text into labels. None drops a line: one that does not parse gets the label `__error__`.

mod json;
mod logfmt;

pub(crate) use json::JsonPath;

use crate::entry::{Entry, label_name};
use crate::pattern::Pattern;
use regex::bytes::Regex;
use std::mem;

#[derive(Debug)]
pub(crate) enum Extraction {
    /// The labels and their paths; all fields if there are none.
    Json(Vec<(String, JsonPath)>),
    /// The labels and their keys; all fields if there are none.
    Logfmt {
        fields: Vec<(String, String)>,
        is_strict: bool,
        keeps_empty: bool,
    },
    Regex(Regex),
    Pattern(Pattern),
    /// Promtail's packed lines: a JSON object of labels, with the line as `_entry`.
    Unpack,
}

impl Extraction {
    pub(crate) fn apply(&self, entry: &mut Entry<'_>) {
        let bytes = mem::take(&mut entry.text);
        let lossy = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        let mut unpacked = None;
        let result = match self {
            Self::Json(paths) if paths.is_empty() => {
                json::extract_all(&String::from_utf8_lossy(&bytes), entry)
            }
            Self::Json(paths) => json::extract_paths(&String::from_utf8_lossy(&bytes), paths, entry),
            Self::Unpack => json::unpack(&String::from_utf8_lossy(&bytes), entry).map(|line| unpacked = line),
            Self::Logfmt { fields, is_strict, keeps_empty } => {
                extract_logfmt(&String::from_utf8_lossy(&bytes), fields, *is_strict, *keeps_empty, entry);
                Ok(())
            }
            Self::Regex(regex) => {
                let captures = regex.captures(&bytes);
                for name in regex.capture_names().flatten() {
                    if let Some(found) = captures.as_ref().and_then(|captures| captures.name(name)) {
                        entry.extract(label_name(name), lossy(found.as_bytes()));
                    }
                }
                Ok(())
            }
            Self::Pattern(pattern) => {
                pattern.capture(&bytes, |name, value| entry.extract(name.to_owned(), lossy(value)));
                Ok(())
            }
        };
        entry.finish_extraction();
        if let Err(error) = result {
            entry.fail("JSONParserErr", error.to_string());
        }
        entry.text = unpacked.map_or(bytes, |line| line.into_bytes().into());
    }
}

fn extract_logfmt(
    text: &str,
    fields: &[(String, String)],
    is_strict: bool,
    keeps_empty: bool,
    entry: &mut Entry<'_>,
) {
    for pair in logfmt::pairs(text) {
        match pair {
            Ok((key, value)) if fields.is_empty() && (keeps_empty || !value.is_empty()) => {
                entry.extract(label_name(key), value.into_owned());
            }
            Ok((key, value)) => {
                let labels = fields.iter().filter(|(_, wanted)| wanted == key || *wanted == label_name(key));
                labels.for_each(|(label, _)| entry.extract_listed(label.clone(), value.to_string()));
            }
            Err(why) if is_strict => return entry.fail("LogfmtParserErr", why.to_owned()),
            Err(_) => {}
        }
    }
}
