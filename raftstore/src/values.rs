//! Value files: a machine keeps its keys and hot values in memory, and the other values in append-only files of its replica.
//!
//! ```text
//!  apply ─▶ value in memory ─ eviction, snapshot ─▶ write buffer ─ write, sync ─▶ value file
//!                 ▲                                                                   │
//!                 └───────────────────────── read again ──────────────────────────────┘
//! ```
//!
//! A location is local to its replica, and never part of the replicated state. Three rules make that safe:
//!
//! - **Nothing under the machine's lock touches the disk.** Appending fills a buffer, from which readers are served until it is
//!   synced. A reader pins a file under the lock and reads it afterwards; the bytes at a location never change.
//! - **Only the current snapshot gives a file meaning after a restart.** It becomes current once its files are synced. Everything
//!   else is rebuilt from the log, so eviction and reclamation have no state to recover.
//! - **A file is removed with its last owner**: the machine, a snapshot or a reader.

pub(crate) mod chunk;
pub(crate) mod eviction;
pub(crate) mod file;
pub(crate) mod file_set;
pub(crate) mod hedge;
pub(crate) mod location;
pub(crate) mod memory;
pub(crate) mod read;
mod read_window;
pub(crate) mod reclamation;
pub(crate) mod release;
pub(crate) mod repair;
pub(crate) mod replica;
pub(crate) mod scrub;
pub(crate) mod start_check;
pub(crate) mod stats;
pub(crate) mod store;
pub(crate) mod transfer;
