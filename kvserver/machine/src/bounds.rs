//! The limits that are part of the state machine's format.
//!
//! All replicas of a group must always agree on these constants, because a replica that rejected what another accepts would
//! diverge. They are therefore never settings: the front end enforces the configured [`proto::Limits`] before a command
//! enters the log, and those must not exceed the values here. Changing one of them changes the format.

/// The longest key that the machine stores, in bytes.
pub const KEY_BYTES_MAX: usize = 16 << 10;

/// The longest value that the machine stores, in bytes; an append beyond it is rejected. It equals the size of the largest
/// command, because a value must fit into one chunk of a copy.
pub const VALUE_BYTES_MAX: usize = 4 << 20;

/// Shard ids are below this, so that damaged commands cannot fill memory with empty shards.
pub use proto::SHARDS_MAX;

/// The most by which a write's sequence number may exceed the lowest one that its client still awaits. A session caches at
/// most this many replies plus one.
pub const WINDOW: u64 = 1024;

/// A session expires after this much idle time, by replicated time.
pub const SESSION_TTL_MS: u64 = 3_600_000;

/// The machine never evicts a session that has been idle for less than this. A client must not retry a stamped write later
/// than this after the first attempt.
pub const SESSION_IDLE_MIN_MS: u64 = 600_000;

/// The most sessions of one machine, over all its shards.
pub const SESSIONS_MAX: u64 = 1 << 20;

/// The most sessions per machine for idempotency keys. Each such request needs its own session; the other half is reserved
/// for long-lived clients.
pub const SESSIONS_MAX_FOR_NAMED: u64 = SESSIONS_MAX / 2;

/// The most cached replies of one machine, over all its sessions.
pub const ANSWERS_MAX: u64 = 4 << 20;

/// The body of a receipt is always kept up to this size; [`ANSWERS_MAX`] bounds their number.
pub(crate) const SMALL_RECEIPT_BYTES_MAX: usize = 128;

/// A larger body is kept only while its session's bodies stay within this size, because a session is one record of a copy.
pub const SESSION_RECEIPT_BYTES_MAX: usize = 256 << 10;

/// The same for all bodies of one machine.
pub(crate) const RECEIPT_BYTES_MAX: u64 = 32 << 20;

/// The most expired sessions that one command removes; more than it can create, so the backlog always shrinks.
pub const EXPIRED_PER_COMMAND_MAX: usize = 4;

/// The most idle sessions that one command evicts to cache its reply.
pub const EVICTED_PER_COMMAND_MAX: usize = 4;

/// How many keys of dropped spaces one command may free: a fraction of a millisecond's work.
pub const FREED_PER_COMMAND_MAX: usize = 1024;

/// A group with timers logs its time more often than this, so such a gap between its commands shows that it could take no writes.
pub const OUTAGE_GAP_MS: u64 = 7_000;

/// The most deleted keys of one shard whose last change is kept; the oldest deletion goes first.
pub const DELETIONS_AUDITED_MAX: usize = 1024;

/// The highest valid version or revision in a copy; only corruption can exceed it.
pub const COUNTER_MAX: u64 = 1 << 62;

/// The most replicated events per shard.
pub const EVENTS_MAX: usize = 256;

/// The most key bytes in a shard's replicated events.
pub const EVENT_BYTES_MAX: usize = 32 << 10;

/// The most events per shard that a replica keeps for watchers, including the replicated ones. Not part of the format.
pub const HISTORY_MAX: usize = 4096;

/// The most key bytes in that history.
pub const HISTORY_BYTES_MAX: usize = 128 << 10;

/// The most records in one page of a scan. Pages may end anywhere, so this does not affect state.
pub const SCAN_RECORDS_MAX: usize = 1 << 16;

/// The most bytes of keys and values that one page of a scan holds, unless its only record is larger.
pub const SCAN_BYTES_MAX: usize = 16 << 20;

/// A command's bytes beyond its key and value: shard, stamp, condition, lengths. The largest case is a shard copy's chunk
/// with one key, so that every writable key can also be moved.
pub const COMMAND_OVERHEAD: usize = 96;

/// The limits on a machine's sessions and cached replies; [`FORMAT`](Self::FORMAT) except in tests.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionLimits {
    pub(super) sessions_max: u64,
    pub(super) sessions_max_for_named: u64,
    pub(super) answers_max: u64,
}

impl SessionLimits {
    pub(super) const FORMAT: Self = Self {
        sessions_max: SESSIONS_MAX,
        sessions_max_for_named: SESSIONS_MAX_FOR_NAMED,
        answers_max: ANSWERS_MAX,
    };
}

/// The lowest floor. No shard counts this far by itself, so a revision above it shows that the shard was raised.
pub const REVISION_FLOOR_MIN: u64 = 1 << 46;
