//! Deliberate bugs, each of which removes one guarantee, to test that the simulator detects them.
//!
//! In a debug build, or with the feature `mutations`, [`turn_on`] selects one for the whole process before anything else runs.
//! Only the simulator calls it, and a debug binary that has `TEST_MUTATION` in its environment. In other builds [`is_on`] is a constant,
//! and the production binary refuses a release build with the feature (see [`COMPILED`]).

use std::fmt;
use std::str::FromStr;

/// Whether mutations were compiled in. Released binaries assert at compile time that they were not.
pub const COMPILED: bool = cfg!(any(debug_assertions, feature = "mutations"));

/// A deliberate bug that removes one guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Mutation {
    /// The log writer reports a record as durable while it is still being synced.
    AcknowledgeBeforeSync = 1,
    /// The log writer never syncs.
    SkipSync,
    /// A write that was already executed is executed again.
    SkipSessionTable,
    /// A node that believes it leads answers reads without asking a quorum, from what it has applied.
    ReadWithoutReadIndex,
    /// A leader counts one follower's acknowledgement of an entry as soon as it sends the entry.
    CommitOneVoteTooFew,
    /// A shard is served at its new group without the changes since the second-to-last chunk.
    ActivateBeforeLastTail,
    /// A shard's former group keeps serving its reads until the shard is dropped.
    ServeReadsAfterFreeze,
    /// A shard arrives without its sessions.
    ForgetSessionsInMove,
    /// A machine is restored from the first pass of a copy, without what changed behind it.
    RestoreSnapshotWithoutTail,
    /// A frozen shard's source decides the move's outcome from a map that is older than the move.
    IgnoreEpoch,
    /// A leader confirms reads by the replies that have committed its earlier entries.
    BelieveOldAnswers,
    /// Transactions lock keys for which writers wait, and rely on what should have expired.
    StarveWriters,
    /// A read that must see a client's writes does not wait for its transactions.
    ReadBesideTransactions,
    /// A group's log records the time only when something else is written.
    LoseTimeInRestarts,
    /// A replica that its node is dropping becomes a member, and its group keeps relying on it.
    CountOnDroppedReplicas,
    /// A snapshot becomes current before the value files that it refers to are synced.
    SkipValueFileSync,
    /// A value that was read from a file returns to its key although that was written meanwhile.
    CacheOutdatedValue,
    /// A replica that receives a snapshot keeps its own value of a key, whatever its revision.
    ReuseOutdatedValue,
    /// Nodes on empty disks found a cluster that no operator has asked for.
    FoundWithoutRequest,
    /// `recover` orders replicas by term alone, whichever disks were rolled back.
    IgnoreRollbacks,
    /// Restored retention and lifecycle rules run without a review.
    ResumeDeletingRules,
    /// A give-up leaves consumers' offsets beyond the end of their partitions.
    KeepOffsetsBeyondEnd,
    /// A replica or a shard is discarded before the copies that stay are verified.
    DiscardUnverified,
    /// An empty disk retires its predecessor although a group needs that for its quorum.
    RetireNeededDisk,
    /// A cluster serves its clients while a restore loads it.
    ServeWhileLoading,
    /// A restore overwrites data without asking.
    RestoreWithoutAsking,
}

impl Mutation {
    /// All that the simulator's faults and scripted orders catch.
    pub const ALL: [Self; 18] = [
        Self::AcknowledgeBeforeSync,
        Self::SkipSync,
        Self::SkipSessionTable,
        Self::ReadWithoutReadIndex,
        Self::CommitOneVoteTooFew,
        Self::ActivateBeforeLastTail,
        Self::ServeReadsAfterFreeze,
        Self::ForgetSessionsInMove,
        Self::RestoreSnapshotWithoutTail,
        Self::IgnoreEpoch,
        Self::BelieveOldAnswers,
        Self::StarveWriters,
        Self::ReadBesideTransactions,
        Self::LoseTimeInRestarts,
        Self::CountOnDroppedReplicas,
        Self::SkipValueFileSync,
        Self::CacheOutdatedValue,
        Self::ReuseOutdatedValue,
    ];

