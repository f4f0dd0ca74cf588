//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `NodeApi`"]
pub use crate::NodeApi as Service;
#[deprecated = "use `NodeStopReason`"]
pub use crate::NodeStopReason as Failure;

#[deprecated = "use `BatchWithDeadline`"]
pub type Call = crate::BatchWithDeadline;
#[deprecated = "use `JoinConfig`"]
pub type Join = crate::JoinConfig;
#[deprecated = "use `NodeDependencies`"]
pub type Parts = crate::NodeDependencies;
#[deprecated = "use `OriginChecker`"]
pub type Guard = crate::OriginChecker;
#[deprecated = "use `RouterFactory`"]
pub type Mount = crate::RouterFactory;

pub(crate) mod machine_names {
    #[deprecated = "use `KeyEventKind`"]
    pub use crate::machine::KeyEventKind as Change;
    #[deprecated = "use `KeyExpiry`"]
    pub use crate::machine::KeyExpiry as KeyStay;
    #[deprecated = "use `TransactionRecoveryTask`"]
    pub use crate::machine::TransactionRecoveryTask as Errand;

    #[deprecated = "use `CopyResumePoint`"]
    pub type Held = crate::machine::CopyResumePoint;
    #[deprecated = "use `DeferredFreeQueue`"]
    pub type Garbage = crate::machine::DeferredFreeQueue;
    #[deprecated = "use `ScanParams`"]
    pub type ScanRange<'a> = crate::machine::ScanParams<'a>;
    #[deprecated = "use `ShardKeyEvent`"]
    pub type Event<'a> = crate::machine::ShardKeyEvent<'a>;
    #[deprecated = "use `ShardSummary`"]
    pub type ShardView = crate::machine::ShardSummary;
    #[deprecated = "use `StoreUsage`"]
    pub type Usage = crate::machine::StoreUsage;
}

#[cfg(any(debug_assertions, feature = "failpoints"))]
pub(crate) mod gates_names {
    #[deprecated = "use `closed_gate_path`"]
    pub use crate::moves::failpoint::gates::closed_gate_path as shut;
    #[deprecated = "use `held_gate_path`"]
    pub use crate::moves::failpoint::gates::held_gate_path as held;
}

pub(crate) mod progress_names {

    #[deprecated = "use `FreezeInterval`"]
    pub type Freeze = crate::moves::progress::FreezeInterval;
    #[deprecated = "use `MoveProgressTracker`"]
    pub type Progress = crate::moves::progress::MoveProgressTracker;
}

pub(crate) mod watch_names {
    #[deprecated = "use `ReplicaStateSummary`"]
    pub use crate::moves::watch::ReplicaStateSummary as Seen;
    #[deprecated = "use `TestReplicaInspector`"]
    pub use crate::moves::watch::TestReplicaInspector as Watch;
}
