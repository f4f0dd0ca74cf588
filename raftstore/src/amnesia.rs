//! Prevents a node that has lost state from voting as if it still had it: its disk was lost, was restored from an older
//! copy, or has dropped the replica that cast the votes.

mod cell;
pub(crate) mod cluster_id;
pub(crate) mod disk_reset;
mod disk_rollback;
pub(crate) mod evidence;
pub(crate) mod formation;
mod position;
pub(crate) mod replica_generation;
pub(crate) mod rollback_check;
mod start_history;
pub(crate) mod witness;
