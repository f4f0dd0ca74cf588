//! A job as a person writes it, in TOML or JSON.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a job reads, makes and writes. Only these words have a meaning; whether they make sense is said when a job begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Description {
    /// The job's name: lowercase letters, digits, `-`, `_` and points.
    pub name: String,
    /// The fields that records are grouped by.
    #[serde(default, skip_serializing_if = "Names::is_empty")]
    pub key: Names,
    /// How many workers share the job: each has the groups that fall to it.
    #[serde(default = "one")]
    pub parts: u32,
    /// The one worker that does it, by name: where files are on one machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on: Option<String>,
    /// What is read.
    pub source: Source,
    /// What becomes of a record before it is counted, step by step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub map: Vec<MapStep>,
    /// How time matters.
    #[serde(default)]
    pub window: WindowWanted,
    /// The results by their names, as `total = "sum amount"`.
    pub aggregate: BTreeMap<String, String>,
    /// Where results go; they can be asked for in any case.
    #[serde(default)]
    pub sink: Sink,
}

fn one() -> u32 {
    1
}

/// One name, or several.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Names {
    /// A name by itself.
    One(String),
    /// A list of them.
    Several(Vec<String>),
}

impl Default for Names {
    fn default() -> Self {
        Self::Several(Vec::new())
    }
}

impl Names {
    /// All of them.
    pub fn all(&self) -> &[String] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Several(names) => names,
        }
    }

    fn is_empty(&self) -> bool {
        self.all().is_empty()
    }
}

/// One of `topic`, `keys` and `files`, and what a record looks like.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Source {
    /// A topic that is kept: each message is a record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// What keys begin with: each value is a record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<String>,
    /// The keys' space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space: Option<String>,
    /// Files, or patterns of them, as `/var/log/shop/*.log`: each line is a record.
    #[serde(skip_serializing_if = "Names::is_empty")]
    pub files: Names,
    /// `json` or `text`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    /// Names for the fields of separated lines.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<String>,
    /// What stands between them; a comma unless told otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub separator: Option<String>,
    /// A pattern whose named groups are fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
}

/// One of `filter`, `fields`, `split` and `program`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MapStep {
    /// Which records stay, as `amount > 10`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// New fields by their names, each from an old one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub fields: BTreeMap<String, String>,
    /// A field whose parts become records: a list, or a text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub split: Option<String>,
    /// What stands between the parts of a text; white space unless told otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The parts' own field; the same one unless told otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// A program, with its arguments, that reads records as lines and writes others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub program: Vec<String>,
    /// Files that the program needs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// What the program reads and writes: `json`, or `text`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
}

/// How time matters. Without `size` and `gap` there are totals, which go on for ever.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Window")]
pub struct WindowWanted {
    /// The field that says when something happened.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// Its form, as `%d/%b/%Y:%H:%M:%S %z`, where that is none of the usual ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    /// How long a window is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<String>,
    /// How often one begins; as long as it is unless told otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// The silence that ends a session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<String>,
    /// How much out of order records may be.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disorder: Option<String>,
    /// For how long after that they still correct a result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lateness: Option<String>,
    /// What becomes of later ones: `aside`, or `drop`. They are counted in any case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub late: Option<String>,
    /// After how long without a record time goes on by the clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle: Option<String>,
}

/// At most one of `keys`, `topic` and `file`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Sink {
    /// What keys begin with, each of which holds a result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<String>,
    /// The keys' space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space: Option<String>,
    /// A topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// A file, to which lines are added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// `complete`, or `changed` for results that are still open, too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub when: Option<String>,
}

impl Description {
    /// Reads TOML, or JSON where the text begins as that does.
    ///
    /// # Errors
    /// Where and why it is none, for people.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        if text.trim_start().starts_with('{') {
            return serde_json::from_str(text).map_err(|error| error.to_string());
        }
        toml::from_str(text).map_err(|error| error.to_string().trim_end().to_owned())
    }
}
