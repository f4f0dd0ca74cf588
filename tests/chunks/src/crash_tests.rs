//! Kills a node, or all nodes, at each step of a write, a repair, a move and a deletion.

use crate::model::{Model, long_form_seeds};
use crate::{SilentFault, SimulatedCluster, Victims, run};
use chunks::CHUNK_BYTES;
use proto::{NodeId, NodeState};
use std::time::Duration;
use tokio::time::sleep;

/// The short form kills at about this many steps of a scenario, evenly spaced.
const SHORT_FORM_KILLS: u64 = 12;

const SMALL: Option<usize> = Some(70_000);

/// Runs `scenario` once to count its steps, and again for each step and kind of victim. The scenario starts the count by
/// calling its argument, and returns once the kill must have happened.
fn kill_at_each_step(nodes: u64, scenario: impl AsyncFn(&SimulatedCluster, &Model, &dyn Fn())) {
    let run_once = |seed, steps, victims| {
        println!("seed {seed}: killing {victims:?} after {steps} steps");
        run(async {
            let cluster = SimulatedCluster::new(seed, nodes);
            let model = Model::new(&cluster).await;
            scenario(&cluster, &model, &|| cluster.kill_after_steps(steps, victims)).await;
            let left = cluster.cancel_kill();
            cluster.restart_killed();
            model.check_objects(&cluster).await;
            model.check_settled(&cluster).await;
            left
        })
    };
    for seed in 0..long_form_seeds().unwrap_or(1) {
        let steps = u64::MAX - run_once(seed, u64::MAX, Victims::Actor).unwrap();
        assert!(steps >= 5, "the scenario has only {steps} steps");
        let stride = if long_form_seeds().is_some() { 1 } else { steps.div_ceil(SHORT_FORM_KILLS) };
        for step in (0..steps).step_by(stride as usize) {
            for victims in [Victims::Actor, Victims::All] {
                assert_eq!(run_once(seed, step, victims), None, "the run did not reach step {step}");
            }
        }
    }
}

async fn write_several(cluster: &SimulatedCluster, model: &Model) {
    for name in ["a", "b", "c", "d"] {
        assert!(model.write(cluster, 1, name, SMALL).await);
    }
    cluster.settle().await;
}

/// An overwrite of several chunks leaves the old object or the new one.
#[test]
fn a_write_survives_a_kill_at_each_step() {
    kill_at_each_step(3, async |cluster, model, start_counting| {
        assert!(model.write(cluster, 2, "a", SMALL).await);
        start_counting();
        model.write(cluster, 1, "a", Some(CHUNK_BYTES + 9)).await;
    });
}

/// What was acknowledged survives a power failure in the same instant, and the loss of a disk on top of it.
#[test]
fn an_acknowledged_write_is_on_two_disks() {
    for seed in 0..12 * long_form_seeds().unwrap_or(1) {
        run(async {
            let cluster = SimulatedCluster::new(seed, 3);
            let model = Model::new(&cluster).await;
            assert!(model.write(&cluster, 1, "a", SMALL).await);
            (1..=3).for_each(|node| cluster.kill(node));
            cluster.start_with_empty_disk(1 + seed % 3);
            cluster.restart_killed();
            model.check_settled(&cluster).await;
        });
    }
}

/// The replacement of a lost disk and of a corrupt copy finishes after a kill.
#[test]
fn a_repair_survives_a_kill_at_each_step() {
    kill_at_each_step(3, async |cluster, model, start_counting| {
        write_several(cluster, model).await;
        cluster.damage(1, cluster.files().keys().next().unwrap(), SilentFault::Flipped, 1_000);
        for name in ["a", "b", "c", "d"] {
            model.check_read(name, crate::model::read(cluster, 1, name).await.unwrap().as_deref());
        }
        start_counting();
        cluster.start_with_empty_disk(3);
        sleep(Duration::from_secs(5)).await;
        // A crash may forget which copies are corrupt, until they are read again.
        let left = cluster.cancel_kill();
        cluster.restart_killed();
        for name in ["a", "b", "c", "d"] {
            model.check_read(name, crate::model::read(cluster, 1, name).await.unwrap().as_deref());
        }
        left.into_iter().for_each(|left| cluster.kill_after_steps(left, Victims::Actor));
    });
}

/// One node joins and another drains, which then may be removed with its disk.
#[test]
fn a_move_survives_a_kill_at_each_step() {
    kill_at_each_step(3, async |cluster, model, start_counting| {
        write_several(cluster, model).await;
        start_counting();
        cluster.start_with_empty_disk(4);
        cluster.set_state(1, NodeState::Draining);
        sleep(Duration::from_secs(8)).await;
        let left = cluster.cancel_kill();
        cluster.restart_killed();
        let is_removable = async || cluster.chunks(2).check_removable(NodeId(1)).await.is_ok();
        cluster.wait_until("n1 is removable", is_removable).await;
        cluster.remove(1);
        assert!(cluster.files().iter().filter(|(_, holders)| holders[..] == [2, 3, 4]).count() == 4);
        left.into_iter().for_each(|left| cluster.kill_after_steps(left, Victims::Actor));
    });
}

/// The chunks of a deleted object are collected, and those of others stay.
#[test]
fn a_deletion_survives_a_kill_at_each_step() {
    kill_at_each_step(3, async |cluster, model, start_counting| {
        write_several(cluster, model).await;
        start_counting();
        model.write(cluster, 2, "b", None).await;
        sleep(Duration::from_secs(25)).await;
    });
}
