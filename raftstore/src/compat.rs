//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `CallRejection`"]
pub use crate::CallRejection as Refusal;
#[deprecated = "use `DiskFault`"]
pub use crate::DiskFault as Fault;
#[deprecated = "use `ExpectedSyncFrequency`"]
pub use crate::ExpectedSyncFrequency as Syncs;
#[deprecated = "use `FatalNodeError`"]
pub use crate::FatalNodeError as Fatal;
#[deprecated = "use `HandshakeError`"]
pub use crate::HandshakeError as GreetError;
#[deprecated = "use `HandshakeRejection`"]
pub use crate::HandshakeRejection as Unwelcome;
#[deprecated = "use `InterruptedOperationOutcome`"]
pub use crate::InterruptedOperationOutcome as Effect;
#[deprecated = "use `MachineCopyId`"]
pub use crate::MachineCopyId as CopyId;
#[deprecated = "use `NumberKeyedTable`"]
pub use crate::NumberKeyedTable as Table;
#[deprecated = "use `PeerRequestHandler`"]
pub use crate::PeerRequestHandler as Services;
#[deprecated = "use `RaftRole`"]
pub use crate::RaftRole as Role;
#[deprecated = "use `ScarceResourceKind`"]
pub use crate::ScarceResourceKind as Shortage;
#[deprecated = "use `SeedableRandom`"]
pub use crate::SeedableRandom as Random;
#[deprecated = "use `WallClockSource`"]
pub use crate::WallClockSource as Clock;

#[deprecated = "use `ApplyContext`"]
pub type Moment = crate::ApplyContext;
#[deprecated = "use `DiskSpace`"]
pub type Space = crate::DiskSpace;
#[deprecated = "use `DiskSpaceMeasurement`"]
pub type DiskRoom = crate::DiskSpaceMeasurement;
#[deprecated = "use `DiskWritePermit`"]
pub type Admitted<'a> = crate::DiskWritePermit<'a>;
#[deprecated = "use `LinkConfig`"]
pub type Link = crate::LinkConfig;
#[deprecated = "use `NodeIdentity`"]
pub type Identity = crate::NodeIdentity;
#[deprecated = "use `ProposalStageDurations`"]
pub type Took = crate::ProposalStageDurations;
#[deprecated = "use `RaftMemberAddresses`"]
pub type Address = crate::RaftMemberAddresses;
#[deprecated = "use `RaftRpcCounts`"]
pub type RaftCalls = crate::RaftRpcCounts;
#[deprecated = "use `SnapshotChunk`"]
pub type CopyStep = crate::SnapshotChunk;
#[deprecated = "use `WriteAdmissionGate`"]
pub type Intake = crate::WriteAdmissionGate;
#[deprecated = "use `WriteObserver`"]
pub type Observer = crate::WriteObserver;

#[deprecated = "use `panic_unreadable_command`"]
pub fn unreadable(at: crate::ApplyContext, why: &dyn std::fmt::Display) -> ! {
    crate::panic_unreadable_command(at, why)
}

#[deprecated = "use `reset_disk`"]
pub async fn begin_anew(disk: &std::sync::Arc<dyn crate::Disk>) -> Result<(), crate::FatalNodeError> {
    crate::reset_disk(disk).await
}
