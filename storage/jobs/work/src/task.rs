//! A task's specification and its status.

use crate::failure_cause::FailureCause;
use client::Error;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use service_recipes::bad_request;
use std::path::{Component, Path};

/// The maximum length of a job's or task's name, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The maximum size of a specification as JSON, in bytes: every claim reads it.
const ORDER_BYTES_MAX: usize = 256 << 10;

/// The maximum number of attempts at one task.
const ATTEMPTS_MAX: u32 = 1_000;

/// The default number of attempts.
const ATTEMPTS_DEFAULT: u32 = 3;

/// The specification of a task, identified by its job and its name. Submitting it twice creates one task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Order")]
pub struct TaskSpec {
    /// The job: any text without braces and control characters.
    #[serde(default)]
    pub job: String,
    /// The task's name within the job, with the same rules.
    pub name: String,
    /// The kind of [`TaskExecutor`](crate::TaskExecutor) that runs it.
    pub kind: String,
    /// The parameters for that executor.
    pub what: Value,
    /// Files to place in the attempt's folder before it starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<UploadedFile>,
    /// The maximum number of attempts, including those whose worker was lost.
    #[serde(default = "default_attempts")]
    pub attempts_max: u32,
    /// The timeout of one attempt, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_max_ms: Option<u64>,
    /// The name of the only worker that may run it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on: Option<String>,
}

fn default_attempts() -> u32 {
    ATTEMPTS_DEFAULT
}

/// A file that the cluster keeps as long as a job needs it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "File")]
pub struct UploadedFile {
    /// Its path in the attempt's folder.
    pub name: String,
    /// The SHA-256 of its bytes, in hexadecimal.
    pub digest: String,
    /// Its size in bytes.
    pub bytes: u64,
    /// Whether it is executable.
    #[serde(default)]
    pub is_executable: bool,
}

/// A task with its current state.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "Task")]
pub struct TaskInfo {
    /// Its specification.
    pub order: TaskSpec,
    /// Its state.
    #[serde(flatten)]
    pub state: TaskState,
    /// Whether the task was cancelled and its worker is still stopping it. No other worker starts it until then.
    pub is_ending: bool,
    /// The number of the last started attempt; 0 before the first.
    pub attempt: u32,
    /// The attempt's last reported progress.
    pub progress: Value,
    /// The reason of the last failed attempt.
    pub why: Option<String>,
    /// When it was submitted, in ms since 1970.
    pub since_ms: u64,
    /// When it ended.
    pub until_ms: Option<u64>,
    /// The shard's revision at the last change that this includes.
    #[serde(skip)]
    pub(crate) revision: u64,
    /// See [`attempt_started_ms`](Self::attempt_started_ms).
    #[serde(skip)]
    pub(crate) attempt_started_ms: Option<u64>,
    /// Whether the task waits because its last attempt lost its worker, which no record stores.
    #[serde(skip)]
    pub(crate) is_abandoned: bool,
}

impl TaskInfo {
    /// When the running attempt started, in cluster time; `None` unless the task runs. Use it to measure how long the attempt takes:
    /// the other times here are wall time, which can step.
    pub fn attempt_started_ms(&self) -> Option<u64> {
        self.attempt_started_ms
    }

    /// Why the latest attempt failed; `None` while it runs, and if it succeeded or was cancelled.
    pub fn last_failure(&self) -> Option<&str> {
        match &self.state {
            TaskState::Failed { why } => Some(why),
            TaskState::Waiting if self.is_abandoned => Some(FailureCause::WorkerLost.phrase()),
            TaskState::Waiting => self.why.as_deref(),
            TaskState::Running { .. } | TaskState::Done { .. } | TaskState::Cancelled => None,
        }
    }

    /// Whether the latest attempt exceeded [`TaskSpec::time_max_ms`].
    pub fn is_timed_out(&self) -> bool {
        self.failure_cause() == Some(FailureCause::TimedOut)
    }

    pub(crate) fn failure_cause(&self) -> Option<FailureCause> {
        self.last_failure().and_then(FailureCause::decode)
    }
}

/// The state of a task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "lowercase")]
#[schemars(rename = "State")]
pub enum TaskState {
    /// No worker has claimed it.
    Waiting,
    /// A worker is running it.
    Running {
        /// The worker's name.
        worker: String,
        /// When this attempt started, in ms since 1970.
        #[serde(rename = "running_since_ms")]
        since_ms: u64,
    },
    /// It is done.
    Done {
        /// The executor's result.
        result: Value,
    },
    /// It failed and will not be retried.
    Failed {
        /// Why the last attempt failed.
        #[serde(rename = "failure")]
        why: String,
    },
    /// It was cancelled.
    Cancelled,
}

impl TaskState {
    /// Whether the state is final.
    pub fn is_over(&self) -> bool {
        matches!(self, Self::Done { .. } | Self::Failed { .. } | Self::Cancelled)
    }

