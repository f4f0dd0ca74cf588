//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `JobState`"]
pub use crate::JobState as State;
#[deprecated = "use `MapReduceService`"]
pub use crate::MapReduceService as MapReduce;

#[deprecated = "use `JobStatus`"]
pub type Seen = crate::JobStatus;
#[deprecated = "use `MapReduceClient`"]
pub type Jobs = crate::MapReduceClient;
#[deprecated = "use `PhaseProgress`"]
pub type Share = crate::PhaseProgress;

#[deprecated = "use `executors`"]
pub fn hands(listen: &str) -> Vec<std::sync::Arc<dyn service_work_engine::TaskExecutor>> {
    crate::executors(listen)
}
