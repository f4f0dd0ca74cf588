//! The procedures of `backup.md`.

use super::installation::{Credentials, Installation};
use super::kinds::USER_SPACE;
use super::ledger::Ledger;
use super::nodes;
use crate::support::{one_node, until, until_some};
use serde_json::json;
use std::rc::Rc;
use tempfile::TempDir;
use tests::Shape;

const DAY_MS: i64 = 86_400_000;

/// A backup, and what it must restore.
#[derive(Clone)]
pub struct Backup {
    /// Shared with the backups that it builds on.
    folder: Rc<TempDir>,
    path: String,
    ledger: Ledger,
    credentials: Credentials,
}

pub async fn take(source: &Installation, ledger: &Ledger, since: Option<&Backup>) -> Backup {
    let folder = since.map_or_else(|| Rc::new(TempDir::new().expect("a folder")), |base| base.folder.clone());
    let path =
        since.map_or_else(|| format!("{}/full", folder.path().display()), |base| format!("{}+", base.path));
    if since.is_none() {
        source.command(&["token", "recovery-key", "--to", &recovery_key_path(&folder)]).await;
    }
    let mut words = vec!["backup", &path];
    words.extend(since.iter().flat_map(|base| ["--since", &base.path]));
    source.command(&words).await;
    source.command(&["backup", "check", &path]).await;
    Backup { folder, path, ledger: ledger.clone(), credentials: source.credentials.clone() }
}

/// A space was removed by mistake.
pub async fn restore_removed_space(source: &Installation, backup: &Backup) {
    source.command(&["space", "remove", USER_SPACE, "--yes"]).await;
    source.command(&["restore", &backup.path, "--space", USER_SPACE]).await;
}

pub async fn restore_into_new_cluster(backup: &Backup) {
    let mut target = Installation::prepare(one_node()).await;
    restore_with_credentials(&mut target, backup).await;
    backup.ledger.clone().verify_and_write(&target, "restoring an incremental backup").await;
}

/// The datasets are compared, and what belongs to none is loaded. What described the present at the backup stays away.
pub async fn restore_beside_other_data(backup: &Backup) {
    let target = Installation::start(one_node()).await;
    target.command(&["space", "create", "other"]).await;
    target.command(&["kv", "put", "k", "v", "--space", "other"]).await;
    target.command(&["restore", &backup.path, "--into-existing", "--yes"]).await;
    target.command(&["cluster", "take-over", "--yes"]).await;
    let exceptions = [
        "files: the open upload",
        "routes: {balancer}/drained/",
        // The ledger reads the history only beside drains.
        "routes: {balancer}/history/",
        "rule files: imports/",
        "rule files: silences/",
        "topics: the Kafka group",
        // Their keys have the id of the topic, which is new.
        "topics: group-charges/",
    ];
    backup.ledger.compare_except(&target, "restoring beside other data", &exceptions).await;
    target.command(&["damage", "list"]).await;
}

/// A restore runs out of room and is abandoned. That frees its chunks, and hinders neither backups nor the next restore.
pub async fn abandon_and_repeat_restore(backup: &Backup) {
    let mut target =
        Installation::start(Shape { settings: vec!["chunks.bytes_max=2000000".into()], ..one_node() }).await;
    let failed = target.try_command(&["restore", &backup.path, "--yes"]).await;
    assert_eq!(failed.code(), Some(1), "{}", failed.stderr);
    target.command(&["space", "remove", "flotilla-restore", "--yes"]).await;
    until("the restore's chunks are freed", async || {
        target.get_json("/v1/services/chunks/local").await["chunks"] == 0
    })
    .await;
    target.command(&["automation", "resume", "clients"]).await;
    target.command(&["damage", "list"]).await;
    take(&target, &Ledger::default(), None).await;
    nodes::restart(&mut target, 1, |cluster| cluster.node(1).set("chunks.bytes_max=0")).await;
    target.command(&["restore", &backup.path, "--into-existing"]).await;
    target.command(&["cluster", "take-over", "--yes"]).await;
    backup.ledger.clone().verify_and_write(&target, "a restore that followed an abandoned one").await;
}

/// That is longer than topics, logs, raw samples, open uploads and the test's TTLs last.
pub async fn restore_40_days_later(backup: &Backup) {
    let mut target = Installation::prepare(Shape::default()).await;
    target.shift_clocks(40 * DAY_MS);
    restore_with_credentials(&mut target, backup).await;
    await_retention(&target).await;
    let mut ledger = backup.ledger.clone();
    ledger.verify_and_write(&target, "a restore 40 days later").await;
    nodes::restart_each(&mut target).await;
    await_retention(&target).await;
    ledger.verify(&target, "restarting the restored cluster").await;
}

fn recovery_key_path(folder: &TempDir) -> String {
    format!("{}/recovery-key", folder.path().display())
}

/// "Lost data": restores with a new cluster's first token. Clients keep what they had.
async fn restore_with_credentials(target: &mut Installation, backup: &Backup) {
    target.start_nodes().await;
    target.command(&["restore", &backup.path, "--recovery-key", &recovery_key_path(&backup.folder)]).await;
    target.command(&["cluster", "take-over", "--yes"]).await;
    target.credentials = backup.credentials.clone();
    target.await_token().await;
}

/// Waits until the time of day is right, and retention has then removed a record that was due.
async fn await_retention(target: &Installation) {
    until_some("the cluster knows the time of day", async || {
        let time = target.get_json("/v1/services/time").await;
        let now_ms = time["latest_ms"].as_i64()? + time["wall_offset_ms"].as_i64()?;
        ((now_ms - target.now_ms()).abs() < DAY_MS).then_some(())
    })
    .await;
    target
        .create("/v1/topics", &json!({"name": "brief", "partitions": 1, "config": {"retention.ms": "1000"}}))
        .await;
    target.send("POST /v1/topics/brief/records", "due").await;
    until("retention has run", async || {
        let topic = target.get_json("/v1/topics/brief").await;
        topic["partitions"][0]["start_offset"] == topic["partitions"][0]["end_offset"]
    })
    .await;
}
