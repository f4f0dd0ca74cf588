//! "All disks are lost".

use super::load::{BackgroundLoad, missing_keys};
use super::runbook::Runbook;
use crate::operations::procedures::installation::Installation;
use crate::operations::procedures::ledger::Ledger;
use tempfile::TempDir;
use tests::Shape;

/// A backup that was taken under load has all that was acknowledged before it, and the clients keep their credentials.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_replaces_all_disks() {
    let mut lost = Installation::start(Shape::default()).await;
    let (mut ledger, folder) = (Ledger::begin(&lost).await, TempDir::new().expect("a folder"));
    let [backup, key] = ["monday", "recovery-key"].map(|name| format!("{}/{name}", folder.path().display()));
    lost.command(&["token", "recovery-key", "--to", &key]).await;
    let load = BackgroundLoad::start(&lost).await;
    let (acknowledged, credentials) = (load.acknowledged(), lost.credentials.clone());
    lost.command(&["backup", &backup]).await;
    lost.cluster.kill_all().await;
    drop((load, lost));

    let (runbook, paths) =
        (Runbook::open("All disks are lost"), [("monday", &*backup), ("recovery-key", &*key)]);
    let mut new = Installation::prepare(Shape::default()).await;
    runbook.run(&new, "flotilla backup check monday", &paths).await;
    for id in new.node_ids() {
        new.cluster.node(id).set_founding(false);
        new.cluster.node(id).start();
    }
    runbook.run(&new, "flotilla cluster create --recovery-key recovery-key", &paths).await;
    new.start_nodes().await;
    runbook.run(&new, "flotilla restore monday --recovery-key recovery-key", &paths).await;
    runbook.run(&new, "flotilla cluster take-over", &[]).await;
    new.credentials = credentials;
    new.await_token().await;
    assert_eq!(missing_keys(&new, &acknowledged).await, Vec::<String>::new());
    ledger.verify_and_write(&new, "the loss of all disks").await;
}
