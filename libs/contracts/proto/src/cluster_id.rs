//! The id that tells a cluster from another of the same name, such as its successor after a disaster.

use crate::{ClusterMap, GroupId, Incarnation};
use std::fmt;

/// A cluster's 128 random bits, printed as 32 hex digits. They combine the incarnations of the disks that founded it, which every
/// release has recorded, so a cluster that predates ids has one too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// The id of the cluster that these disks founded.
    pub fn from_founders<'a>(disks: impl IntoIterator<Item = &'a Incarnation>) -> Self {
        Self(disks.into_iter().fold(0, |id, disk| id ^ disk.0))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl ClusterMap {
    /// The cluster's id; `None` in a cluster's first maps, which lack the controller's group.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        let controller = self.groups.iter().find(|view| view.group == GroupId::CONTROLLER)?;
        Some(ClusterId::from_founders(controller.first.values()))
    }
}
