//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `OneOrManyNames`"]
pub use crate::OneOrManyNames as Names;
#[deprecated = "use `ProcessingMode`"]
pub use crate::ProcessingMode as Pace;
#[deprecated = "use `StreamExecutor`"]
pub use crate::StreamExecutor as Streaming;
#[deprecated = "use `StreamJobError`"]
pub use crate::StreamJobError as Refusal;
#[deprecated = "use `StreamService`"]
pub use crate::StreamService as Streams;

#[deprecated = "use `JobPartProgress`"]
pub type Part = crate::JobPartProgress;
#[deprecated = "use `SinkConfig`"]
pub type Sink = crate::SinkConfig;
#[deprecated = "use `SourceConfig`"]
pub type Source = crate::SourceConfig;
#[deprecated = "use `StartJobResponse`"]
pub type Begun = crate::StartJobResponse;
#[deprecated = "use `StreamJobClient`"]
pub type Jobs = crate::StreamJobClient;
#[deprecated = "use `StreamJobDescription`"]
pub type Description = crate::StreamJobDescription;
#[deprecated = "use `StreamJobResults`"]
pub type Shown = crate::StreamJobResults;
#[deprecated = "use `StreamJobSummary`"]
pub type Glance = crate::StreamJobSummary;
#[deprecated = "use `WindowConfig`"]
pub type WindowWanted = crate::WindowConfig;

#[deprecated = "use `parse_interval_mode`"]
pub fn pace(text: &str) -> Result<crate::ProcessingMode, String> {
    crate::parse_interval_mode(text)
}
