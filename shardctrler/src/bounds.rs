//! The numbers that are part of the machine's format.
//!
//! Every constant on which the controller's state depends. All replicas must always agree on them, so they are not settings,
//! and changing one changes the format. Together they bound the state to about 20 MiB, half of which is used only if 65,536
//! shards failed to move. A cluster of 256 shards, 16 groups and 5 nodes takes less than 8 KiB, with hundreds of epochs of
//! history.

pub use proto::SHARDS_MAX;

/// The most nodes.
pub const NODES_MAX: usize = 1024;

/// The most data groups at once.
pub const GROUPS_MAX: usize = 1024;

/// The highest id that a group may be given: the next free one must not run out.
pub const GROUP_ID_MAX: u64 = 1 << 48;

/// How far a new group's id may exceed the highest id ever used. Skipped ids are never used, so a very high id would exhaust
/// them. The controller's leader enforces this; the state machine does not, because logs predate the bound.
pub const GROUP_IDS_AHEAD: u64 = GROUPS_MAX as u64;

/// The highest epoch in a snapshot. Only corruption can exceed it.
pub const EPOCH_MAX: u64 = 1 << 62;

/// The most replicas of one group.
pub const REPLICAS_MAX: u32 = 9;

/// The replication factor of a new cluster, unless set otherwise.
pub const REPLICATION_FACTOR_DEFAULT: u32 = 3;

/// The highest replication factor that an operator can set.
pub const REPLICATION_FACTOR_MAX: u32 = 7;

/// The most members that one group may report, including those that await removal.
pub const MEMBERS_MAX: usize = 64;

/// The longest address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 256;

/// The most spaces at once, beside `default`, and the longest name of one.
pub use proto::{SPACE_NAME_BYTES_MAX, SPACES_MAX};

/// The longest name of a zone, in bytes.
pub const ZONE_BYTES_MAX: usize = 64;

/// The most round trips that the controller keeps of one node.
pub const ROUND_TRIPS_PER_NODE_MAX: usize = 128;

/// The most rate limits, of spaces and tokens together.
pub const RATE_LIMITS_MAX: usize = 4096;

/// The most bytes kept of the reason for an aborted move.
pub const WHY_BYTES_MAX: usize = 128;

/// How many lost disks of a node the controller remembers, so that a late message from one is not mistaken for another loss.
pub const FORMER_MAX: usize = 8;

/// The upper limit of the setting for concurrent moves.
pub const MOVES_MAX: u32 = 256;

/// The most concurrent moves out of one group, and the most into it, so that a slow or dead group cannot block the others.
pub const MOVES_PER_SIDE_MAX: u32 = 2;

/// The most moves at once, unless set otherwise.
pub const MOVES_DEFAULT: u32 = 4;

/// The default total bandwidth of shard copies, in bytes per second. It leaves enough for clients; see
/// `docs/internals/architecture/shards.md`.
pub const COPY_BYTES_PER_SECOND_DEFAULT: u64 = 8 << 20;

/// The default failure timeout, in milliseconds: how long a node may be silent before it counts as dead.
pub const DEAD_AFTER_DEFAULT_MS: u64 = 60_000;

/// The minimum of that timeout, in milliseconds. Nodes send a heartbeat each second and may need three more to notice a
/// leader change, so a lower value would mark many dead at each election.
pub const DEAD_AFTER_MIN_MS: u64 = 5_000;

/// The most past epochs whose maps the history retains.
pub const HISTORY_EPOCHS_MAX: usize = 4096;

/// The most shard ranges in the history, of at most [`HISTORY_RUN_BYTES_MAX`] each.
pub const HISTORY_RUNS_MAX: usize = 1 << 16;

/// The in-memory size of one shard range in the history; its encoding is smaller.
pub const HISTORY_RUN_BYTES_MAX: usize = 24;
