//! Capacity management: what a node does when it runs short of disk or memory, and how it bounds a replica's log.

pub(crate) mod admission;
pub(crate) mod flow_control;
pub(crate) mod memory;
pub(crate) mod peer_shortages;
pub(crate) mod reserve;
