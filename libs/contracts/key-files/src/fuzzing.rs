//! Reads arbitrary bytes as each kind of file.

pub mod backup;
pub mod import;
