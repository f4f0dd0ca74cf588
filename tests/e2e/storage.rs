//! Files, by every protocol.

mod file_command;
mod file_faults;
mod file_operations;
mod files;
mod s3;
mod tftp;
