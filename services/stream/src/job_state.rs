//! The states of a job, and their names in its summary.

/// The combined state of a job's parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobState {
    Waiting,
    Running,
    Failed,
    Stopped,
    Done,
}

impl JobState {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [Self::Waiting, Self::Running, Self::Failed, Self::Stopped, Self::Done]
            .into_iter()
            .find(|state| state.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
            Self::Done => "done",
        }
    }
}
