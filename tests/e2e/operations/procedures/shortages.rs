//! `docs/repair/full-disk.md` and `docs/repair/low-memory.md`, on all nodes at once.

use super::installation::{Installation, send_until};
use super::ledger::Ledger;
use super::nodes;
use crate::support::until_some;
use serde_json::Value;
use std::fs;
use tests::{SmallDisks, rounds};

/// Only keys fill memory. A request has so many, of this length.
const FILLER_KEYS: usize = 125;
const FILLER_BYTES: usize = 4_000;

/// The limit of the nodes that run out of memory. It must leave room for keys beside the 120 MiB that a busy node may take
/// without any.
pub fn memory_bytes() -> usize {
    rounds(256 << 20, 192 << 20)
}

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
    let padding = "-".repeat(FILLER_BYTES);
    for count in 0.. {
        let put = |number| format!(r#"{{"op":"put","key":"filler/{count}/{number}{padding}","value":""}}"#);
        let batch = format!(r#"{{"operations":[{}]}}"#, Vec::from_iter((0..FILLER_KEYS).map(put)).join(","));
        let request = || {
            installation
                .request("POST /v1/batch")
                .header("content-type", "application/json")
                .body(batch.clone())
        };
        let (_, body) = send_until(request, |status| status < 300).await;
        let answers = String::from_utf8_lossy(&body);
        if answers.contains(r#""status":507"#) {
            assert!(answers.contains("MiB by keys, which cannot move to disk"), "{answers}");
            break;
        }
        assert!(count * FILLER_KEYS * FILLER_BYTES < memory_bytes(), "the limit does not hold");
    }
    read_delete_and_restart(installation, ledger).await;
    // The timeout applies to each request that makes progress: all of them together take minutes on a busy machine. Without
    // `limit`, a node reports no progress until the last key is gone.
    let delete_some = async || {
        let report = installation.send("DELETE /v1/kv?prefix=filler/&limit=500", "").await;
        let report: Value = serde_json::from_slice(&report).expect("a report");
        let is_complete = report["complete"] == true;
        (is_complete || report["deleted"].as_u64() > Some(0)).then_some(is_complete)
    };
    while !until_some("more keys are deleted", &delete_some).await {}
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
