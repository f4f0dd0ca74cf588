//! The content of the pages, one module each.

pub(crate) mod key;
pub(crate) mod keys;
pub(crate) mod locks;
pub(crate) mod log;
pub(crate) mod overview;
pub(crate) mod shards;
