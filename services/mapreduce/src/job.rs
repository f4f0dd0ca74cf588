//! What people ask for: a job, as JSON and as Rust have it.

use crate::raw::path;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_work::Sent;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// A MapReduce job. Only input and output must be said: see [`Job::new`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Job {
    /// What people call it.
    #[serde(default)]
    pub name: String,
    /// What becomes of the input's lines.
    pub map: Map,
    /// A program that makes lines with one key fewer before they leave the machine where they were mapped: it reads and writes
    /// as the reducer does, and may run any number of times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub combine: Option<String>,
    /// What becomes of the sorted lines; without it, what was mapped is the output, in the input's order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reduce: Option<Reduce>,
    /// How many reducers share the keys, each of which writes one file; by the input's size where this is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reducers: Option<u32>,
    /// Files, folders and patterns such as `logs/*`; `space:NAME/PREFIX` for keys; `job:ID` for what an earlier job put out.
    pub input: Vec<String>,
    /// The folder for the output, which is not there yet or empty. Workers must see it, as they must the input.
    #[serde(with = "path")]
    #[schemars(with = "String")]
    pub output: PathBuf,
    /// The folder that relative paths are relative to.
    #[serde(default, with = "path")]
    #[schemars(with = "String")]
    pub folder: PathBuf,
    /// What lies beside the programs where they run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<Sent>,
    /// Variables of the programs' environment.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<String, String>,
    /// How many lines of each task may be left out because the mapper fails over them.
    #[serde(default)]
    pub skips_max: u64,
    /// How often a task may fail. Workers that are lost do not count.
    #[serde(default = "failures_max")]
    pub failures_max: u32,
    /// How long one attempt at a task may take, in ms; as long as it needs where this is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt_ms_max: Option<u64>,
    /// How much memory a task may sort in, in bytes.
    #[serde(default = "memory_bytes")]
    pub memory_bytes: u64,
    /// How much input a task reads, in bytes.
    #[serde(default = "split_bytes")]
    pub split_bytes: u64,
}

/// What maps: a function of flotilla's own, or a program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Map {
    /// Each word is a line.
    Words,
    /// Lines stay that this regular expression finds.
    Grep(String),
    /// Lines stay as they are.
    Lines,
    /// Each word, with the file that it is in.
    Index,
    /// A command for the shell: it reads lines, and writes a key, a tab and a value a line.
    Program(String),
}

/// What reduces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Reduce {
    /// Each line once, with how often it was there.
    Count,
    /// Lines stay as they are: the output is sorted, from its first file to its last.
    Lines,
    /// Each key once, with all its values.
    Index,
    /// A command for the shell: it reads lines in order, so that those with one key follow each other.
    Program(String),
}

fn failures_max() -> u32 {
    4
}

fn memory_bytes() -> u64 {
    256 << 20
}

fn split_bytes() -> u64 {
    64 << 20
}

impl Job {
    /// A job with what it does, from where and to where.
    pub fn new(map: Map, reduce: Option<Reduce>, input: Vec<String>, output: impl Into<PathBuf>) -> Self {
        Self {
            name: String::new(),
            map,
            combine: None,
            reduce,
            reducers: None,
            input,
            output: output.into(),
            folder: PathBuf::new(),
            files: Vec::new(),
            variables: BTreeMap::new(),
            skips_max: 0,
            failures_max: failures_max(),
            attempt_ms_max: None,
            memory_bytes: memory_bytes(),
            split_bytes: split_bytes(),
        }
    }
}
