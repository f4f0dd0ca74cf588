//! The files that make up a backup, and how they are written and read.

pub(crate) mod checksums;
pub(crate) mod damage;
pub(crate) mod draft;
pub(crate) mod excerpt;
mod gzip;
pub(crate) mod inventory;
pub(crate) mod manifest;
pub(crate) mod merge;
pub(crate) mod packs;
pub(crate) mod parts;
mod read_ahead;
pub(crate) mod rolling_files;
pub(crate) mod stored_files;
pub(crate) mod tree_history;
