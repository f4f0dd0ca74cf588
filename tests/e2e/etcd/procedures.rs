//! Trees through HTTP and the command line, and what a restore does to their clients. `operations::procedures` has the rest.

use super::cluster::EtcdCluster;
use super::gateway::{list, number, revision};
use crate::support::{ChildExt, ClusterExt, RunExt, in_time, until};
use serde_json::{Value, json};
use tests::run;

fn column<'a>(rows: &'a Value, field: &str) -> Vec<&'a Value> {
    list(rows).iter().map(|row| &row[field]).collect()
}

/// HTTP reads keys at any revision, a key's versions and the changes, until they are compacted by age.
#[tokio::test(flavor = "multi_thread")]
async fn http_reads_a_tree_and_its_history() {
    let (etcd, node) = EtcdCluster::start_one().await;
    for (key, value) in [("a", "one"), ("b", "two"), ("a", "three")] {
        node.put(key, value).await;
    }
    node.delete("b").await;
    let api = etcd.cluster.api(1).below("/v1/trees/etcd");
    let first = api.get("/keys?revision=3&limit=1").await.json();
    let second =
        api.get(&format!("/keys?cursor={}", first["cursor"].as_str().expect("a cursor"))).await.json();
    assert_eq!([column(&first["keys"], "value"), column(&second["keys"], "value")], [["one"], ["two"]]);
    assert_eq!(column(&api.get("/history?key=a").await.json(), "value"), ["three", "one"]);
    let changes = api.get("/changes?from=4").await.json();
    assert!(
        column(&changes["changes"], "previous").iter().map(|it| &it["value"]).eq(["one", "two"]),
        "{changes}"
    );
    assert_eq!(changes["next"], 6);
    api.get("/keys?revision=6").await.expect(400);
    api.get("/keys?limit=1001").await.expect(400);

    let cli = etcd.cluster.cli();
    cli.run("tree set etcd --retention 1s").await.expect(2, &["discards the history", "--yes"]);
    assert_eq!(cli.json("tree show etcd").await["retention_ms"], 3_600_000);
    cli.text("tree set etcd --retention 1s --yes").await;
    until("the history is compacted", async || api.get("/changes?from=4").await.status == 410).await;
    assert_eq!(cli.json("tree show etcd").await["keys"], 1);
    cli.text("tree delete etcd --yes").await;
    cli.expect(3, "tree show etcd").await;
}

/// After a deleted tree is restored into the same cluster, revisions go on above all earlier ones. Open and resumed watches are told to list again.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_compacts_every_watch() {
    let (etcd, node) = EtcdCluster::start_one().await;
    let (cli, backup) = (etcd.cluster.cli(), etcd.cluster.path("backup"));
    let saved = node.put("k", "saved").await;
    cli.text(&format!("backup {backup}")).await;
    let lost = node.put("k", "lost").await;
    node.put("other", "lost").await;
    let mut open = node.watch(0).await;
    cli.run(&format!("restore {backup} --space etcd --into-existing")).await.expect(3, &["--tree etcd"]);
    cli.text("tree delete etcd --yes").await;
    cli.text(&format!("restore {backup} --tree etcd")).await;

    let restored = node.read_all().await;
    assert_eq!(
        restored["kvs"],
        json!([{"key": "k", "value": "saved", "create_revision": saved, "mod_revision": saved, "version": 1}])
    );
    assert!(revision(&restored) > lost + 2);
    // A stream that fails while the tree is loaded is resumed, as the next one is.
    if let Some(response) = in_time(open.next()).await {
        assert!(number(&response["compact_revision"]) > lost + 1, "{response}");
    }
    assert_eq!(node.watch(lost + 2).await.response().await["compact_revision"], revision(&restored));
    let stale = json!({"compare": [{"key": "k", "target": "MOD", "mod_revision": lost}], "success": [{"request_put": {"key": "k"}}]});
    assert!(node.call("kv/txn", stale).await["succeeded"].is_null());
    let mut watch = node.watch(revision(&restored) + 1).await;
    let written = node.put("k", "new").await;
    assert_eq!(watch.revisions_through(written).await, [written]);
}

