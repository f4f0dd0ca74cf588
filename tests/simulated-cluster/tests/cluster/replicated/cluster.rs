//! A cluster of one group of data whose network is cut in two, and whose nodes crash and start again, while clerks go
//! on.

use super::birth;
use crate::clerk::{Clerk, read_all_and_check};
use crate::fleet::{Fleet, eventually};
use crate::history::History;
use crate::settings::{SNAPSHOT_LOG_BYTES, Settings};
use proto::GroupId;
use raftstore::{GroupStatus, RaftRole};
use std::ops::Deref;
use std::sync::Arc;

/// The group of data.
const GROUP: GroupId = GroupId(1);

/// A log may be so many times as long as what makes a snapshot due.
const LOG_SHARE_MAX: u64 = 8;

/// With all shards in one group.
pub(crate) fn one_group(nodes: u64, seed: u64) -> Settings {
    Settings::examined(nodes, 1, seed)
}

/// See the module.
pub(crate) struct Cluster {
    fleet: Arc<Fleet>,
    pub(crate) history: Arc<History>,
}

impl Deref for Cluster {
    type Target = Fleet;

    fn deref(&self) -> &Fleet {
        &self.fleet
    }
}

/// Runs `test` on a new cluster, then restarts and reconnects every node and checks that the history is consistent, that all
/// replicas agree, and that logs are short enough.
pub(crate) async fn examine(settings: Settings, test: impl AsyncFnOnce(&Cluster)) {
    let cluster =
        Cluster { fleet: Arc::new(birth::fleet(settings).await), history: Arc::new(History::new()) };
    let examined = async {
        cluster.start_all().await;
        cluster.all_vote().await;
        test(&cluster).await;
        cluster.end().await;
    };
    cluster.history.kept(cluster.settings.seed, examined).await;
}

impl Cluster {
    /// Cuts the network into one side and the other; callers reach both.
    pub(crate) fn split(&self, side: &[u64]) {
        self.heal();
        self.partition(side);
    }

    pub(crate) fn clerk(&self) -> Clerk {
        Clerk::new(&self.fleet, &self.history)
    }

    /// The replicas of the nodes that run, as far as they are open.
    pub(crate) fn replicas(&self) -> Vec<GroupStatus> {
        self.watches().values().filter_map(|watch| watch.status(GROUP)).collect()
    }

    /// The leader, as a quorum has just confirmed.
    pub(crate) async fn leader(&self) -> u64 {
        self.wait_for_leader(GROUP).await
    }

    /// Waits until every node has a replica with a vote.
    async fn all_vote(&self) {
        let nodes = self.settings.nodes as usize;
        let votes = |status: &GroupStatus| {
            status.voters.len() == nodes && [RaftRole::Leader, RaftRole::Follower].contains(&status.role)
        };
        eventually("every node has a vote", async || {
            (self.replicas().iter().filter(|status| votes(status)).count() == nodes).then_some(())
        })
        .await;
    }

    async fn end(&self) {
        self.make_reliable();
        self.heal();
        self.boot_all().await;
        read_all_and_check(&self.fleet, &self.history).await;
        self.replicas_agree().await;
        match self.settings.raft.snapshot_log_bytes_min == SNAPSHOT_LOG_BYTES {
            true => self.logs_are_short().await,
            false => self.no_snapshot_was_made(),
        }
        self.stop_all().await;
    }

    /// Every replica comes to have applied the same, and to hold the same.
    async fn replicas_agree(&self) {
        eventually("all replicas hold the same", async || {
            let held: Vec<_> = self.watches().values().map(|watch| Some(watch.digest(GROUP)?.1)).collect();
            let nodes = self.settings.nodes as usize;
            (held.len() == nodes && held[0].is_some() && held.iter().all(|digest| *digest == held[0]))
                .then_some(())
        })
        .await;
    }

    /// Every replica has made a snapshot, or been sent one, and its log comes to be as short as it must: a
    /// snapshot is due after [`SNAPSHOT_LOG_BYTES`], or half of the last one where that is more.
    async fn logs_are_short(&self) {
        eventually("all logs are cut short", async || {
            let is_short = |status: &GroupStatus| {
                let due = SNAPSHOT_LOG_BYTES.max(status.snapshot_bytes / 2);
                status.snapshot_index.is_some() && status.log_bytes <= LOG_SHARE_MAX * due
            };
            self.replicas().iter().all(is_short).then_some(())
        })
        .await;
    }

    fn no_snapshot_was_made(&self) {
        for status in self.replicas() {
            assert_eq!(status.snapshot_index, None, "{status:?}");
        }
    }
}
