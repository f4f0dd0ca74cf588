//! The templates of `line_format` and `label_format`.
//!
//! Most only join labels, and run for every line, so they take a short way. Any other is expanded by `service_templates`, with the
//! entry's labels as its data and Loki's names for the functions that both have.

use crate::entry::Entry;
use crate::scanner::split_string;
use service_series::Labels;
use service_templates::{Expander, OUTPUT_BYTES_MAX, Template};

/// The function that gives the entry's text.
const LINE: &str = "__line__";

const FUNCTION_NAMES: [(&str, &str); 7] = [
    (LINE, "$labels.__line__"),
    ("$", "$labels"),
    ("upper", "toUpper"),
    ("ToUpper", "toUpper"),
    ("lower", "toLower"),
    ("ToLower", "toLower"),
    ("urlencode", "urlquery"),
];

#[derive(Debug)]
pub(crate) enum EntryTemplate {
    /// Texts, each followed by the name of a label or of the line, or by none.
    Join(Vec<(String, String)>),
    General(Template),
}

impl EntryTemplate {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match parse_join(text) {
            Some(parts) => Ok(Self::Join(parts)),
            None => Template::parse(&["{{with .Labels}}", &translate(text), "{{end}}"].concat())
                .map(Self::General),
        }
    }

    /// `None` after marking the entry with an error.
    pub(crate) fn expand(&self, entry: &mut Entry<'_>, bytes_max: usize) -> Option<String> {
        self.try_expand(entry, bytes_max).map_err(|why| entry.fail("TemplateFormatErr", why)).ok()
    }

    fn try_expand(&self, entry: &Entry<'_>, bytes_max: usize) -> Result<String, String> {
        let line = String::from_utf8_lossy(&entry.text);
        match self {
            Self::Join(parts) => {
                let value_of = |name: &str| if name == LINE { &*line } else { entry.get(name) };
                let pieces = parts.iter().flat_map(|(text, name)| [text, value_of(name)]);
                match pieces.clone().map(str::len).sum::<usize>() {
                    bytes if bytes > bytes_max => Err(format!("the result exceeds {bytes_max} bytes")),
                    _ => Ok(pieces.collect()),
                }
            }
            Self::General(template) => {
                let labels = entry.labels.iter().map(|label| (&*label.name, &*label.value));
                // `with` would skip a template whose entry has neither labels nor text.
                let labels = Labels::from_pairs(labels.chain([(LINE, &*line), ("__entry__", "1")]));
                let mut no_queries = |_: &str| Err("a template of LogQL cannot query".to_owned());
                let text = Expander::new(Labels::default(), "", 0, &mut no_queries)
                    .expand(template, &labels, 0.0)?;
                // The expander cuts its result at a character's boundary.
                match text.len() + char::MAX.len_utf8() > OUTPUT_BYTES_MAX {
                    true => Err(format!(
                        "the result of a template with functions exceeds {OUTPUT_BYTES_MAX} bytes"
                    )),
                    false => Ok(text),
                }
            }
        }
    }
}

fn parse_join(mut text: &str) -> Option<Vec<(String, String)>> {
    let mut parts = Vec::new();
    while let Some((before, rest)) = text.split_once("{{") {
        let (action, after) = rest.split_once("}}")?;
        let name = Some(action.trim())
            .filter(|action| *action == LINE)
            .or_else(|| action.trim().strip_prefix('.'))?;
        if name.is_empty() || !name.chars().all(is_name_part) {
            return None;
        }
        parts.push((before.to_owned(), name.to_owned()));
        text = after;
    }
    parts.push((text.to_owned(), String::new()));
    Some(parts)
}

/// Replaces Loki's names within actions and outside strings.
fn translate(mut text: &str) -> String {
    let (mut translated, mut is_in_action) = (String::new(), false);
    while let Some(first) = text.chars().next() {
        let length = match first {
            _ if text.starts_with(if is_in_action { "}}" } else { "{{" }) => {
                is_in_action = !is_in_action;
                2
            }
            '"' | '`' if is_in_action => text.len() - split_string(text).map_or(0, |(_, rest)| rest.len()),
            _ if is_in_action && (is_name_part(first) || ".$".contains(first)) => {
                1 + text[1..].find(|letter| !is_name_part(letter)).unwrap_or(text.len() - 1)
            }
            _ => first.len_utf8(),
        };
        let token;
        (token, text) = text.split_at(length);
        translated +=
            FUNCTION_NAMES.iter().find(|(name, _)| is_in_action && *name == token).map_or(token, |it| it.1);
    }
    translated
}

fn is_name_part(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}
