//! Capacity management: what a node does when it runs short of disk or memory, and how it bounds a replica's log.

pub(crate) mod flow_control;
pub(crate) mod intake;
pub(crate) mod refusing_nodes;
pub(crate) mod reserve;
