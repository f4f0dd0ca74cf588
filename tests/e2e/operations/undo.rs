//! Restore points, and restores of parts into a running cluster.

mod clients;
mod consistency;
mod console;
mod files;
mod keys;
mod limits;
mod redis;
mod released_backups;
mod schedule;
mod side_effects;
mod topics;
mod trees;
