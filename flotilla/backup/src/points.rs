//! Restore points: frequent incremental backups, and the upkeep of their folder.
//!
//! ```text
//!   recorded     full ◀── 2 ◀── 3 ◀── 4 ◀── 5      each builds on the one before it
//!   rewritten    full ◀────────────── 4' ◀─ 5      4' is a new generation of 4, so 2 and 3 may go
//! ```
//!
//! A point is an ordinary backup. Its *generations* are folders with the same id and contents on different bases, and a reference
//! to a base means its current generation. So compaction changes no file, and needs neither the cluster nor the recorder.

mod catalog;
mod compaction;
mod compaction_plan;
pub(crate) mod compactor;
pub(crate) mod folder;
pub(crate) mod lookup;
pub(crate) mod recorder;
mod rewrite;
pub(crate) mod supervision;
#[cfg(test)]
mod tests;
pub(crate) mod time;
