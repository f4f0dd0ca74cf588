//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `AttemptError`"]
pub use crate::AttemptError as Trouble;
#[deprecated = "use `ProgramExecutor`"]
pub use crate::ProgramExecutor as Program;
#[deprecated = "use `StopCause`"]
pub use crate::StopCause as Cause;
#[deprecated = "use `TaskExecutor`"]
pub use crate::TaskExecutor as Hand;
#[deprecated = "use `TaskState`"]
pub use crate::TaskState as State;

#[deprecated = "use `AttemptContext`"]
pub type Turn = crate::AttemptContext;
#[deprecated = "use `JobSummary`"]
pub type Job = crate::JobSummary;
#[deprecated = "use `LogLine`"]
pub type Line = crate::LogLine;
#[deprecated = "use `ProgramEnvironment`"]
pub type Environment = crate::ProgramEnvironment;
#[deprecated = "use `RegisteredWorker`"]
pub type Present = crate::RegisteredWorker;
#[deprecated = "use `TaskInfo`"]
pub type Known = crate::TaskInfo;
#[deprecated = "use `TaskSpec`"]
pub type Order = crate::TaskSpec;
#[deprecated = "use `UploadedFile`"]
pub type Sent = crate::UploadedFile;
#[deprecated = "use `WorkClient`"]
pub type Orders = crate::WorkClient;
#[deprecated = "use `WorkService`"]
pub type Work = crate::WorkService;
