//! A replica whose machine is busy, as the transport reaches it.

use super::*;
use crate::consensus::ticker::tests::StubMachine;
use crate::disk::SimulatedDisk;
use crate::network::SimulatedNetwork;
use crate::{Host, HostConfig, RaftConfig, RaftMemberAddresses, StorageConfig, SystemClock, TransportConfig};
use proto::GroupId;
use std::sync::Barrier;
use std::time::Duration;

/// A heartbeat for a replica whose machine is busy is taken at once: its connection carries those of other
/// groups, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_busy_machine_holds_up_no_connection() {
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
    let barrier = Arc::new(Barrier::new(2));
    let machines = barrier.clone();
    let group = host.open_group(GroupId(1), move || StubMachine(Some(machines.clone()))).await.unwrap();
    group.bootstrap(&[(NodeId(1), address)].into()).await.unwrap();
    group.wait_for_leader(Duration::from_secs(30)).await.unwrap();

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
