//! Deletes the keys whose leases were in a group that is given up. Nothing else would, and a lock would be held for ever.

use super::InternalShardClient;
use futures_util::{StreamExt, stream};
use kvserver_machine::KvMachine;
use proto::{GroupId, LeaseId, ShardId};
use raftstore::sleep_aligned;
use shardctrler::{ClusterAttributes, GivenUpGroup};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The search repeats, because leaders change, shards move, and a prepared transaction may still attach a key.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The most leases of one group in a round, and at a time.
const ROUND_LEASES_MAX: usize = 16_384;
const CONCURRENT_LEASES_MAX: usize = 256;

/// Runs until it is dropped.
pub(crate) async fn release_lost_leases(
    shards: InternalShardClient,
    mut attributes: watch::Receiver<Arc<ClusterAttributes>>,
) {
    // A group may be forgotten before all keys are deleted.
    let mut groups = BTreeMap::<GroupId, GivenUpGroup>::new();
    while !groups.is_empty() || attributes.wait_for(|known| !known.given_up.is_empty()).await.is_ok() {
        groups.extend(attributes.borrow().given_up.clone());
        let is_lost =
            |(lease, _): &(LeaseId, ShardId)| groups.values().any(|group| group.has_lost_lease(*lease));
        let find = |machine: &KvMachine| {
            Vec::from_iter(machine.leases_with_keys().filter(is_lost).take(ROUND_LEASES_MAX))
        };
        let lost = Vec::from_iter(
            shards.router.replicas.leading_replicas().flat_map(|replica| replica.group.read_stale(find)),
        );
        if lost.is_empty() {
            groups.clear();
        }
        let shards = &shards;
        let release =
            |(lease, shard)| async move { drop(shards.clean_up_ended_lease(lease, &[shard], false).await) };
        stream::iter(lost).for_each_concurrent(CONCURRENT_LEASES_MAX, release).await;
        sleep_aligned(POLL_INTERVAL).await;
    }
}