    /// The others, which only the random operator catches.
    const OF_PROCEDURES: [Self; 8] = [
        Self::FoundWithoutRequest,
        Self::IgnoreRollbacks,
        Self::ResumeDeletingRules,
        Self::KeepOffsetsBeyondEnd,
        Self::DiscardUnverified,
        Self::RetireNeededDisk,
        Self::ServeWhileLoading,
        Self::RestoreWithoutAsking,
    ];

    /// Its name on the simulator's command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::AcknowledgeBeforeSync => "acknowledge-before-sync",
            Self::SkipSync => "skip-sync",
            Self::SkipSessionTable => "skip-session-table",
            Self::ReadWithoutReadIndex => "read-without-read-index",
            Self::CommitOneVoteTooFew => "commit-one-vote-too-few",
            Self::ActivateBeforeLastTail => "activate-before-last-tail",
            Self::ServeReadsAfterFreeze => "serve-reads-after-freeze",
            Self::ForgetSessionsInMove => "forget-sessions-in-move",
            Self::RestoreSnapshotWithoutTail => "restore-snapshot-without-tail",
            Self::IgnoreEpoch => "ignore-epoch",
            Self::BelieveOldAnswers => "believe-old-answers",
            Self::StarveWriters => "starve-writers",
            Self::ReadBesideTransactions => "read-beside-transactions",
            Self::LoseTimeInRestarts => "lose-time-in-restarts",
            Self::CountOnDroppedReplicas => "count-on-dropped-replicas",
            Self::SkipValueFileSync => "skip-value-file-sync",
            Self::CacheOutdatedValue => "cache-outdated-value",
            Self::ReuseOutdatedValue => "reuse-outdated-value",
            Self::FoundWithoutRequest => "found-without-request",
            Self::IgnoreRollbacks => "ignore-rollbacks",
            Self::ResumeDeletingRules => "resume-deleting-rules",
            Self::KeepOffsetsBeyondEnd => "keep-offsets-beyond-end",
            Self::DiscardUnverified => "discard-unverified",
            Self::RetireNeededDisk => "retire-needed-disk",
            Self::ServeWhileLoading => "serve-while-loading",
            Self::RestoreWithoutAsking => "restore-without-asking",
        }
    }
}

/// No mutation has the name. The message lists those that exist.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the mutations are {}", .0.join(", "))]
pub struct UnknownMutation(Vec<&'static str>);

impl FromStr for Mutation {
    type Err = UnknownMutation;

    fn from_str(name: &str) -> Result<Self, UnknownMutation> {
        let known = || Self::ALL.into_iter().chain(Self::OF_PROCEDURES);
        known()
            .find(|mutation| mutation.name() == name)
            .ok_or_else(|| UnknownMutation(known().map(Self::name).collect()))
    }
}

impl fmt::Display for Mutation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(any(debug_assertions, feature = "mutations"))]
pub use enabled::{is_on, turn_on};

/// Whether the product lacks this guarantee: never.
#[cfg(not(any(debug_assertions, feature = "mutations")))]
#[inline(always)]
pub const fn is_on(_: Mutation) -> bool {
    false
}

/// Cannot enable a mutation in this build.
///
/// # Panics
/// Always; check [`COMPILED`] first.
#[cfg(not(any(debug_assertions, feature = "mutations")))]
pub fn turn_on(mutation: Mutation) {
    panic!("an optimised build needs the feature `mutations` for the mutation {mutation}");
}

#[cfg(any(debug_assertions, feature = "mutations"))]
mod enabled {
    use super::Mutation;
    use std::sync::atomic::{AtomicU8, Ordering};

    /// The number of the one that is on; 0 for none.
    static ON: AtomicU8 = AtomicU8::new(0);

    /// Enables a mutation for the whole process from now on.
    pub fn turn_on(mutation: Mutation) {
        ON.store(mutation as u8, Ordering::Relaxed);
    }

    /// Whether the product lacks this guarantee.
    pub fn is_on(mutation: Mutation) -> bool {
        ON.load(Ordering::Relaxed) == mutation as u8
    }
}
