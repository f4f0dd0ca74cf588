//! The list of failpoints.

/// A point in a move or a transaction, grouped by the party that passes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Failpoint {
    /// Destination: the map says that the move has started.
    Started,
    /// Destination: `ImportBegin` is committed.
    ImportBegun,
    /// Destination: a chunk other than the last is committed.
    PieceTaken,
    /// Destination: little is left, and it has not sent the freeze request yet.
    Copied,
    /// Destination: the source has confirmed the freeze.
    FreezeAnswered,
    /// Destination: the last chunk has arrived and is not yet proposed.
    BeforeActivate,
    /// Destination: the shard is served here, and the controller does not know it.
    Activated,
    /// Destination: the controller knows that the shard is here.
    DoneTold,
    /// Destination: `Abort` is committed, and the controller does not know it.
    Aborted,
    /// Destination: the controller knows that the move was aborted.
    AbortTold,
    /// Source: it has received the freeze request, and has not proposed it.
    BeforeFreeze,
    /// Source: `Freeze` is committed, and the destination does not know it.
    Frozen,
    /// Source: the map says that the shard is elsewhere.
    BeforeDrop,
    /// Source: `Drop` is committed.
    Dropped,
    /// Source: the map says that the move was aborted.
    BeforeThaw,
    /// Source: `Thaw` is committed.
    Thawed,
    /// Controller: it has received the move request, and has not proposed it.
    BeforeStart,
    /// Controller: the start of the move is committed, and the caller does not know it.
    StartCommitted,
    /// Controller: it has received the report of the shard's arrival, and has not proposed it.
    BeforeDone,
    /// Controller: the arrival is committed, and the destination does not know it.
    DoneCommitted,
    /// Controller: it has received the move's abort, and has not proposed it.
    BeforeAborted,
    /// Controller: the abort is committed, and the destination does not know it.
    AbortedCommitted,
    /// Transaction, by deciding shard: all others have prepared, and the commit is not yet sent.
    TransactionPrepared,
    /// Transaction: it has committed, and no other shard knows it.
    TransactionCommitted,
    /// Transaction: the others know the decision, and the deciding shard still stores it.
    TransactionTold,
}
