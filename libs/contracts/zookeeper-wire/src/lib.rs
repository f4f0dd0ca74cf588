//! ZooKeeper's client protocol, in both directions: the endpoint serves it, and the import, the benchmark and tests call it.
//!
//! ```text
//!   client                                   server
//!     │── ConnectRequest ────────────────────▶│     each message is a frame: its length in 4 bytes, then its fields
//!     │◀────────────────────── ConnectResponse│
//!     │── xid, opcode, Request ──────────────▶│     requests may be pipelined, and are answered in order
//!     │◀─────────── xid, zxid, code, Response ─│
//!     │◀─────────────── -1, -1, 0, WatchEvent ─│
//! ```
//!
//! The fields are those of ZooKeeper's `zookeeper.jute`.

mod client;
mod jute;
mod request;
mod response;
mod session;

pub use client::{Reply, ZooKeeperClient};
pub use jute::{MalformedMessage, take_frame, write_frame};
pub use request::{MultiOperations, Request};
pub use response::{ErrorCode, EventKind, MultiResult, Response, Stat, WatchEvent};
pub use session::{ConnectRequest, ConnectResponse};
pub use trees::znodes::{AclEntry, Permissions};

/// The longest request, which is ZooKeeper's default for `jute.maxbuffer`.
pub const REQUEST_BYTES_MAX: usize = 0xf_ffff;

/// The flags of a creation.
pub mod create_mode {
    /// The znode stays until it is deleted.
    pub const PERSISTENT: i32 = 0;
    /// It ends with its session.
    pub const EPHEMERAL: i32 = 1;
    /// Its name gets a sequence number.
    pub const PERSISTENT_SEQUENTIAL: i32 = 2;
    /// Both.
    pub const EPHEMERAL_SEQUENTIAL: i32 = 3;
    /// It ends after its last child.
    pub const CONTAINER: i32 = 4;
    /// It ends after a time without writes.
    pub const TTL: i32 = 5;
    /// That, with a sequence number.
    pub const TTL_SEQUENTIAL: i32 = 6;
}
