//! A replica whose machine is busy, as the transport reaches it.

use super::*;
use crate::consensus::ticker::tests::StubMachine;
use crate::disk::SimulatedDisk;
use crate::network::SimulatedNetwork;
use crate::{Host, HostConfig, RaftConfig, RaftMemberAddresses, StorageConfig, SystemClock, TransportConfig};
use proto::GroupId;
use std::sync::Barrier;
use std::time::Duration;

/// The leader of a group of one.
async fn start_group(machines: Option<Arc<Barrier>>) -> (Arc<Host>, crate::Group<StubMachine>) {
    let address = RaftMemberAddresses { peer: "a:1".into(), http: String::new() };
    let config = HostConfig {
        cluster: "test".into(),
        node: NodeId(1),
        listen: address.peer.clone(),
        raft: RaftConfig::default(),
        storage: StorageConfig::default(),
        transport: TransportConfig::default(),
    };
    let network = SimulatedNetwork::new().host("a");
    let host =
        Host::start(config, Arc::new(SimulatedDisk::new()), network, Arc::new(SystemClock)).await.unwrap();
    let group = host.open_group(GroupId(1), move || StubMachine(machines.clone())).await.unwrap();
    group.bootstrap(&[(NodeId(1), address)].into()).await.unwrap();
    group.wait_for_leader(Duration::from_secs(30)).await.unwrap();
    (host, group)
}

/// Neither a leader's entries nor proposals enter the log while a hash has too many reads queued, until it is given up.
#[tokio::test(start_paused = true)]
async fn a_lagging_hash_holds_new_entries() {
    let (host, group) = start_group(None).await;
    group.propose(Bytes::from_static(b"x")).await.unwrap();
    let entries = IncomingEntries { leader: NodeId(2), bytes: 1, last_index: 100, is_first: true };
    let is_admitted = || group.inner.follower_admission.admit_entries(entries).now_or_never().is_some();
    assert!(is_admitted());

    group.inner.shared.verification.simulate_hung_reads();
    assert!(!is_admitted());
    let mut proposal = std::pin::pin!(group.propose(Bytes::from_static(b"y")));
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut proposal).await.is_err());
    proposal.await.unwrap();
    assert!(is_admitted());
    host.shutdown().await.unwrap();
}

/// A heartbeat for a replica whose machine is busy is taken at once: its connection carries those of other
/// groups, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_busy_machine_holds_up_no_connection() {
    let barrier = Arc::new(Barrier::new(2));
    let (host, group) = start_group(Some(barrier.clone())).await;

    let proposing = group.clone();
    let proposed = common::task::spawn(async move { proposing.propose(Bytes::from_static(b"x")).await });
    barrier.wait();
    let replica = group.inner.clone();
    let taken = std::thread::Builder::new().name("heartbeat".to_owned()).spawn(move || {
        let (vote, prev_log_id, entries) = (Vote::new_committed(1, 1), None, Vec::new());
        drop(replica.handle_heartbeat(AppendEntriesRequest {
            vote,
            prev_log_id,
            entries,
            leader_commit: None,
        }));
    });
    let taken = taken.unwrap();
    for _ in 0..500 {
        if !taken.is_finished() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    let is_taken = taken.is_finished();
    barrier.wait();
    assert!(is_taken, "it waits for the machine");
    proposed.await.unwrap().unwrap();
    host.shutdown().await.unwrap();
}
