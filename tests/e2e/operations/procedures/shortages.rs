//! "A full disk" and "Low memory" of `operations.md`, on all nodes at once.

use super::installation::{Installation, send_until};
use super::ledger::Ledger;
use super::nodes;
use crate::support::until_some;
use std::fs;
use tests::SmallDisks;

/// The limit of the nodes that run out of memory.
pub const MEMORY_BYTES: usize = 256 << 20;

const FILLER_BYTES: usize = 500_000;

pub async fn run_out_of_bytes(installation: &mut Installation, ledger: &mut Ledger, disks: &SmallDisks) {
    let fillers =
        Vec::from_iter(installation.node_ids().iter().map(|id| disks.fill(&format!("n{id}/filler"))));
    await_refusal(installation, "MiB are left").await;
    read_delete_and_restart(installation, ledger).await;
    fillers.iter().for_each(|file| fs::remove_file(file).expect("a file of the test's own"));
}

pub async fn run_out_of_inodes(installation: &mut Installation, ledger: &mut Ledger, disks: &SmallDisks) {
    let fillers = Vec::from_iter(
        installation.node_ids().iter().map(|id| disks.take_inodes(&format!("n{id}/filler"), 0)),
    );
    await_refusal(installation, "inodes are left").await;
    read_delete_and_restart(installation, ledger).await;
    fillers.iter().for_each(|folder| fs::remove_dir_all(folder).expect("a folder of the test's own"));
}

pub async fn run_out_of_memory(installation: &mut Installation, ledger: &mut Ledger) {
    let mut count = 0;
    loop {
        let put = || installation.request(&format!("PUT /v1/kv/filler/{count}")).body(vec![7; FILLER_BYTES]);
        let (status, body) = send_until(put, |status| status < 300 || status == 507).await;
        count += 1;
        if status == 507 {
            assert!(String::from_utf8_lossy(&body).contains("memory"), "{body:?}");
            break;
        }
        assert!(count * FILLER_BYTES < MEMORY_BYTES, "the limit does not hold");
    }
    read_delete_and_restart(installation, ledger).await;
    for number in 0..count {
        installation.delete(&format!("/v1/kv/filler/{number}")).await;
    }
}

/// Waits until every node refuses new data, for a reason that contains `why`.
async fn await_refusal(installation: &Installation, why: &str) {
    until_some(&format!("every node says that few {why}"), async || {
        for _ in installation.node_ids() {
            installation.get_json("/v1/status").await["refuses_data"]
                .to_string()
                .contains(why)
                .then_some(())?;
        }
        Some(())
    })
    .await;
    send_until(|| installation.request("PUT /v1/kv/refused").body("x"), |status| status == 507).await;
}

async fn read_delete_and_restart(installation: &mut Installation, ledger: &mut Ledger) {
    ledger.compare(installation, "the shortage began").await;
    ledger.delete_some(installation).await;
    nodes::restart_each(installation).await;
    ledger.compare(installation, "restarts during the shortage").await;
}
