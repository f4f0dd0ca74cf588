//! Copies all groups while they accept writes, then pauses writes to reach one consistent state.
//!
//! ```text
//!   groups   chunk by chunk, in parallel, until little remains of each ◀─────────────────────────────────┐
//!            drain transactions ─▶ pause writes ─▶ last chunks ─▶ resume ─▶ did all groups stay paused? ─┘ no
//! ```
//!
//! A pause takes as long as a few commits, whatever the cluster's size.

use super::catch_up::CatchUpChunkFetcher;
use super::error::BackupCopyError;
use super::group::{
    GroupCopyDownload, PartialGroupSnapshot, random_u64, rejection_error, send_backup_request,
};
use super::space_list;
use client::Client;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use indicatif::ProgressBar;
use kvserver::service::{BackupOperation, ReplicaBackupReply, SpaceJson};
use proto::{Epoch, GroupId, GroupKnownSpaces, NodeId, ShardId, ShardState};
use raftstore::{SystemClock, WallClockSource};
use service_cli::Failure;
use service_host::RESTORE_SPACE;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// Maximum pause of writes once they have stopped.
const HOLD_MS: u32 = 1_000;

/// Maximum attempts to pause all groups, and restarts of a group's copy.
const TRIES_MAX: u32 = 10;

/// Backoff after a failed attempt; grows linearly.
const PAUSE: Duration = Duration::from_millis(200);

/// All groups as they were at one moment.
pub(crate) struct ClusterSnapshot {
    pub(crate) groups: Vec<PartialGroupSnapshot>,
    /// Cluster-wide metadata.
    pub(crate) moment: BackupClusterMetadata,
}

/// The cluster's metadata while writes were paused.
pub(crate) struct BackupClusterMetadata {
    /// For each shard, the index of the group that served it.
    pub(crate) owners: Vec<usize>,
    pub(crate) taken_ms: u64,
    /// The spaces, with their limits and permissions.
    pub(crate) listed: Vec<SpaceJson>,
    /// The spaces as the groups know them, including dropped ones.
    pub(crate) spaces: GroupKnownSpaces,
}

/// A group, and the nodes that may lead it.
type PossibleLeaders = (GroupId, Vec<NodeId>);

/// Copies a cluster.
pub(crate) struct ClusterCopier<'a> {
    /// Needs a short deadline, since other copies wait meanwhile.
    pub(crate) client: &'a Client,
    /// The nodes named on the command line.
    pub(crate) nodes: &'a service_cli::NodesFlag,
    /// How many shards the cluster has.
    pub(crate) shards: u32,
    /// The folder for temporary files.
    pub(crate) folder: &'a Path,
    /// Bytes per second, if the user set a rate.
    pub(crate) rate: Option<u64>,
    pub(crate) progress: &'a ProgressBar,
}

