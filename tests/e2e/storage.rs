//! Files, by every protocol.

mod file_command;
mod file_faults;
pub(crate) mod file_operations;
mod files;
mod s3;
mod tftp;
