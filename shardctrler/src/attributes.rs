//! The controller's replicated state from format level 4 on, which travels with the map.
//!
//! Below level 4 the attributes keep their defaults. Default attributes appear in no snapshot
//! and no message, so earlier builds read both.

use crate::backups::BackupState;
use crate::balance_plan::BalancerState;
use bincode::{Decode, Encode};
use proto::{ClusterMap, ControllerLevelAndSpaces};

/// The cluster-wide state that [`ClusterMap`] has no field for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub struct ClusterAttributes {
    /// What the balancer must respect.
    pub balancer: BalancerState,
    /// The groups that are given up and not forgotten.
    pub given_up: std::collections::BTreeMap<proto::GroupId, crate::given_up::GivenUpGroup>,
    /// The backup schedule and the last good backup.
    pub backups: BackupState,
    /// Where leaders should be.
    pub leaders: crate::leader_preferences::LeaderPreferences,
    /// Operations per second; each at least 1.
    pub rate_limits: std::collections::BTreeMap<proto::RateLimitSubject, u32>,
}

/// A map with everything that travels with it, all of one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub struct AttributedMap {
    /// The nodes, groups and shards.
    pub map: ClusterMap,
    /// The attributes.
    pub attributes: ClusterAttributes,
    /// The level and the spaces. Last, because it may encode to nothing.
    pub extension: ControllerLevelAndSpaces,
}

impl AttributedMap {
    /// A map whose attributes have their defaults.
    pub(crate) fn without_attributes(map: ClusterMap, extension: ControllerLevelAndSpaces) -> Self {
        Self { map, attributes: ClusterAttributes::default(), extension }
    }
}
