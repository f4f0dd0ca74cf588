//! Finds the leaders of data groups.

use crate::cluster::SimulatedCluster;
use proto::GroupId;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Long enough for a busy machine and a lossy network.
const LEADER_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl SimulatedCluster {
    /// The first node that claims to lead `group`. It may have been deposed.
    pub fn claimed_leader(&self, group: GroupId) -> Option<u64> {
        self.watches().into_iter().find_map(|(node, watch)| {
            watch.replicas().iter().any(|replica| replica.group == group && replica.leads).then_some(node)
        })
    }

    /// Waits until a quorum confirms a leader of `group`, and returns it.
    pub async fn wait_for_leader(&self, group: GroupId) -> u64 {
        let search = async {
            loop {
                for (node, watch) in self.watches() {
                    if watch.confirmed(group).await.is_some() {
                        return node;
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let found = timeout(LEADER_TIMEOUT, search).await;
        found.unwrap_or_else(|_| panic!("no node leads {group} after {LEADER_TIMEOUT:?}"))
    }
}