impl ClusterCopier<'_> {
    /// See the [module](self).
    ///
    /// # Errors
    /// If the copy cannot be completed.
    pub(crate) async fn take_cluster_snapshot(&self) -> Result<ClusterSnapshot, Failure> {
        let mut groups = Vec::new();
        let moment = self.copy_groups(&mut groups).await;
        join_all(groups.iter().map(GroupCopyDownload::release_replica_copy)).await;
        Ok(ClusterSnapshot {
            moment: moment?,
            groups: groups.into_iter().map(|copy| copy.snapshot).collect(),
        })
    }

    async fn copy_groups(
        &self,
        groups: &mut Vec<GroupCopyDownload>,
    ) -> Result<BackupClusterMetadata, Failure> {
        let mut way = CatchUpChunkFetcher::new(self.rate, self.progress.clone());
        let mut tries = 0;
        loop {
            let why = match self.try_copy(groups, &mut way).await {
                Ok(moment) => return Ok(moment),
                Err(BackupCopyError::Permanent(failure)) => return Err(failure),
                Err(BackupCopyError::Transient(why)) => why,
            };
            tries += 1;
            if tries >= TRIES_MAX {
                return Err(Failure::Failed(format!("the copy failed {tries} times: {why}")));
            }
            tracing::debug!(%why, tries, "retrying the copy");
            sleep(PAUSE * tries).await;
        }
    }

    async fn try_copy(
        &self,
        groups: &mut Vec<GroupCopyDownload>,
        way: &mut CatchUpChunkFetcher,
    ) -> Result<BackupClusterMetadata, BackupCopyError> {
        self.catch_up_groups(groups, way).await?;
        self.pause_and_finish(groups).await
    }

    /// Copies until little remains of each group. A group whose copy is lost begins again.
    async fn catch_up_groups(
        &self,
        groups: &mut Vec<GroupCopyDownload>,
        way: &mut CatchUpChunkFetcher,
    ) -> Result<(), BackupCopyError> {
        groups.retain(|copy| !copy.must_restart_copy());
        // This may repeat while a group has no leader or a node is down.
        way.keep_copies_alive(groups).await?;
        let leaders = self.possible_leaders().await?;
        groups.retain(|copy| leaders.iter().any(|(group, _)| *group == copy.group));
        for possible in &leaders {
            if !groups.iter().any(|copy| copy.group == possible.0) {
                // A node that is down may take long to time out.
                way.keep_copies_alive(groups).await?;
                groups.push(self.begin_group_copy(possible).await?);
            }
        }
        // Fail early, before copying much.
        self.fetch_spaces().await?;
        way.copy_until_nearly_done(groups).await
    }

    /// The data groups and their leaders. A node without a replica may report a stale leader; then all of the group's nodes
    /// are candidates.
    async fn possible_leaders(&self) -> Result<Vec<PossibleLeaders>, BackupCopyError> {
        let cluster = self.client.cluster().await?;
        let possible = |group: client::TopologyGroup| match group.leader {
            leader if group.term == 0 => {
                let mut nodes = group.replicas;
                nodes.sort_by_key(|node| Some(*node) != leader);
                Ok((group.id, nodes))
            }
            Some(leader) => Ok((group.id, vec![leader])),
            None => Err(no_leader_error(group.id)),
        };
        cluster.groups.into_iter().filter(|group| group.id != GroupId::CONTROLLER).map(possible).collect()
    }

    /// Starts a group's copy at the first node that accepts.
    async fn begin_group_copy(
        &self,
        (group, nodes): &PossibleLeaders,
    ) -> Result<GroupCopyDownload, BackupCopyError> {
        let mut why = no_leader_error(*group);
        for node in nodes {
            match GroupCopyDownload::begin_copy(self.client, (*node, *group), self.folder).await {
                Err(setback @ BackupCopyError::Transient(_)) => why = setback,
                begun => return begun,
            }
        }
        Err(why)
    }

    /// Lets prepared transactions finish while other writes go on, so that the pause need not wait for them.
    async fn drain_transactions(&self, possible: &[PossibleLeaders]) {
        let drain = BackupOperation::Hold { hold: random_u64(), time_ms: 0 };
        for drained in join_all(possible.iter().map(|group| self.send_to_leader(group, drain))).await {
            // Earlier releases cannot drain, and the pause may succeed without it.
            if let Err(error) = drained {
                tracing::debug!(?error, "a group has not drained its transactions");
            }
        }
    }

    /// Sends a hold to a group and returns the node that took it, which is the leader.
    async fn send_to_leader(
        &self,
        (group, nodes): &PossibleLeaders,
        word: BackupOperation,
    ) -> Result<NodeId, BackupCopyError> {
        let requests = nodes
            .iter()
            .map(|&node| async move { (node, send_backup_request(self.client, (node, *group), word).await) });
        let (mut requests, mut why) = (requests.collect::<FuturesUnordered<_>>(), no_leader_error(*group));
        while let Some((node, held)) = requests.next().await {
            why = match held {
                Ok(ReplicaBackupReply::Held | ReplicaBackupReply::Done) => return Ok(node),
                Ok(other) => rejection_error(*group, &other),
                Err(setback) => setback,
            };
        }
        Err(why)
    }

    /// The spaces as they are now.
    ///
    /// # Errors
    /// Also during a restore, when the data is incomplete and spaces have no rules.
    async fn fetch_spaces(&self) -> Result<Vec<SpaceJson>, BackupCopyError> {
        let listed = space_list::fetch_latest_spaces(self.client, self.nodes).await?;
        match listed.iter().any(|space| space.name == RESTORE_SPACE) {
            false => Ok(listed),
            true => Err(Failure::Failed(format!(
                "a restore is under way here, or was interrupted: let it finish, or remove the space \
                 {RESTORE_SPACE}"
            ))
            .into()),
        }
    }

    /// Pauses writes in all groups and copies the remainder.
    async fn pause_and_finish(
        &self,
        groups: &mut [GroupCopyDownload],
    ) -> Result<BackupClusterMetadata, BackupCopyError> {
        let (possible, hold) = (self.possible_leaders().await?, random_u64());
        self.drain_transactions(&possible).await;
        let pause = BackupOperation::Hold { hold, time_ms: HOLD_MS };
        let held = join_all(possible.iter().map(|group| self.send_to_leader(group, pause))).await;
        let (mut leaders, mut refusal) = (Vec::new(), None);
        for ((group, nodes), held) in possible.iter().zip(held) {
            match held {
                Ok(leader) => leaders.push((leader, *group)),
                Err(setback) => {
                    // A node may have paused writes although its reply was lost.
                    leaders.extend(nodes.iter().map(|node| (*node, *group)));
                    refusal = refusal.or(Some(setback));
                }
            }
        }
        let taken_ms = SystemClock.now_ms();
        let finished: Result<(), BackupCopyError> = match refusal {
            Some(setback) => Err(setback),
            None => join_all(groups.iter_mut().map(|copy| copy.fetch_rest_while_paused(&leaders)))
                .await
                .into_iter()
                .collect(),
        };
        let release = |leader: &_| send_backup_request(self.client, *leader, BackupOperation::Release(hold));
        let released = join_all(leaders.iter().map(release)).await;
        finished?;
        let was_still = |word| matches!(word, Ok(ReplicaBackupReply::Released { was_still: true }));
        if !released.into_iter().all(was_still) || leaders.len() != groups.len() {
            return Err(BackupCopyError::Transient(
                "not all groups paused writes for long enough".to_owned(),
            ));
        }
        let owners =
            shard_owners(&groups.iter().map(|copy| &copy.snapshot).collect::<Vec<_>>(), self.shards)?;
        let mut spaces = GroupKnownSpaces::default();
        groups.iter().for_each(|copy| spaces.merge(&copy.snapshot.spaces));
        // Read after writes resume; comparing with the groups' view reveals later changes.
        let listed = self.fetch_spaces().await?;
        space_list::check_matches_known_spaces(&listed, &spaces)?;
        Ok(BackupClusterMetadata { owners, taken_ms, listed, spaces })
    }
}

fn no_leader_error(group: GroupId) -> BackupCopyError {
    BackupCopyError::Transient(format!("{group} has no leader"))
}

/// The group that owns each shard. A moving shard is complete at its source until the target serves it. An earlier source
/// may still hold data frozen for a previous move.
pub(super) fn shard_owners(
    groups: &[&PartialGroupSnapshot],
    shards: u32,
) -> Result<Vec<usize>, BackupCopyError> {
    let rank = |snapshot: &PartialGroupSnapshot, shard| match snapshot.shards.get(&shard) {
        Some(ShardState::Serving { epoch, .. }) => (2, *epoch),
        Some(ShardState::Frozen { epoch, .. }) => (1, *epoch),
        _ => (0, Epoch::default()),
    };
    let owner = |shard| {
        let ranks = groups.iter().enumerate().map(|(at, snapshot)| (rank(snapshot, ShardId(shard)), at));
        match ranks.max() {
            Some(((1.., _), at)) => Ok(at),
            _ => {
                Err(BackupCopyError::Transient(format!("{} was on its way to another group", ShardId(shard))))
            }
        }
    };
    (0..shards).map(owner).collect()
}
