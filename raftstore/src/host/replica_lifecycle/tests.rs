//! Tests of opening a replica on the state left by an interrupted process.

use crate::consensus::ticker::tests::StubMachine;
use crate::disk::SimulatedDisk;
use crate::network::SimulatedNetwork;
use crate::storage::{NodeIdentity, NodeStorage};
use crate::types::{CommittedLeaderId, Entry, LogId, Payload, SnapshotMeta, TypeConfig, Vote};
use crate::{
    Group, Host, HostConfig, RaftConfig, RaftMemberAddresses, SimulatedClock, StorageConfig, TransportConfig,
};
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use proto::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const G: GroupId = GroupId(1);
const TIMEOUT: Duration = Duration::from_secs(10);

fn identity() -> NodeIdentity {
    NodeIdentity { cluster: "test".into(), node: NodeId(1) }
}

/// Starts the only node of a cluster, and its replica of a group, which leads.
async fn start(disk: &SimulatedDisk) -> (Arc<Host>, Group<StubMachine>) {
    let NodeIdentity { cluster, node } = identity();
    let address = RaftMemberAddresses { peer: "n1:1".into(), http: String::new() };
    let config = HostConfig {
        cluster,
        node,
        listen: address.peer.clone(),
        raft: RaftConfig::default(),
        storage: StorageConfig::default(),
        transport: TransportConfig::default(),
    };
    let clock = Arc::new(SimulatedClock::starting_at(0));
    let network = SimulatedNetwork::new().host("n1");
    let host = Host::start(config, Arc::new(disk.clone()), network, clock).await.unwrap();
    let group = host.open_group(G, StubMachine::default).await.unwrap();
    let members = BTreeMap::from([(node, address)]);
    host.form(&members).await.unwrap();
    group.bootstrap(&members).await.unwrap();
    group.wait_for_leader(TIMEOUT).await.unwrap();
    (host, group)
}

async fn propose(group: &Group<StubMachine>) {
    timeout(TIMEOUT, group.propose(Bytes::from_static(b"command"))).await.unwrap().unwrap();
}

/// A lineage begins once, erases the replica, and outlasts later drops and restarts.
#[tokio::test(start_paused = true)]
async fn lineages_only_rise() {
    let disk = SimulatedDisk::new();
    let (host, group) = start(&disk).await;
    host.begin_lineage(G, 3).await.unwrap();
    assert!(host.stored_groups().is_empty() && host.begin_lineage(G, 3).await.is_err());
    host.shutdown().await.unwrap();
    let old = group.inner.replica;
    drop((host, group));
    let (host, group) = start(&disk).await;
    assert!(!group.inner.replica.has_lineage_of(old));
    host.drop_group(G).await.unwrap();
    assert_eq!(host.group_lineage(G).await, 3);
    host.shutdown().await.unwrap();
}

/// A replica resumes from its last installed snapshot if its process died before the log was purged, even though the log
/// ends in a later term than the snapshot.
#[tokio::test(start_paused = true)]
async fn a_snapshot_outlasts_the_log_that_it_has_replaced() {
    crate::seed(8);
    let disk = SimulatedDisk::new();
    let (host, group) = start(&disk).await;
    propose(&group).await;
    let last_membership = {
        let metrics = group.inner.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        (*metrics.membership_config).clone()
    };
    host.shutdown().await.unwrap();
    drop((host, group));

    let storage = NodeStorage::open_storage(Arc::new(disk.clone()), identity(), StorageConfig::default())
        .await
        .unwrap();
    let mut log = storage.group_log(G);
    let last = log.get_log_state().await.unwrap().last_log_id.unwrap();
    let id = |terms, entries| {
        let term = last.committed_leader_id().term + terms;
        LogId::new(CommittedLeaderId::new(term), last.index() + entries)
    };
    // It reached no quorum: a later leader committed what the one before it had left.
    let left = Entry { log_id: id(2, 1), payload: Payload::Blank };
    log.save_vote(&Vote::new_committed(left.log_id.committed_leader_id().term, 1)).await.unwrap();
    let (tx, rx) = TypeConfig::oneshot();
    log.append([left], IOFlushed::<TypeConfig>::signal(tx)).await.unwrap();
    rx.await.unwrap().unwrap();
    let covered = id(1, 3);
    let meta = SnapshotMeta { last_log_id: Some(covered), last_membership };
    let snapshots = storage.snapshot_store(G);
    let snapshot = snapshots.create_writer(0).await.unwrap().finish_without_installing(meta).await.unwrap();
    snapshots.make_current(&snapshot).await.unwrap();
    storage.close().await.unwrap();
    drop((storage, log, snapshots, snapshot));

    let (host, group) = start(&disk).await;
    propose(&group).await;
    let status = group.status();
    assert_eq!(status.purged_index, Some(covered.index()));
    assert!(status.applied_index > status.purged_index, "{status:?}");
    host.shutdown().await.unwrap();
}
