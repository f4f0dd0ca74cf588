//! Kills a node, or all nodes, at each step of a write, a repair, a move and a deletion.

use crate::model::Model;
use crate::{SilentFault, SimulatedCluster, Victims, run, seed_factor, seeds, wait};
use chunks::CHUNK_BYTES;
use proto::NodeState;
use test_support::rounds;

/// All but the longest form kill at about this many steps of a scenario, evenly spaced.
const KILLS: u64 = 12;

const SMALL: usize = 70_000;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Runs `scenario` once to count its steps, and again for each step and kind of victim. The scenario starts the count by
/// calling its argument, and returns once the kill must have happened.
fn kill_at_each_step(scenario: impl AsyncFn(&SimulatedCluster, &Model, &dyn Fn())) {
    let run_once = |seed, steps, victims| {
        println!("killing {victims:?} after {steps} steps");
        run(async {
            let cluster = SimulatedCluster::new(seed, 3);
            let model = Model::new(&cluster).await;
            scenario(&cluster, &model, &|| cluster.kill_after_steps(steps, victims)).await;
            let left = cluster.cancel_kill();
            cluster.restart_killed();
            model.check_objects(&cluster).await;
            model.check_settled(&cluster).await;
            left
        })
    };
    for seed in seeds(1, 1) {
        let steps = u64::MAX - run_once(seed, u64::MAX, Victims::Actor).unwrap();
        assert!(steps >= 5, "the scenario has only {steps} steps");
        let stride = if seed_factor().is_some() { 1 } else { steps.div_ceil(KILLS) };
        // By default the kinds of victims take turns.
        let kinds = if seed_factor().is_some() { 2 } else { rounds(2, 1) };
        let mut victims = [Victims::Actor, Victims::All].into_iter().cycle();
        for step in (0..steps).step_by(stride as usize) {
            for victims in victims.by_ref().take(kinds) {
                assert_eq!(run_once(seed, step, victims), None, "the run did not reach step {step}");
            }
        }
    }
}

async fn write_several(cluster: &SimulatedCluster, model: &Model) {
    model.write_all(cluster, NAMES, SMALL).await;
    cluster.settle().await;
}

/// An overwrite of several chunks leaves the old object or the new one.
#[test]
fn a_write_survives_a_kill_at_each_step() {
    kill_at_each_step(async |cluster, model, start_counting| {
        assert!(model.write(cluster, 2, "a", Some(SMALL)).await);
        start_counting();
        model.write(cluster, 1, "a", Some(CHUNK_BYTES + 9)).await;
    });
}

/// What was acknowledged survives a power failure in the same instant, and the loss of a disk on top of it.
#[test]
fn an_acknowledged_write_is_on_two_disks() {
    for seed in seeds(12, 6) {
        run(async {
            let cluster = SimulatedCluster::new(seed, 3);
            let model = Model::new(&cluster).await;
            assert!(model.write(&cluster, 1, "a", Some(SMALL)).await);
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
    kill_at_each_step(async |cluster, model, start_counting| {
        write_several(cluster, model).await;
        cluster.damage(1, cluster.files().keys().next().unwrap(), SilentFault::Flipped, 1_000);
        for name in NAMES {
            model.check_object(cluster, 1, name).await;
        }
        start_counting();
        cluster.start_with_empty_disk(3);
        wait(5).await;
        // A crash may forget which copies are corrupt, until they are read again.
        let left = cluster.cancel_kill();
        cluster.restart_killed();
        for name in NAMES {
            model.check_object(cluster, 1, name).await;
        }
        left.into_iter().for_each(|left| cluster.kill_after_steps(left, Victims::Actor));
    });
}

/// One node joins and another drains, which then may be removed with its disk.
#[test]
fn a_move_survives_a_kill_at_each_step() {
    kill_at_each_step(async |cluster, model, start_counting| {
        write_several(cluster, model).await;
        start_counting();
        cluster.start_with_empty_disk(4);
        cluster.set_state(1, NodeState::Draining);
        wait(8).await;
        let left = cluster.cancel_kill();
        cluster.restart_killed();
        cluster.wait_until_removable(1, 2).await;
        cluster.remove(1);
        assert!(cluster.files().iter().filter(|(_, holders)| holders[..] == [2, 3, 4]).count() == 4);
        left.into_iter().for_each(|left| cluster.kill_after_steps(left, Victims::Actor));
    });
}

/// The chunks of a deleted object are collected, and those of others stay.
#[test]
fn a_deletion_survives_a_kill_at_each_step() {
    kill_at_each_step(async |cluster, model, start_counting| {
        write_several(cluster, model).await;
        start_counting();
        model.write(cluster, 2, "b", None).await;
        wait(25).await;
    });
}
