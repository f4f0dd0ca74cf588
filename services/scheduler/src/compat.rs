//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `MissedRunPolicy`"]
pub use crate::MissedRunPolicy as Missed;
#[deprecated = "use `OverlapPolicy`"]
pub use crate::OverlapPolicy as Overlap;
#[deprecated = "use `RunOutcome`"]
pub use crate::RunOutcome as Outcome;
#[deprecated = "use `RunTarget`"]
pub use crate::RunTarget as Target;
#[deprecated = "use `ScheduleTrigger`"]
pub use crate::ScheduleTrigger as When;
#[deprecated = "use `SchedulerService`"]
pub use crate::SchedulerService as Scheduling;
#[deprecated = "use `StopReason`"]
pub use crate::StopReason as Ending;

#[deprecated = "use `ClockChangePreview`"]
pub type Change = crate::ClockChangePreview;
#[deprecated = "use `EndedRun`"]
pub type Ended = crate::EndedRun;
#[deprecated = "use `HttpTarget`"]
pub type Request = crate::HttpTarget;
#[deprecated = "use `MessageTarget`"]
pub type Message = crate::MessageTarget;
#[deprecated = "use `ProgramTarget`"]
pub type Program = crate::ProgramTarget;
#[deprecated = "use `SchedulePreview`"]
pub type Preview = crate::SchedulePreview;
#[deprecated = "use `ScheduleState`"]
pub type State = crate::ScheduleState;
#[deprecated = "use `ScheduleWithState`"]
pub type Known = crate::ScheduleWithState;
#[deprecated = "use `SchedulerClient`"]
pub type Schedules = crate::SchedulerClient;
#[deprecated = "use `UnfinishedRun`"]
pub type Run = crate::UnfinishedRun;

#[deprecated = "use `format_outcome`"]
pub fn outcome(ended: &crate::EndedRun) -> String {
    crate::format_outcome(ended)
}

#[deprecated = "use `format_target`"]
pub fn what(target: &crate::RunTarget) -> String {
    crate::format_target(target)
}

#[deprecated = "use `format_trigger`"]
pub fn when(when: &crate::ScheduleTrigger) -> String {
    crate::format_trigger(when)
}
