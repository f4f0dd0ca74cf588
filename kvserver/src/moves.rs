//! Shard moves: how the destination's leader imports a shard, and how the source answers it.
//!
//! ```text
//!   controller: a move starts
//!   source:      its replicas are compared ─▶ Export; a copy begins
//!   destination: ImportBegin ─▶ chunks, while the source serves ─▶ little is left ─▶ ask it to freeze
//!   source:      Freeze; from here it only redirects requests for the shard
//!   destination: the last chunk and Activate, in one command; serves ─▶ verifies its replicas ─▶ tells the controller
//!   source:      sees on the map that the shard is elsewhere ─▶ Drop; or that the move was given up ─▶ Thaw
//! ```
//!
//! Every step is committed before it is acknowledged and is idempotent, so this module keeps nothing that a successor needs:
//! a destination's new leader resumes the copy that its machine knows. A copy's state lives on the node that serves it. The
//! source's other replicas track the changes since the copy began (`Export`), so a new source leader can resume it. A new
//! copy begins only if that leader was restored from a snapshot in between.

mod destination;
pub mod failpoint;
pub(crate) mod fence;
mod import;
mod message;
mod pipeline;
pub mod progress;
mod proposal;
pub(crate) mod recreation;
mod source;
mod source_client;
pub mod watch;

pub(crate) use destination::ShardMoveSupervisor;
pub(crate) use message::MOVE_SERVICE;
pub(crate) use progress::{EndedMove, MoveProgress, MoveProgressTracker};
pub(crate) use source::MoveSourceServer;
