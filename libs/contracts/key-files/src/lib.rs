//! The files that hold keys outside a cluster: those of `flotilla kv import` and `export`, and the entries of backups.
//!
//! [`ImportRecordReader`] reads files as editors and spreadsheets save them, and refuses what is ambiguous. What
//! [`ExportFormatter`] writes reads back unchanged. Nothing here talks to a cluster.

mod ahead;
pub mod backup_entry;
mod columns;
mod fault;
mod format;
#[cfg(any(test, debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod lines;
mod options;
mod records;
mod render;
mod rows;
mod table;
mod text;

pub use fault::ImportReadError;
pub use format::{KeyValueLineJson, KvFileFormat};
pub use options::{ImportParseOptions, WhitespacePolicy};
pub use records::{ImportRecordReader, ImportRecordResult};
pub use render::ExportFormatter;
pub use table::Pair;
