//! The JSON of `/v1/cluster` and `/v1/status`. Field names are part of the HTTP API: add fields, never rename them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The nodes, groups and shards: all that a client needs to send a request straight to its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Cluster")]
pub struct ClusterRoutingView {
    /// The cluster's name, fixed at bootstrap.
    pub cluster: String,
    /// The epoch of the node's shard map; 0 if it has none yet.
    #[serde(default)]
    pub epoch: u64,
    /// The number of shards, fixed at bootstrap.
    pub shards: u32,
    /// The size limits of this node.
    pub limits: RequestByteLimits,
    /// The nodes, by id.
    pub nodes: Vec<ClusterNodeAddress>,
    /// The groups, by id.
    pub groups: Vec<ClusterViewGroup>,
    /// `[first_shard, last_shard, group]` ranges, ascending; together they cover every shard.
    pub shard_groups: Vec<(u32, u32, u64)>,
}

/// Size limits, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ClusterLimits")]
pub struct RequestByteLimits {
    /// The longest key.
    pub key_bytes_max: usize,
    /// The longest value.
    pub value_bytes_max: usize,
    /// The largest batch, all keys and values together.
    pub batch_bytes_max: usize,
}

/// A node's address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ClusterNode")]
pub struct ClusterNodeAddress {
    /// The node's id.
    pub id: u64,
    /// `host:port` of its HTTP front end.
    pub http: String,
}

/// A group's leader and replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ClusterGroup")]
pub struct ClusterViewGroup {
    /// The group's id.
    pub id: u64,
    /// The leader's node, as far as this node knows.
    pub leader: Option<u64>,
    /// The Raft term.
    pub term: u64,
    /// Whether the group serves, as far as this node knows; see [`GroupReplicaStatus::serving`]. Without a replica of the group,
    /// the node reports only whether it knows of a leader.
    #[schemars(
        description = "Whether the group serves, as far as this node knows: its replica has recovered and holds the group's \
                       shards, and a quorum confirmed the leader of late; without a replica, whether it has heard of a \
                       leader."
    )]
    pub serving: bool,
    /// The nodes that hold a replica.
    pub replicas: Vec<u64>,
}

/// A node and its replicas, at a glance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Status")]
pub struct NodeStatus {
    /// The node's id.
    pub id: u64,
    /// The cluster's name.
    pub cluster: String,
    /// The release that the node runs.
    #[serde(default)]
    pub version: String,
    /// Milliseconds since the node started.
    #[serde(default)]
    pub uptime_ms: u64,
    /// The node's wall clock in Unix milliseconds; 0 if an older build does not report it.
    #[serde(default)]
    pub clock_ms: u64,
    /// Bytes that the data directory takes.
    #[serde(default)]
    pub disk_bytes: u64,
    /// Free space on that directory's disk; none if it is unlimited or nothing is reserved.
    #[serde(default)]
    pub disk_room: Option<DiskSpaceStatus>,
    /// Why the node rejects new data; empty if it accepts data.
    #[serde(default)]
    pub refuses_data: Vec<String>,
    /// Bytes of memory that the process takes (its resident set).
    #[serde(default)]
    pub memory_rss_bytes: u64,
    /// The replicas on this node, by group.
    pub groups: Vec<GroupReplicaStatus>,
    /// The moves that this node drives as the destination's leader, by shard.
    #[serde(default)]
    pub moves: Vec<MoveStatus>,
    /// The most recent moves that ended on this node, oldest first.
    #[serde(default)]
    pub ended_moves: Vec<EndedMoveStatus>,
    /// Leases that are alive in shards that this node leads, 100 at most of each group.
    #[serde(default)]
    pub leases: Vec<ActiveLeaseStatus>,
    /// Watches on this node, at most 100.
    #[serde(default)]
    pub watches: Vec<WatchedKeyStatus>,
}

impl NodeStatus {
    /// The groups that the node leads and that serve.
    pub fn led_groups(&self) -> Vec<u64> {
        self.groups.iter().filter(|it| it.role == Role::Leader && it.serving).map(|it| it.id).collect()
    }
}

/// A lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LeaseStatus")]
pub struct ActiveLeaseStatus {
    /// Its number.
    pub lease: u64,
    /// The TTL in milliseconds.
    pub ttl_ms: u64,
    /// The remaining time in milliseconds.
    pub left_ms: u64,
}

/// Keys that are watched.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "WatchStatus")]
pub struct WatchedKeyStatus {
    /// The name of their space.
    pub space: String,
    /// The key or prefix. Invalid UTF-8 is replaced.
    pub key: String,
    /// Whether `key` is a prefix.
    pub is_prefix: bool,
    /// The number of watchers.
    pub watchers: u64,
}

/// A node's disk space, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DiskRoomStatus")]
pub struct DiskSpaceStatus {
    /// Free space, including the node's reserve.
    pub room_bytes: u64,
    /// The part withheld from new data, for the next snapshot and the log.
    pub needed_bytes: u64,
    /// The disk's capacity.
    pub total_bytes: u64,
    /// Whether space is running low.
    pub low: bool,
}

