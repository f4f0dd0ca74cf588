//! Making this node match the controller's map, again and again: which replicas are open here, and which members the
//! groups have that are led from here.

pub(crate) mod idle_node;
pub(crate) mod membership_driver;
pub(crate) mod replica_reconciler;
pub(crate) mod space_driver;
