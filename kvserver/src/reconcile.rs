//! Continuously reconciles this node with the controller's map: which replicas are open here, and the members of the groups
//! that this node leads.

pub(crate) mod idle_node;
pub(crate) mod membership_driver;
pub(crate) mod replica_reconciler;
pub(crate) mod space_driver;