    /// The state's name.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running { .. } => "running",
            Self::Done { .. } => "done",
            Self::Failed { .. } => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

impl TaskSpec {
    /// A task without files, a timeout or a specific worker.
    pub fn new(
        job: impl Into<String>,
        name: impl Into<String>,
        kind: impl Into<String>,
        what: Value,
    ) -> Self {
        Self {
            job: job.into(),
            name: name.into(),
            kind: kind.into(),
            what,
            files: Vec::new(),
            attempts_max: ATTEMPTS_DEFAULT,
            time_max_ms: None,
            on: None,
        }
    }

    /// Validates the specification.
    pub(crate) fn validate_spec(&self) -> Result<(), Error> {
        check_name("job", &self.job)?;
        check_name("task", &self.name)?;
        check_name("kind", &self.kind)?;
        if !(1..=ATTEMPTS_MAX).contains(&self.attempts_max) {
            return Err(bad_request(format!(
                "attempts_max must be 1 to {ATTEMPTS_MAX}: {}",
                self.attempts_max
            )));
        }
        if self.time_max_ms == Some(0) {
            return Err(bad_request("time_max_ms must be above 0".to_owned()));
        }
        self.files.iter().try_for_each(UploadedFile::validate_uploaded_file)?;
        let bytes = serde_json::to_vec(self).map_or(usize::MAX, |text| text.len());
        if bytes > ORDER_BYTES_MAX {
            return Err(bad_request(format!("order is longer than {ORDER_BYTES_MAX} bytes: {bytes}")));
        }
        Ok(())
    }
}

impl UploadedFile {
    /// Rejects a name that escapes the attempt's folder, and an invalid digest.
    pub(crate) fn validate_uploaded_file(&self) -> Result<(), Error> {
        let is_plain = |part: Component<'_>| matches!(part, Component::Normal(_));
        let (path, name) = (Path::new(&self.name), &self.name);
        if name.is_empty() || name.contains('\0') || name.ends_with('/') || !path.components().all(is_plain) {
            return Err(bad_request(format!("file name must be a relative path inside a folder: {name:?}")));
        }
        let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        if self.digest.len() != 64 || !self.digest.bytes().all(is_digit) {
            return Err(bad_request(format!("digest is not a SHA-256 in hexadecimal: {:?}", self.digest)));
        }
        Ok(())
    }
}

/// Rejects braces, which select a key's shard, and control characters, which are unreadable.
pub(crate) fn check_name(what: &str, name: &str) -> Result<(), Error> {
    let is_bad = |letter: char| letter.is_control() || matches!(letter, '{' | '}');
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(is_bad) {
        let why = format!("{what} needs a name of 1 to {NAME_BYTES_MAX} bytes without braces: {name:?}");
        return Err(bad_request(why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn sent(name: &str) -> UploadedFile {
        UploadedFile { name: name.to_owned(), digest: "0".repeat(64), bytes: 0, is_executable: false }
    }

    /// A task is rejected if its names are invalid, or a file would be outside the attempt's folder.
    #[test]
    fn invalid_specs_are_rejected() {
        let good = TaskSpec::new("words", "map/1", "program", json!({}));
        good.validate_spec().unwrap();
        for bad in [
            TaskSpec { job: String::new(), ..good.clone() },
            TaskSpec { job: "a}b".into(), ..good.clone() },
            TaskSpec { name: "a\nb".into(), ..good.clone() },
            TaskSpec { name: "a".repeat(257), ..good.clone() },
            TaskSpec { attempts_max: 0, ..good.clone() },
            TaskSpec { time_max_ms: Some(0), ..good.clone() },
            TaskSpec { what: json!("a".repeat(ORDER_BYTES_MAX)), ..good.clone() },
            TaskSpec { files: vec![UploadedFile { digest: "A".repeat(64), ..sent("a") }], ..good.clone() },
        ] {
            assert!(bad.validate_spec().is_err(), "{bad:?}");
        }
        for bad in ["", "/etc/passwd", "../a", "a/../b", "a/", "a\0b", "."] {
            assert!(sent(bad).validate_uploaded_file().is_err(), "{bad:?}");
        }
        sent("lib/words.py").validate_uploaded_file().unwrap();
    }

    /// A task submitted over HTTP needs only a name, a kind and its parameters.
    #[test]
    fn minimal_specs_are_parsed() {
        let order: TaskSpec =
            serde_json::from_value(json!({"name": "a", "kind": "program", "what": 1})).unwrap();
        assert_eq!((order.attempts_max, order.files.len(), order.on), (ATTEMPTS_DEFAULT, 0, None));
        assert!(
            serde_json::from_value::<TaskSpec>(json!({"name": "a", "kind": "b", "what": 1, "who": 2}))
                .is_err()
        );
    }
}
