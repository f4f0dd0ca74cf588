//! Verifies a replica: hashes its state at one log index, reads all that it has on disk, and waits for the repair of what is damaged.
//!
//! ```text
//!  the entry is applied ─▶ hash, and read the values ─▶ damaged files are replaced ─▶ read snapshot and log ─▶ report
//! ```
//!
//! A replica runs one verification at a time, and ignores the entries of others meanwhile. Reports are not durable: whoever finds no
//! report begins another verification. Comparing the reports is left to the caller.

pub(crate) mod provenance;
pub(crate) mod report;
pub(crate) mod state;
pub(crate) mod task;
