//! The runbook "A majority of the disks is lost".

use super::super::installation::Installation;
use super::super::ledger::Ledger;
use super::load::{BackgroundLoad, missing_keys};
use super::runbook::Runbook;
use crate::support::{RunExt, one_node, until};
use common::btree::CollectBTree;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use tests::Shape;

/// The names of the chunks on a node's disk.
fn chunks_on(installation: &Installation, node: u64) -> BTreeSet<OsString> {
    let folder = installation.cluster.directory().join(format!("n{node}/chunks"));
    let slots = (0..=u8::MAX).filter_map(|slot| fs::read_dir(folder.join(format!("{slot:02x}"))).ok());
    slots.flatten().flatten().map(|file| file.file_name()).collect_set()
}

/// With one of three disks left and its replicas caught up, nothing acknowledged is missing, of any kind of data. Tokens and S3 keys
/// work in the new cluster, although the old one never had a recovery key.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_disk_is_enough() {
    let settings = vec!["raft.snapshot_log_bytes_min=262144".to_owned()];
    let mut old = Installation::start(Shape { groups: 2, settings, ..Shape::default() }).await;
    let mut ledger = Ledger::begin(&old).await;
    let load = BackgroundLoad::start(&old).await;
    // From here on, no write is acknowledged without n3.
    old.cluster.node(1).kill().await;
    let before = load.acknowledged().len();
    until("n3 has caught up", async || {
        load.acknowledged().len() > before + 100 && chunks_on(&old, 2).is_subset(&chunks_on(&old, 3))
    })
    .await;
    old.cluster.kill_all().await;
    let acknowledged = load.stop();
    [1, 2].into_iter().for_each(|id| old.cluster.wipe(id));

    for id in [3, 1, 2] {
        old.cluster.node(id).start();
    }
    until("doctor names the command", async || {
        old.try_command(&["doctor"]).await.all_text().contains("`flotilla recover ")
    })
    .await;
    old.cluster.kill_all().await;

    let runbook = Runbook::open("A majority of the disks is lost");
    let [directory, backup, key] =
        ["n3", "recovered", "key"].map(|name| old.cluster.directory().join(name).display().to_string());
    let paths = [("/var/lib/flotilla/data", &*directory), ("recovered", &*backup), ("recovery-key", &*key)];
    let report = runbook
        .run(
            &old,
            "flotilla recover /var/lib/flotilla/data --to recovered --recovery-key recovery-key",
            &paths,
        )
        .await;
    assert_eq!(report.matches("may be stale").count(), 2, "one disk cannot prove more: {report}");
    let mut new = Installation::prepare(one_node()).await;
    new.start_nodes().await;
    runbook.run(&new, "flotilla restore recovered --recovery-key recovery-key", &paths).await;
    runbook.run(&new, "flotilla cluster take-over", &[]).await;
    drop(runbook);

    new.credentials = old.credentials.clone();
    new.await_token().await;
    assert_eq!(missing_keys(&new, &acknowledged).await, [""; 0]);
    ledger.verify_and_write(&new, "recovering the last disk").await;
}
