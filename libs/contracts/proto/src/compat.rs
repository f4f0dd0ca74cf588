//! Released names that have been replaced.

#![doc(hidden)]

use crate::request::item::{Operation, Reply};
use crate::request::{KeyAction, QualifiedKey, TransactionResult};
use crate::trace::{TraceContext, TraceState};
use bytes::Bytes;

#[deprecated = "use `AddGroupsSpec`"]
pub use crate::AddGroupsSpec as NewGroups;
#[deprecated = "use `AfterChunkAction`"]
pub use crate::AfterChunkAction as PieceEnd;
#[deprecated = "use `ClientSessionId`"]
pub use crate::ClientSessionId as ClientId;
#[deprecated = "use `ConditionPredicate`"]
pub use crate::ConditionPredicate as Test;
#[deprecated = "use `FailureOutcome`"]
pub use crate::FailureOutcome as Outcome;
#[deprecated = "use `FormatLevel`"]
pub use crate::FormatLevel as Level;
#[deprecated = "use `KeyExpiry`"]
pub use crate::KeyExpiry as Stay;
#[deprecated = "use `LeaseCommand`"]
pub use crate::LeaseCommand as LeaseWord;
#[deprecated = "use `MoveCancellationState`"]
pub use crate::MoveCancellationState as MoveState;
#[deprecated = "use `MoveStepError`"]
pub use crate::MoveStepError as LifecycleError;
#[deprecated = "use `ParseWriteTokenError`"]
pub use crate::ParseWriteTokenError as NoToken;
#[deprecated = "use `ShardCopyId`"]
pub use crate::ShardCopyId as CopyToken;
#[deprecated = "use `ShardTransactionStatus`"]
pub use crate::ShardTransactionStatus as Standing;
#[deprecated = "use `SpaceAccessMode`"]
pub use crate::SpaceAccessMode as Access;
#[deprecated = "use `SpaceLookupStatus`"]
pub use crate::SpaceLookupStatus as SpaceStanding;
#[deprecated = "use `TransactionAction`"]
pub use crate::TransactionAction as Action;
#[deprecated = "use `TransactionResolutionMessage`"]
pub use crate::TransactionResolutionMessage as Word;
#[deprecated = "use `TransactionStep`"]
pub use crate::TransactionStep as Step;
#[deprecated = "use `WritePrecondition`"]
pub use crate::WritePrecondition as Expect;

#[deprecated = "use `BootstrapConfig`"]
pub type Birth = crate::BootstrapConfig;
#[deprecated = "use `ControllerLevelAndSpaces`"]
pub type Extension = crate::ControllerLevelAndSpaces;
#[deprecated = "use `ControllerResult`"]
pub type ControllerAnswer = crate::ControllerResult;
#[deprecated = "use `GroupKnownSpaces`"]
pub type KnownSpaces = crate::GroupKnownSpaces;
#[deprecated = "use `KeyMutation`"]
pub type Effect<'a> = crate::KeyMutation<'a>;
#[deprecated = "use `KeyPrecondition`"]
pub type Guard<'a> = crate::KeyPrecondition<'a>;
#[deprecated = "use `LeaseDependency`"]
pub type Tie = crate::LeaseDependency;
#[deprecated = "use `OperationResult`"]
pub type Answer<'a> = crate::OperationResult<'a>;
#[deprecated = "use `QualifiedKeyRef`"]
pub type Place<'a> = crate::QualifiedKeyRef<'a>;
#[deprecated = "use `SequenceAdvance`"]
pub type Tally<'a> = crate::SequenceAdvance<'a>;
#[deprecated = "use `SessionStamp`"]
pub type Stamp = crate::SessionStamp;
#[deprecated = "use `ShardLifecycleResult`"]
pub type LifecycleAnswer = crate::ShardLifecycleResult;
#[deprecated = "use `ShardMoveFailuresView`"]
pub type SetbackView = crate::ShardMoveFailuresView;
#[deprecated = "use `ShardRangeAssignment`"]
pub type ShardRun = crate::ShardRangeAssignment;
#[deprecated = "use `ShardTransactionPart`"]
pub type Part<'a> = crate::ShardTransactionPart<'a>;
#[deprecated = "use `TransactionReadValue`"]
pub type Found<'a> = crate::TransactionReadValue<'a>;
#[deprecated = "use `TransactionResultRef`"]
pub type TransactionReply<'a> = crate::TransactionResultRef<'a>;

#[doc(hidden)]
impl Operation {
    #[deprecated = "use `to_wire`"]
    pub fn wire(&self) -> crate::Operation<'_> {
        self.to_wire()
    }
}

#[doc(hidden)]
impl Reply {
    #[deprecated = "use `from_borrowed`"]
    pub fn sharing(message: &Bytes, reply: &crate::Reply<'_>) -> Self {
        Self::from_borrowed(message, reply)
    }
}

#[doc(hidden)]
impl TransactionResult {
    #[deprecated = "use `encode_reply`"]
    pub fn message(&self) -> Vec<u8> {
        self.encode_reply()
    }
}

#[doc(hidden)]
impl<S> KeyAction<S> {
    #[deprecated = "use `qualified_key`"]
    pub fn place(&self) -> &QualifiedKey<S> {
        self.qualified_key()
    }
}

#[doc(hidden)]
impl TraceContext {
    #[deprecated = "use `from_headers`"]
    pub fn read<'h, V: Iterator<Item = &'h [u8]>>(header: impl Fn(&'static str) -> V) -> Option<Self> {
        Self::from_headers(header)
    }
}

#[doc(hidden)]
impl TraceState {
    #[deprecated = "use `from_headers`"]
    pub fn read<'h>(headers: impl Iterator<Item = &'h [u8]>) -> Self {
        Self::from_headers(headers)
    }
}
