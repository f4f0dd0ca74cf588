//! Who calls: the holder of one of flotilla's tokens, or one of etcd's users. `access::etcd` decides what either may do.

pub(crate) mod admission;
pub(crate) mod data_kind;
pub(crate) mod passwords;
pub(crate) mod policy_cache;
pub(crate) mod record;
pub(crate) mod users;
