//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `SeedQueryError`"]
pub use crate::SeedQueryError as SeedError;

#[deprecated = "use `ControllerHandleConfig`"]
pub type Settings = crate::ControllerHandleConfig;
#[deprecated = "use `InitialClusterLayout`"]
pub type Shape = crate::InitialClusterLayout;
#[deprecated = "use `NodeBuildInfo`"]
pub type Build = crate::NodeBuildInfo;
#[deprecated = "use `NodeBuilds`"]
pub type Builds = crate::NodeBuilds;
#[deprecated = "use `NodeIncarnationStatus`"]
pub type Disk = crate::NodeIncarnationStatus;
#[deprecated = "use `ReportedGroupMembership`"]
pub type Members<'a> = crate::ReportedGroupMembership<'a>;
#[deprecated = "use `ShardMovePlan`"]
pub type Plan = crate::ShardMovePlan;

#[deprecated = "use `check_all_support_level`"]
pub fn all_read(builds: &crate::NodeBuilds, level: proto::FormatLevel) -> Result<(), proto::ControllerError> {
    crate::check_all_support_level(builds, level)
}

#[deprecated = "use `drained_groups`"]
pub fn spent(map: &proto::ClusterMap) -> impl Iterator<Item = proto::GroupId> + '_ {
    crate::drained_groups(map)
}

#[deprecated = "use `fetch_cluster_map`"]
pub async fn map_of(
    host: &raftstore::Host,
    address: &str,
) -> Result<proto::ClusterMap, crate::SeedQueryError> {
    crate::fetch_cluster_map(host, address).await
}

#[deprecated = "use `fetch_extended_map`"]
pub async fn extended_map_of(
    host: &raftstore::Host,
    address: &str,
) -> Result<(proto::ClusterMap, proto::ControllerLevelAndSpaces), crate::SeedQueryError> {
    crate::fetch_extended_map(host, address).await
}

#[deprecated = "use `fetch_heartbeat_age`"]
pub async fn silence_of(
    host: &raftstore::Host,
    map: &proto::ClusterMap,
    node: proto::NodeId,
    disk: proto::Incarnation,
) -> Option<std::time::Duration> {
    crate::fetch_heartbeat_age(host, map, node, disk).await
}

#[deprecated = "use `fetch_map_and_spaces`"]
pub async fn map_and_spaces_of(
    host: &raftstore::Host,
    address: &str,
) -> Result<(proto::ClusterMap, proto::Spaces), crate::SeedQueryError> {
    crate::fetch_map_and_spaces(host, address).await
}

#[deprecated = "use `next_membership_step`"]
pub fn next_step(
    replicas: &std::collections::BTreeMap<proto::NodeId, proto::Incarnation>,
    members: &crate::ReportedGroupMembership<'_>,
    disks: &std::collections::BTreeMap<proto::NodeId, crate::NodeIncarnationStatus>,
) -> Option<crate::MembershipStep> {
    crate::next_membership_step(replicas, members, disks)
}

pub(crate) mod placement_names {

    #[deprecated = "use `CurrentShardPlacement`"]
    pub type Held = crate::placement::CurrentShardPlacement;
    #[deprecated = "use `LeaderCandidates`"]
    pub type Candidates = crate::placement::LeaderCandidates;
    #[deprecated = "use `PlacementNode`"]
    pub type Site<'a> = crate::placement::PlacementNode<'a>;

    #[deprecated = "use `assign_shards`"]
    pub fn assign(
        held: &[crate::placement::CurrentShardPlacement],
        weights: &std::collections::BTreeMap<proto::GroupId, u32>,
    ) -> Vec<proto::GroupId> {
        crate::placement::assign_shards(held, weights)
    }

    #[deprecated = "use `balance_leaders`"]
    pub fn leaders(
        groups: &std::collections::BTreeMap<proto::GroupId, crate::placement::LeaderCandidates>,
    ) -> std::collections::BTreeMap<proto::GroupId, proto::NodeId> {
        crate::placement::balance_leaders(groups)
    }

    #[deprecated = "use `place_group_replicas`"]
    pub fn place(
        sites: &std::collections::BTreeMap<proto::NodeId, crate::placement::PlacementNode<'_>>,
        groups: &std::collections::BTreeMap<proto::GroupId, std::collections::BTreeSet<proto::NodeId>>,
        wanted: usize,
    ) -> std::collections::BTreeMap<proto::GroupId, std::collections::BTreeSet<proto::NodeId>> {
        crate::placement::place_group_replicas(sites, groups, wanted)
    }

    #[deprecated = "use `shard_quotas`"]
    pub fn quotas(
        held: &[crate::placement::CurrentShardPlacement],
        weights: &std::collections::BTreeMap<proto::GroupId, u32>,
    ) -> std::collections::BTreeMap<proto::GroupId, usize> {
        crate::placement::shard_quotas(held, weights)
    }
}

#[doc(hidden)]
impl crate::ControllerHandle {
    #[deprecated = "use `set_implied_level`"]
    pub fn suppose(&self, level: proto::FormatLevel) {
        self.set_implied_level(level);
    }
}
