//! What the cluster remembers of jobs, as JSON.

use crate::job::Job;
use crate::raw::path;
use crate::skipped::SkippedFiles;
use client::ClusterTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Starts the reason of a task that exceeded `attempt_ms_max`.
pub(crate) const TIMED_OUT: &str = "timed out";

/// Names with numbers that add up over tasks.
pub(crate) type Counters = BTreeMap<String, u64>;

/// A job, and how it ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) job: Job,
    /// Drawn for this job: other machines lend its runs to those who know it, and its files have it in their names.
    pub(crate) secret: String,
    /// When the job was submitted, in agreed wall time.
    pub(crate) since_ms: u64,
    /// The same in cluster time; older releases do not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_ms: Option<u64>,
    /// Whether all files of the output have their names: from then on nobody calls the job off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_whole: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) end: Option<End>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct End {
    pub(crate) at_ms: u64,
    pub(crate) state: State,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
    #[serde(default)]
    pub(crate) counters: Counters,
    /// Whether all that was only needed while it ran is gone.
    #[serde(default)]
    pub(crate) is_tidy: bool,
}

/// What has become of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "JobState")]
pub enum State {
    /// It is not over.
    Running,
    /// Its output is there, whole.
    Done,
    /// It was given up; there is no output.
    Failed,
    /// It was called off; there is no output.
    Cancelled,
}

impl State {
    /// One word for it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

impl End {
    /// An end at this moment, after which there is still something to tidy up.
    pub(crate) fn now(state: State, why: Option<String>, time: ClusterTime) -> Self {
        Self { at_ms: time.wall_ms(), state, why, counters: Counters::new(), is_tidy: false }
    }
}

impl Record {
    /// Sorts jobs by when they were submitted, however wall time has stepped. Jobs of older releases come first.
    pub(crate) fn submission_order(&self) -> (Option<u64>, u64) {
        (self.cluster_ms, self.since_ms)
    }

    pub(crate) fn state(&self) -> State {
        self.end.as_ref().map_or(State::Running, |end| end.state)
    }

    /// The output's folder.
    pub(crate) fn output(&self) -> PathBuf {
        self.job.folder.join(&self.job.output)
    }

    /// Where files of the output are until they get their names.
    pub(crate) fn aside(&self) -> PathBuf {
        self.output().join(format!("_temporary-{}", &self.secret[..self.secret.len().min(8)]))
    }
}

/// What the planning task has found, which the job goes by from then on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The attempt that wrote the parts down.
    pub(crate) attempt: u32,
    pub(crate) maps: u32,
    /// 0 where nothing reduces.
    pub(crate) reducers: u32,
}

impl Plan {
    /// How many files come out.
    pub(crate) fn files(self) -> u32 {
        if self.reducers == 0 { self.maps } else { self.reducers }
    }
}

/// The runs that a map task has left behind.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Runs {
    /// Drawn for the attempt: its folder's name.
    pub(crate) name: String,
    /// That folder, on the machine where it is.
    #[serde(with = "path")]
    pub(crate) folder: PathBuf,
    /// That machine's name.
    #[serde(default)]
    pub(crate) host: String,
    /// Where it lends them to others, `host:port`.
    pub(crate) address: String,
    pub(crate) count: u32,
    #[serde(default)]
    pub(crate) counters: Counters,
}

/// A file of the output, complete and not named yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Output {
    /// Its name [aside](Record::aside).
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) counters: Counters,
}

impl Output {
    /// The name that the file of this task gets in the end, as Hadoop has it.
    pub(crate) fn final_name(number: u32) -> String {
        format!("part-{number:05}")
    }
}

/// What a task's order says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct What {
    pub(crate) step: Step,
    /// Which map or reduce task it is, from 0.
    #[serde(default)]
    pub(crate) number: u32,
    /// What it goes by; there is none before the planning task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) plan: Option<Plan>,
}

/// What a task is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Step {
    /// Finds the input, and splits it.
    Plan,
    Map,
    Reduce,
    /// Gives the output's files their names.
    Finish,
    /// Removes what a job has left that came to nothing.
    Tidy,
}

/// What a task's hand answers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Made {
    /// How long the attempt took.
    #[serde(default)]
    pub(crate) took_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) plan: Option<Plan>,
    /// Runs that a reducer needs and that cannot be had any more: the map task, and the folder's name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost: Vec<(u32, String)>,
    /// The files that the planning task skipped.
    #[serde(default, skip_serializing_if = "SkippedFiles::is_empty")]
    pub(crate) skipped: SkippedFiles,
}
