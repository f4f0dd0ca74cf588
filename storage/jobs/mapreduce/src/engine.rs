//! The local execution of map and reduce tasks, independent of the cluster: read, map, sort, spill, merge, reduce.
//!
//! ```text
//!   blocks ──▶ function or program ──▶ sorter ──▶ runs ──▶ merge ──▶ function or program ──▶ output
//!   of lines                           in memory   on disk, a partition for each reducer
//! ```
//! All records are lines: a key, a tab, a value. Whole lines are sorted bytewise, as by `LC_ALL=C sort`, so lines with the
//! same key are adjacent.

pub(crate) mod blocks;
pub(crate) mod bytes;
pub(crate) mod cancel;
pub(crate) mod error;
pub(crate) mod format;
pub(crate) mod grep;
pub(crate) mod keys;
pub(crate) mod lines;
pub(crate) mod map;
pub(crate) mod merge;
pub(crate) mod partitioner;
pub(crate) mod program;
pub(crate) mod reduce;
pub(crate) mod report;
pub(crate) mod run;
pub(crate) mod skips;
pub(crate) mod sort_buffer;
pub(crate) mod sorter;
pub(crate) mod source;
pub(crate) mod split;
pub(crate) mod tokenizer;
pub(crate) mod words;

/// The longest line, key and value together.
pub(crate) const RECORD_BYTES_MAX: usize = 16 << 20;

/// The minimum sort memory of a task.
pub(crate) const MEMORY_BYTES_MIN: usize = 4 << 20;

#[cfg(test)]
mod tests;
