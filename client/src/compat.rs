//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `FailureOutcome`"]
pub use crate::FailureOutcome as Outcome;
#[deprecated = "use `ParseTraceContextError`"]
pub use crate::ParseTraceContextError as NoContext;
#[deprecated = "use `TlsMismatch`"]
pub use crate::TlsMismatch as Misfit;
#[deprecated = "use `WritePrecondition`"]
pub use crate::WritePrecondition as Expect;

#[deprecated = "use `ClusterTopology`"]
pub type Cluster = crate::ClusterTopology;
#[deprecated = "use `SequencedWriteResult`"]
pub type Numbered = crate::SequencedWriteResult;
#[deprecated = "use `StreamingResponse`"]
pub type Listening = crate::StreamingResponse;
#[deprecated = "use `TopologyGroup`"]
pub type Group = crate::TopologyGroup;
#[deprecated = "use `TopologyNode`"]
pub type Node = crate::TopologyNode;
#[deprecated = "use `TransactionCommitResult`"]
pub type Transacted = crate::TransactionCommitResult;
#[deprecated = "use `WatchChanges`"]
pub type Changes = crate::WatchChanges;
#[deprecated = "use `WatchTarget`"]
pub type Watched = crate::WatchTarget;