/// A backup has only current versions. One tree is restored from it with its users, in place or elsewhere, while the other goes on.
/// Revisions keep within 14 digits, also when all shards are raised.
#[tokio::test(flavor = "multi_thread")]
async fn one_tree_is_restored_alone() {
    let ((origin, node), (foreign, foreign_node)) =
        (EtcdCluster::start_one().await, EtcdCluster::start_one().await);
    for (key, value) in [("k", "old"), ("k", "saved"), ("deleted", "v")] {
        node.put(key, value).await;
    }
    node.call("kv/deleterange", json!({"key": "deleted"})).await;
    node.call("auth/user/add", json!({"name": "app", "options": {"no_password": true}})).await;
    let other_tree =
        async |etcd: &EtcdCluster| etcd.cluster.patient_client().await.tree("other").expect("a valid name");
    other_tree(&origin).await.put("k", "saved").await.expect("a put");
    let backup = origin.cluster.path("backup");
    origin.cluster.cli().text(&format!("backup {backup}")).await;
    let mut last = 0;
    for (etcd, node) in [(&origin, &node), (&foreign, &foreign_node)] {
        last = node.put("k", "lost").await.max(last);
        let (cli, other) = (etcd.cluster.cli(), other_tree(etcd).await);
        let kept = other.put("k", "kept").await.expect("a put");
        cli.expect(1, &format!("restore {backup} --tree etcd")).await;
        cli.expect(3, &format!("restore {backup} --tree unknown")).await;
        cli.text("tree delete etcd --yes").await;
        let summary = cli.text(&format!("restore {backup} --tree etcd")).await;
        assert!(summary.starts_with("3 keys"), "the root, one version and the users: {summary}");
        let users = node.call("auth/user/list", json!({})).await;
        assert_eq!(list(&users["users"]).len(), 1, "{users}");
        let restored = node.read_all().await;
        assert_eq!(column(&restored["kvs"], "value"), [&json!("saved")]);
        assert!(last < revision(&restored) && revision(&restored) < 100_000_000_000_000, "{restored}");
        assert_eq!(other.put("k", "next").await.expect("a put"), kept + 1);
        last = revision(&restored);
    }
    let whole = format!("restore {backup} --into-existing --yes");
    foreign.cluster.cli().run(&whole).await.expect(0, &["lose their history"]);
    assert!((last + 1..100_000_000_000_000).contains(&foreign_node.put("k", "new").await));
}

/// A restore into an existing cluster neither revives a deleted user nor drops a newer one.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_the_current_users() {
    let (etcd, node) = EtcdCluster::start_one().await;
    let (cli, backup) = (etcd.cluster.cli(), etcd.cluster.path("backup"));
    node.call("auth/user/add", json!({"name": "old", "options": {"no_password": true}})).await;
    cli.text(&format!("backup {backup}")).await;
    node.call("auth/user/delete", json!({"name": "old"})).await;
    node.call("auth/user/add", json!({"name": "new", "options": {"no_password": true}})).await;
    cli.expect(0, &format!("restore {backup} --into-existing")).await;
    // Unlike a list, a change never goes by the node's copy.
    node.refusal("auth/user/delete", json!({"name": "old"})).await;
    node.call("auth/user/delete", json!({"name": "new"})).await;
}

/// A backup that meets an import waits for its end, and has the tree.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_waits_for_an_import() {
    let (etcd, node) = EtcdCluster::start_one().await;
    node.put("replaced", "v").await;
    let (cli, folder) = (etcd.cluster.cli(), etcd.cluster.path("backup"));
    let import = etcd.tree().await.begin_load(1, true).await.expect("it begins");
    let mut backup = cli.spawn(&format!("backup {folder}"));
    let mut notes = backup.stderr_lines();
    notes.line_with("waits for the tree etcd").await;
    import.finish(9, None).await.expect("it ends");
    assert_eq!(backup.exit_code().await, Some(0));
    run(["backup", "check", &folder]).await.expect(0, &[]);
}

/// `doctor` and backups name a tree whose import was interrupted. Once that is deleted, the endpoint serves again, and repeats no revision.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_import_is_reported() {
    let (etcd, node) = EtcdCluster::start_one().await;
    let earlier = node.put("k", "v").await;
    drop(etcd.tree().await.begin_load(1, true).await.expect("it begins"));
    let refusal = node.refusal("kv/put", json!({"key": "k"})).await;
    assert_eq!(refusal, (14, "flotilla: the tree is being imported, restored or deleted".into()));
    let cli = etcd.cluster.cli();
    until("doctor names it", async || {
        cli.run("doctor").await.text().contains("the tree etcd is being imported")
    })
    .await;
    let backup = etcd.cluster.path("backup");
    let warning = ["being imported or deleted: etcd"];
    cli.run(&format!("backup create --tree-timeout 1s {backup}")).await.expect(3, &warning);
    run(["backup", "check", &backup]).await.expect(3, &warning);
    assert!(cli.json("backup schedule").await["last_good"].is_null());
    cli.text("tree delete etcd --yes").await;
    assert!(node.put("k", "v").await > earlier);
}

/// A restore brings back a value of several records whole, without a part of the version that it replaced.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_a_long_value() {
    let (etcd, _) = EtcdCluster::start_one().await;
    let (cli, backup, tree) = (etcd.cluster.cli(), etcd.cluster.path("backup"), etcd.tree().await);
    let values = ["old", "new"].map(|text| text.repeat(800_000));
    for value in &values {
        tree.put("k", value).await.expect("a write");
    }
    let passphrase = etcd.cluster.path("passphrase");
    std::fs::write(&passphrase, "open sesame").expect("a file");
    cli.text(&format!("backup {backup} --passphrase-file {passphrase}")).await;
    let manifest = std::fs::read(format!("{backup}/manifest.json")).expect("a manifest");
    let manifest: serde_json::Value = serde_json::from_slice(&manifest).expect("JSON");
    assert_eq!(manifest["format"], 5, "earlier releases refuse it");
    cli.text("tree delete etcd --yes").await;
    cli.text(&format!("restore {backup} --tree etcd --passphrase-file {passphrase}")).await;
    assert!(tree.get("k").await.expect("a read").is_some_and(|entry| entry.value == values[1]));
}
