//! The content of the pages, one module each.

pub(crate) mod access;
mod backup_age;
pub(crate) mod backups;
pub(crate) mod connect;
pub(crate) mod keys;
pub(crate) mod locks;
pub(crate) mod log;
pub(crate) mod nodes;
pub(crate) mod overview;
pub(crate) mod search;
pub(crate) mod shards;
