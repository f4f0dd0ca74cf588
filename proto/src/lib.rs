//! The messages, ids and codecs that flotilla's crates share.
//!
//! A key belongs to a [`ShardId`] (see [`shard_of`]), a shard to a [`GroupId`], and a group's replicas live on nodes
//! ([`NodeId`]). A client sends an [`Operation`] and gets an [`Answer`]. Each write carries a [`Stamp`], so that it takes
//! effect once however often it is retried.
//!
//! ```text
//!   front end or client ── BatchRequest ──▶ leader's node ── Command ──▶ log ──▶ machine
//!                       ◀── BatchReply ───                ◀── Answer ──────────────┘
//! ```
//!
//! A caller's request to a node is a [`request::Request`].
//!
//! Everything here is plain data: no tokio, no sockets, no clocks. Every message that leaves a process starts with a format
//! version, and golden tests pin its bytes.

mod access;
mod address;
mod batch;
mod codec;
mod controller;
mod empty_body;
mod error;
mod headers;
mod ids;
mod lease;
mod level;
mod lifecycle;
mod limits;
mod operation;
mod optimistic;
pub mod request;
mod settings;
mod shard;
mod space;
mod standing;
mod token;
pub mod trace;
mod transaction;

pub use access::{Access, Caller, Right, permit};
pub use address::{bare_address, split_address};
pub use batch::{BatchReply, BatchRequest, Consistency, Item};
pub use codec::{DecodeError, VERSION, decode, decode_part, encode, encode_into};
pub use controller::{
    Birth, ClusterMap, ClusterSettings, ControllerAnswer, ControllerChange, ControllerCommand,
    ControllerError, ControllerReply, GroupState, GroupView, Incarnation, MembersReport, MoveState, MoveView,
    NewGroups, NodeSpec, NodeState, NodeView, PlannedMove, SetbackView, ShardMap, ShardRun, UPGRADE_FIRST,
};
pub use empty_body::{EMPTY_BODY_BYTES_MAX, is_empty_body};
pub use error::{Code, Error, IntoError, Outcome};
pub use headers::PROGRAM_HEADER;
pub use ids::{ClientId, Epoch, GroupId, LeaseId, NodeId, Revision, Sequence, ShardId, SpaceId, Version};
pub use lease::{LEASE_TTL_MS_MAX, LeaseWord, Stay, Tie};
pub use level::{Extension, Level};
pub use lifecycle::{
    CopyToken, LifecycleAnswer, LifecycleError, MoveCommand, MoveStep, PieceEnd, ShardState,
};
pub use limits::Limits;
pub use operation::{Answer, Command, Expect, Operation, Record, Reply, Stamp, Write};
pub use optimistic::{
    ExtendedReply, RangeCondition, RangeDigest, SCANNED_KEYS_MAX, SequenceClaim, SequencePosition,
    TransactionExtension, numbered_key,
};
pub use settings::{OutOfRange, Setting, SettingRange, SettingVisitor};
pub use shard::{
    SHARDS_DEFAULT, SHARDS_MAX, ShardSet, hashed_part, keys_of_shards, shard_of, shard_of_prefix,
};
pub use space::{
    DEFAULT_SPACE, KnownSpaces, SPACE_NAME_BYTES_MAX, SPACES_MAX, Space, SpaceChange, SpaceLimits,
    SpaceStanding, Spaces, is_space_name,
};
pub use standing::{Standing, Word};
pub use token::{NoToken, WriteToken};
pub use transaction::{
    Action, Condition, Effect, Found, Guard, Part, Place, Step, Tally, Test, TransactionId, TransactionReply,
    TransactionRequest,
};
