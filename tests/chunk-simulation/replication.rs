//! Replication factors other than three, and changes between them.

use crate::model::Model;
use crate::{SimulatedCluster, Victims, run, seeds, wait};
use std::time::Duration;

const OBJECT_BYTES: usize = 10_000;

/// With five replicas, files are read and written with any two nodes down, and no write is acknowledged with only two copies.
#[test]
fn five_replicas_serve_without_any_two_nodes() {
    run(async {
        let cluster = SimulatedCluster::new(1, 5);
        cluster.set_replicas(5);
        let model = Model::new(&cluster).await;
        model.write_all(&cluster, ["last"], OBJECT_BYTES).await;
        for down in (1..=5).flat_map(|one| (1..one).map(move |other| [one, other])) {
            cluster.isolate(&down);
            let through = (1..=5).find(|node| !down.contains(node)).unwrap();
            model.check_object(&cluster, through, "last").await;
            assert!(model.write(&cluster, through, "last", Some(OBJECT_BYTES)).await, "without {down:?}");
        }
        cluster.isolate(&[3, 4, 5]);
        assert!(!model.write(&cluster, 1, "refused", Some(OBJECT_BYTES)).await);
    });
}

/// Changes that overtake each other, while nodes are paused and killed, lose no chunk, and leave exactly the last number of copies.
#[test]
fn copies_follow_the_factor_under_faults() {
    for seed in seeds(8, 1) {
        run(async {
            let cluster = SimulatedCluster::new(seed, 5);
            let model = Model::new(&cluster).await;
            model.write_all(&cluster, 0..12, OBJECT_BYTES).await;
            for changes in [[5, 1], [2, 5]] {
                for replicas in changes {
                    cluster.set_replicas(replicas);
                    cluster.pause(1 + cluster.below(5) as u64, Duration::from_secs(8));
                    cluster.kill_after_steps(cluster.below(40) as u64, Victims::All);
                    model.write(&cluster, 1, &format!("during {replicas}"), Some(OBJECT_BYTES)).await;
                    wait(3).await;
                    cluster.cancel_kill();
                    cluster.restart_killed();
                }
                model.check_settled(&cluster).await;
            }
            let is_counted = async || cluster.chunks(1).census().await.unwrap().chunks_with(5) >= 12;
            cluster.wait_until("the census finds five copies", is_counted).await;
        });
    }
}