/// How far a move has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveStatus {
    /// The shard.
    pub shard: u32,
    /// The source group.
    pub from: u64,
    /// The destination group.
    pub to: u64,
    /// The move's id.
    pub id: u64,
    /// `waiting`, `copying`, `paused`, `freezing`, `activating`, `giving up` or `reporting`.
    #[schemars(extend("enum" = [
        "waiting", "copying", "paused", "freezing", "activating", "giving up", "reporting",
    ]))]
    pub phase: String,
    /// Bytes of the current copy received by this node.
    pub copied_bytes: u64,
    /// About how many bytes of it are left; 0 before that is known.
    pub remaining_bytes: u64,
    /// How many copies this node has begun.
    pub copies: u32,
    /// How many milliseconds this node has driven it.
    pub took_ms: u64,
}

/// How a move ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndedMoveStatus {
    /// The shard.
    pub shard: u32,
    /// The source group.
    pub from: u64,
    /// The destination group.
    pub to: u64,
    /// The move's id.
    pub id: u64,
    /// Why the move was aborted; none if it succeeded.
    pub aborted: Option<String>,
    /// Bytes that this node received in the last copy.
    pub copied_bytes: u64,
    /// How many copies this node had begun.
    pub copies: u32,
    /// How many milliseconds this node had driven it.
    pub took_ms: u64,
    /// Microseconds from asking the source to freeze the shard until it was served here; none where this node did not
    /// see both.
    pub freeze_pause_us: Option<u64>,
    /// Microseconds since this node began serving the shard; none if `freeze_pause_us` is none.
    pub served_us_ago: Option<u64>,
}

/// One replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
#[schemars(rename = "GroupStatus")]
pub struct GroupReplicaStatus {
    /// The group's id.
    pub id: u64,
    /// The replica's Raft role.
    pub role: Role,
    /// The replica's term.
    pub term: u64,
    /// The leader's node, as far as this replica knows.
    pub leader: Option<u64>,
    /// Whether the group serves, as far as this replica knows: it has recovered, holds the group's initial shards, and a
    /// quorum recently confirmed the leader. A leader that lost its quorum keeps its role, as do followers that learn of no
    /// other leader.
    pub serving: bool,
    /// Milliseconds since this replica was last known to be as fresh as a quorum-confirmed leader; on the leader, since that
    /// confirmation. None if this has not happened since startup.
    pub lag_ms: Option<u64>,
    /// The last index in the log.
    pub last_index: u64,
    /// The last index known to be committed; `committed_index <= last_index` once a replica has caught up.
    pub committed_index: u64,
    /// The last index that the machine has applied; `applied_index <= committed_index`.
    pub applied_index: u64,
    /// How far each follower has come; only a leader knows.
    pub followers: Vec<FollowerStatus>,
    /// The last snapshot, where there is one.
    pub snapshot: Option<SnapshotStatus>,
    /// Bytes of the group's log.
    pub log_bytes: u64,
    /// Keys that exist.
    pub keys: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
    /// The number of stored client sessions.
    pub sessions: u64,
}

/// A replica's Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Orders the group's writes.
    Leader,
    /// Votes, and applies what the leader commits.
    Follower,
    /// Stands for election.
    Candidate,
    /// Applies what the leader commits, without a vote.
    Learner,
    /// Does not run: starting, stopping or failed.
    #[default]
    #[serde(other)]
    Stopped,
}

/// A follower, as its leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FollowerStatus {
    /// The follower's node.
    pub node: u64,
    /// The last index known to be on its disk.
    pub matched_index: u64,
    /// How many entries it is behind the leader's last.
    pub lag_entries: u64,
}

/// A snapshot on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotStatus {
    /// The last index that it covers.
    pub index: u64,
    /// Its size.
    pub bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cluster's JSON keeps the format that clients rely on.
    #[test]
    fn golden_cluster() {
        let view = ClusterRoutingView {
            cluster: "home".into(),
            epoch: 7,
            shards: 256,
            limits: RequestByteLimits { key_bytes_max: 4, value_bytes_max: 5, batch_bytes_max: 9 },
            nodes: vec![ClusterNodeAddress { id: 1, http: "127.0.0.1:7101".into() }],
            groups: vec![
                ClusterViewGroup { id: 1, leader: Some(1), term: 3, serving: true, replicas: vec![1, 2, 3] },
                ClusterViewGroup { id: 2, leader: None, term: 0, serving: false, replicas: vec![1] },
            ],
            shard_groups: vec![(0, 255, 1)],
        };
        let golden = r#"{"cluster":"home","epoch":7,"shards":256,"limits":{"key_bytes_max":4,"value_bytes_max":5,"batch_bytes_max":9},"nodes":[{"id":1,"http":"127.0.0.1:7101"}],"groups":[{"id":1,"leader":1,"term":3,"serving":true,"replicas":[1,2,3]},{"id":2,"leader":null,"term":0,"serving":false,"replicas":[1]}],"shard_groups":[[0,255,1]]}"#;
        assert_eq!(serde_json::to_string(&view).unwrap(), golden);
        assert_eq!(serde_json::from_str::<ClusterRoutingView>(golden).unwrap(), view);
    }
}
