//! The JSON records that the cluster stores for jobs.

use crate::job::Job;
use crate::json_bytes::path;
use crate::skipped::SkippedFiles;
use client::ClusterTime;
use client::files::{FileUrl, FileVersion};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_work_engine::UndeliveredRevisions;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Hadoop's marker file for complete output.
pub(crate) const SUCCESS_MARKER: &str = "_SUCCESS";

/// The kinds of the map and reduce tasks of a job that uses the cluster's files or topics. Workers of older releases would take
/// their URLs for local paths, and never claim these kinds.
pub(crate) const MAP_FILES_KIND: &str = "map-files";
pub(crate) const REDUCE_FILES_KIND: &str = "reduce-files";

/// Named counts that are summed over tasks.
pub(crate) type Counters = BTreeMap<String, u64>;

/// A job, and how it ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct JobRecord {
    pub(crate) job: Job,
    /// A random secret that authorizes fetching the job's runs. Its prefix also appears in the job's folder names.
    pub(crate) secret: String,
    /// When the job was submitted, in agreed wall time.
    pub(crate) since_ms: u64,
    /// The submission time in cluster time; older releases do not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_ms: Option<u64>,
    /// The indexes of the inputs whose [files](PinnedFile) or offsets were listed at submission.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) pinned_inputs: BTreeSet<usize>,
    /// The id that the output's topic had at submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) output_topic_id: Option<u64>,
    /// Whether all output files have their final names, or a topic is about to get the output. The job cannot be cancelled after that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_whole: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) end: Option<JobOutcome>,
}

/// An input file in the cluster, as it was when the job was submitted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PinnedFile {
    pub(crate) version: FileVersion,
    /// Whether a name on its path below the input folder starts with `.` or `_`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_hidden: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct JobOutcome {
    pub(crate) at_ms: u64,
    pub(crate) state: JobState,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
    #[serde(default)]
    pub(crate) counters: Counters,
    /// Whether the job's temporary data has been removed.
    #[serde(default)]
    pub(crate) is_tidy: bool,
}

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "JobState")]
pub enum JobState {
    /// It has not ended.
    Running,
    /// Its output is complete.
    Done,
    /// It failed; there is no output.
    Failed,
    /// It was cancelled; there is no output.
    Cancelled,
}

impl JobState {
    /// The state's name.
    pub fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

impl JobOutcome {
    /// An outcome at `time`, with the cleanup still pending.
    pub(crate) fn ended_at(state: JobState, why: Option<String>, time: ClusterTime) -> Self {
        Self { at_ms: time.agreed_unix_ms(), state, why, counters: Counters::new(), is_tidy: false }
    }
}

impl JobRecord {
    /// Orders jobs by submission, even if the wall clock has stepped. Jobs of older releases come first.
    pub(crate) fn submission_order(&self) -> (Option<u64>, u64) {
        (self.cluster_ms, self.since_ms)
    }

    pub(crate) fn state(&self) -> JobState {
        self.end.as_ref().map_or(JobState::Running, |end| end.state)
    }

    /// Whether the input or the output is in the cluster's files or topics.
    pub(crate) fn uses_cluster_files(&self) -> bool {
        let has_url = self.job.input.iter().any(|input| input.starts_with(FileUrl::SCHEME));
        has_url || !self.pinned_inputs.is_empty() || !self.job.has_local_output()
    }

    /// The output's folder.
    pub(crate) fn output_folder(&self) -> PathBuf {
        self.job.output_folder()
    }

    /// The staging folder for output files that are not yet renamed.
    pub(crate) fn staging_folder(&self) -> PathBuf {
        self.output_folder().join(self.staging_name())
    }

    /// The staging folder's name, which differs between submissions of one id.
    pub(crate) fn staging_name(&self) -> String {
        format!("_temporary-{}", &self.secret[..self.secret.len().min(8)])
    }
}

/// The result of the planning task, which all later tasks follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobPlan {
    /// The attempt that stored the splits.
    pub(crate) attempt: u32,
    pub(crate) maps: u32,
    /// 0 in a map-only job.
    pub(crate) reducers: u32,
}

impl JobPlan {
    /// The number of output files.
    pub(crate) fn output_file_count(self) -> u32 {
        if self.reducers == 0 { self.maps } else { self.reducers }
    }
}

/// The location of a map task's runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct MapOutputLocation {
    /// The folder's name, which is random for each attempt.
    pub(crate) name: String,
    /// The folder's path on the worker's machine.
    #[serde(with = "path")]
    pub(crate) folder: PathBuf,
    /// That machine's name.
    #[serde(default)]
    pub(crate) host: String,
    /// The address of that machine's shuffle server, `host:port`.
    pub(crate) address: String,
    pub(crate) count: u32,
    #[serde(default)]
    pub(crate) counters: Counters,
}

/// A complete output file that has not been renamed yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StagedOutputFile {
    /// Its name in the [staging folder](JobRecord::staging_folder), the id of its upload to the cluster's files, or the
    /// name of its pages for a topic.
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) counters: Counters,
    /// What the output topic had refused when the first task stored its pages.
    #[serde(default, skip_serializing_if = "UndeliveredRevisions::is_empty")]
    pub(crate) undelivered_before: UndeliveredRevisions,
}

impl StagedOutputFile {
    pub(crate) fn new(name: String, counters: Counters) -> Self {
        Self { name, counters, undelivered_before: UndeliveredRevisions::default() }
    }

    /// The final name of a task's file, as in Hadoop.
    pub(crate) fn final_name(number: u32) -> String {
        format!("part-{number:05}")
    }
}

/// The parameters of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskParams {
    pub(crate) step: JobPhase,
    /// The number of the map or reduce task, from 0.
    #[serde(default)]
    pub(crate) number: u32,
    /// The job's plan; `None` for the planning task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) plan: Option<JobPlan>,
}

/// The phase that a task belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum JobPhase {
    /// Finds the input, and splits it.
    Plan,
    Map,
    Reduce,
    /// Renames the output files.
    Finish,
    /// Removes the data of a failed or cancelled job.
    Tidy,
}

/// The result that an executor returns for a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PhaseTaskResult {
    /// How long the attempt took.
    #[serde(default)]
    pub(crate) took_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) plan: Option<JobPlan>,
    /// Runs that a reducer needs and cannot fetch: the map task's number and the folder's name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost: Vec<(u32, String)>,
    /// The files that the planning task skipped.
    #[serde(default, skip_serializing_if = "SkippedFiles::is_empty")]
    pub(crate) skipped: SkippedFiles,
}
