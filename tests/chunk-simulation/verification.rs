//! Damage that nobody reads: a start, a verification and a node's removal find it.

use crate::lifecycle::with_objects;
use crate::{SilentFault, SimulatedCluster, wait};
use chunks::ChunkVerification;
use proto::{NodeId, NodeState};
use std::time::Duration;

/// Three nodes with so many chunks, and their paths.
async fn cluster_with(count: usize) -> (SimulatedCluster, Vec<String>) {
    let cluster = SimulatedCluster::new(1, 3);
    with_objects(&cluster, count).await;
    let paths = Vec::from_iter(cluster.files().into_keys());
    (cluster, paths)
}

/// Each node's result of a run.
async fn verify(cluster: &SimulatedCluster, id: u64) -> Vec<ChunkVerification> {
    let poll = async || {
        Vec::from_iter(cluster.chunks(1).verify(id).await.unwrap().into_values().map(Result::unwrap))
    };
    cluster
        .wait_until("the run has ended", async || {
            poll().await.iter().all(|it| it.chunks_without_copy.is_some())
        })
        .await;
    poll().await
}

fn are_equal(cluster: &SimulatedCluster, paths: &[String]) -> bool {
    paths.iter().all(|path| cluster.are_copies_equal(path, &[1, 2, 3]))
}

/// A start notices a file that is empty, one that lacks its last byte, and one that holds another chunk.
#[tokio::test(start_paused = true)]
async fn a_start_notices_short_and_foreign_files() {
    let (cluster, paths) = cluster_with(4).await;
    cluster.stop(3).await;
    cluster.damage(3, &paths[0], SilentFault::Torn, 0);
    cluster.damage(3, &paths[1], SilentFault::Torn, cluster.file(3, &paths[1]).unwrap().len() - 1);
    cluster.copy_over(3, &paths[3], &paths[2]);
    cluster.restart_killed();
    cluster.wait_until("the files are repaired", async || are_equal(&cluster, &paths)).await;
    assert_eq!(cluster.chunks(3).status().corrupt_chunks, 3);
}

/// A run restores corrupt and missing copies, and reports the chunks that are corrupt or missing everywhere.
#[tokio::test(start_paused = true)]
async fn a_run_repairs_what_it_can() {
    let (cluster, paths) = cluster_with(3).await;
    cluster.damage(1, &paths[0], SilentFault::Flipped, 1_000);
    cluster.damage(2, &paths[1], SilentFault::Deleted, 0);
    let figures = |nodes: Vec<ChunkVerification>| {
        Vec::from_iter(nodes.iter().map(|it| (it.repaired_chunks, it.damaged_chunks, it.chunks_without_copy)))
    };
    assert_eq!(figures(verify(&cluster, 100).await), [(1, 0, Some(0)), (1, 0, Some(0)), (0, 0, Some(0))]);
    assert!(are_equal(&cluster, &paths));
    for node in 1..=3 {
        cluster.damage(node, &paths[0], SilentFault::Flipped, 1_000);
        cluster.damage(node, &paths[1], SilentFault::Deleted, 0);
    }
    assert_eq!(figures(verify(&cluster, 101).await), [(0, 1, Some(2)); 3]);
}

/// A run begins its census at once, although a slow one has just ended and would be followed by minutes of rest.
#[tokio::test(start_paused = true)]
async fn a_run_does_not_wait_for_a_resting_census() {
    let (cluster, _) = cluster_with(1).await;
    cluster.delay_listings(Duration::from_millis(50));
    verify(&cluster, 100).await;
    cluster.delay_listings(Duration::ZERO);
    tokio::time::timeout(Duration::from_secs(180), verify(&cluster, 101)).await.unwrap();
}

/// A run says that its census cannot end while a group has no quorum, and ends once that is back.
#[tokio::test(start_paused = true)]
async fn a_run_reports_a_census_without_a_quorum() {
    let (cluster, _) = cluster_with(1).await;
    cluster.fail_scans(true);
    cluster
        .wait_until("every node says so", async || {
            let nodes = cluster.chunks(1).verify(100).await.unwrap();
            let errors = nodes.into_values().filter_map(|progress| progress.ok()?.error);
            errors.filter(|error| error.contains("cannot be counted")).count() == 3
        })
        .await;
    cluster.fail_scans(false);
    assert!(verify(&cluster, 100).await.iter().all(|it| it.error.is_none()));
}

/// A dead node is not removable while it has the only intact copy of a chunk, although the others have files of that name.
#[tokio::test(start_paused = true)]
async fn a_removal_verifies_the_copies_that_stay() {
    let (cluster, paths) = cluster_with(1).await;
    (1..=2).for_each(|node| cluster.damage(node, &paths[0], SilentFault::Flipped, 1_000));
    cluster.kill_and_mark_dead(3);
    for _ in 0..20 {
        wait(2).await;
        cluster.chunks(1).check_removable(NodeId(3)).await.unwrap_err();
    }
    cluster.restart_killed();
    cluster.set_state(3, NodeState::Up);
    cluster.wait_until("its copy repairs the others", async || are_equal(&cluster, &paths)).await;
}
