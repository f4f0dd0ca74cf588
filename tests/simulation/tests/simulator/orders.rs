//! Rare orders of events, played one by one on the simulator's network, disk and clock: what a run of random faults meets once in
//! thousands of seeds.

mod batches;
mod cluster;
mod damaged_replicas;
mod empty_disks;
mod fairness;
mod growth;
mod hangs;
mod leader_location;
mod leadership;
mod lost_controller;
mod membership;
mod partial_failures;
mod prefix_deletion;
mod rate_limits;
mod retries;
mod session;
mod slow_transactions;
mod time;
mod trees;
mod value_files;

use cluster::MUTATION;
use raftstore::mutation::Mutation;
use simulation::mutants::CAUGHT_BY_ORDERS;
use std::process::Command;

/// Each guarantee that these tests are about is missed by one of them where the product lacks it.
#[test]
fn guarantees_left_out_are_noticed() {
    let also_caught_by_seeds = [
        (Mutation::StarveWriters, "fairness::a_lease_that_is_relied_on_ends"),
        (Mutation::StarveWriters, "fairness::transactions_that_change_a_key_get_their_turn"),
        (Mutation::ReadBesideTransactions, "session::a_client_sees_its_transactions"),
        (Mutation::LoseTimeInRestarts, "time::a_rolling_restart_lends_no_time"),
        (Mutation::CountOnDroppedReplicas, "membership::a_voter_is_there"),
    ];
    for (mutation, test) in also_caught_by_seeds.into_iter().chain(CAUGHT_BY_ORDERS) {
        let mut program = Command::new(std::env::current_exe().unwrap());
        let ended = program
            .args(["--exact", &format!("orders::{test}")])
            .env(MUTATION, mutation.name())
            .output()
            .unwrap();
        let stdout = String::from_utf8_lossy(&ended.stdout);
        assert!(stdout.contains("1 failed"), "{test} passes with {mutation}: {stdout}");
    }
}
