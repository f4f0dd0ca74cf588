//! `flotilla recover` and `flotilla inspect`, on the directories of stopped nodes.

use crate::support::{ClusterExt, RunExt, flotilla, one_node, output, until};
use common::btree::CollectBTree;
use reqwest::Method;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tests::{Cluster, Run, Shape};

const GOLDEN: &str = "golden";

fn unpack(archive: &str) -> Cluster {
    let cluster = Cluster::prepare(&Shape::default());
    cluster.unpack(&Path::new(GOLDEN).join(archive));
    cluster
}

/// Runs a command beside the cluster's directories.
async fn expect(cluster: &Cluster, code: i32, line: &str) -> Run {
    let ended = output(flotilla().current_dir(cluster.directory()).args(line.split(' '))).await;
    assert_eq!(ended.code(), Some(code), "{line}: {}", ended.all_text());
    ended
}

async fn report(cluster: &Cluster, code: i32, line: &str) -> Value {
    serde_json::from_slice(&expect(cluster, code, &format!("{line} --output json")).await.stdout)
        .expect("JSON")
}

fn states(report: &Value) -> Vec<&str> {
    report["shards"].as_array().expect("a list").iter().filter_map(|row| row["state"].as_str()).collect()
}

/// When each file and folder last changed in any way.
fn change_times(path: &Path) -> BTreeMap<PathBuf, (i64, i64)> {
    let own =
        fs::metadata(path).map(|it| (path.to_owned(), (it.ctime(), it.ctime_nsec()))).expect("it exists");
    fs::read_dir(path)
        .into_iter()
        .flatten()
        .flatten()
        .flat_map(|entry| change_times(&entry.path()))
        .chain([own])
        .collect_map()
}

/// The folders of a node's tables whose names begin with `prefix`.
fn tables(cluster: &Cluster, node: &str, prefix: &str) -> Vec<PathBuf> {
    let tables =
        fs::read_dir(cluster.directory().join(node).join("tables")).expect("a node's directory").flatten();
    tables.filter(|it| it.file_name().to_string_lossy().starts_with(prefix)).map(|it| it.path()).collect()
}

/// The directories of every earlier release become good backups, and stay as they were. Two of three prove that nothing is missing.
#[tokio::test]
async fn directories_of_every_release_are_recovered_unchanged() {
    for archive in ["v1/nodes.tar.gz", "v2/pubsub.tar.gz", "v3/nodes.tar.gz"] {
        let cluster = unpack(archive);
        let before = change_times(&cluster.directory().join("n1"));
        // Only the last has a signing key.
        let key = if archive.starts_with("v3") { " --recovery-key key" } else { "" };
        let report = report(&cluster, 0, &format!("recover n1 n2 --to backup{key}")).await;
        assert!(
            states(&report["report"]).iter().all(|state| *state == "complete")
                && report["keys"].as_u64() > Some(0),
            "{report}"
        );
        expect(&cluster, 0, "backup check backup").await;
        expect(&cluster, 2, "recover n1 --to n1/backup").await;
        assert_eq!(change_times(&cluster.directory().join("n1")), before, "{archive}");
    }
}

/// One group can be read without the others. Its backup names the cluster, so that it refills no other of the same name.
#[tokio::test]
async fn one_group_is_recovered_with_the_cluster_id() {
    let cluster = unpack("v1/nodes.tar.gz");
    let rows = report(&cluster, 0, "inspect n1 --group g1").await["shards"].take();
    assert!(rows.as_array().unwrap().iter().all(|row| (row["group"] == 1) == (row["state"] != "missing")));
    expect(&cluster, 1, "recover n1 --group g99 --to nothing").await;
    let id = report(&cluster, 0, "recover n1 --to backup").await["report"]["cluster_id"].take();
    let manifest = fs::read_to_string(cluster.directory().join("backup/manifest.json")).unwrap();
    assert!(manifest.contains(id.as_str().unwrap()), "{manifest}");
}

/// A deployment's volume stands for the data directory in it.
#[tokio::test]
async fn a_volume_is_read_like_its_data_directory() {
    let cluster = unpack("v1/nodes.tar.gz");
    fs::create_dir(cluster.directory().join("volume")).unwrap();
    fs::rename(cluster.directory().join("n1"), cluster.directory().join("volume/data")).unwrap();
    expect(&cluster, 0, "recover volume --to volume/backup").await;
}

/// Two rolled-back directories prove nothing complete. Once they have run on by themselves, `recover` shows both histories, asks, and
/// takes the intact one; `doctor` names them.
#[tokio::test]
async fn rolled_back_directories_do_not_outvote_an_intact_one() {
    let mut cluster = Cluster::start(Shape::default().with_fast_elections().with_few_shards()).await;
    cluster.kill_all().await;
    [1, 2].into_iter().for_each(|id| cluster.back_up(id));
    // n3 stores the others' starts at once, and their records only every 30 s.
    cluster.start_all().await;
    cluster.kill_all().await;
    cluster.start_all().await;
    let client = cluster.connect().await;
    for number in 0..20 {
        client.put(format!("intact{number}"), "value").await.unwrap();
    }
    cluster.kill_all().await;
    [1, 2].into_iter().for_each(|id| cluster.put_back(id));
    let before = report(&cluster, 0, "recover n1 n2 n3 --to before").await;
    assert_eq!(states(&before["report"]), ["may be stale"], "{before}");

    [1, 2].into_iter().for_each(|id| cluster.node(id).start());
    for id in [1, 2] {
        cluster.node(id).ready().await;
    }
    let client = cluster.connect().await;
    for number in 0..50 {
        client.put(format!("other{number}"), "value").await.unwrap();
    }
    cluster.node(3).start();
    until("doctor names the older copies", async || {
        let said =
            output(flotilla().args(["doctor", "--nodes", &cluster.seeds().join(",")])).await.all_text();
        ["n1", "n2"].iter().all(|node| said.contains(&format!("{node}: the data directory was put back")))
            && !said.contains("start the nodes that are down:")
    })
    .await;
    cluster.kill_all().await;

    let asked = expect(&cluster, 2, "recover n1 n2 n3 --to after").await.stderr;
    assert!(asked.contains("g1 has two histories: that of n3 (up to"), "{asked}");
    let after = report(&cluster, 3, "recover n1 n2 n3 --to after --yes").await;
    assert_eq!(after["report"]["shards"][0]["node"], 3, "{after}");
    assert!(
        expect(&cluster, 3, "recover n1 n2 --to other").await.stderr.contains("a rollback may have cost")
    );
}

/// A damaged directory is named and costs nothing beside a good one. A running node and another cluster of the same name are refused.
#[tokio::test]
async fn damage_is_passed_over_and_foreign_directories_are_refused() {
    let (old, mut new) = (unpack("v1/nodes.tar.gz"), Cluster::start(one_node()).await);
    fs::write(tables(&old, "n1", "log-")[0].join("db"), "damaged").unwrap();
    let report = report(&old, 0, "recover n1 n2 n2 --to backup").await["report"].take();
    assert!(states(&report).iter().all(|state| *state == "may be stale"), "{report}");
    assert!(report["problems"][0].as_str().unwrap().starts_with("n1: "), "{report}");
    new.cli().text(&format!("restore {}/backup", old.directory().display())).await;
    let keys = fs::read_to_string(format!("{GOLDEN}/v1/export.jsonl")).unwrap();
    assert_eq!(new.cli().text("kv export --format jsonl -").await, keys);

    fs::remove_file(old.directory().join("n3/mark")).unwrap();
    assert!(expect(&old, 3, "recover n3 --to doubtful").await.stderr.contains("damage may have cost"));

    let mixed = format!("recover n2 {}/n1 --to mixed", new.directory().display());
    assert!(expect(&old, 1, &mixed).await.stderr.contains("a node is running"));
    new.kill_all().await;
    assert!(expect(&old, 1, &mixed).await.stderr.contains("belong to different clusters"));
    assert!(expect(&old, 1, "recover n2 n9 --to mixed").await.stderr.contains("not a node's data directory"));
    assert!(!old.directory().join("mixed").exists());
}

/// A killed node shows its last write. If a group's only replica is damaged, exactly its shards are missing, and the rest restores.
/// Without the controller, spaces keep their names by the stored map, or else get them from the operator.
#[tokio::test]
async fn a_stopped_node_shows_its_keys_and_its_missing_shards() {
    let settings = vec!["raft.snapshot_log_bytes_min=512".to_owned()];
    let mut cluster = Cluster::start(Shape { groups: 2, settings, ..one_node() }).await;
    cluster.cli().text("space add billing").await;
    let client = cluster.connect().await;
    let map = client.cluster().await.unwrap();
    let key_in = |group: u64| {
        (0..).map(|n| format!("k{group}-{n}")).find(|key| map.group_of(map.shard_of(key)).0 == group)
    };
    let (kept, lost, billing) = (key_in(1).unwrap(), key_in(2).unwrap(), client.space("billing"));
    until("g0 and g2 have snapshots", async || {
        billing.put(&lost, vec![b'v'; 8192]).await.unwrap();
        for keys_max in 100..120 {
            cluster.change(Method::PUT, "/v1/spaces/billing", &format!(r#"{{"keys_max":{keys_max}}}"#)).await;
        }
        let status = cluster.nodes()[0].get_json("/v1/status").await.unwrap();
        status["groups"]
            .as_array()
            .unwrap()
            .iter()
            .all(|group| group["id"] == 1 || !group["snapshot"].is_null())
    })
    .await;
    let stored_map = cluster.directory().join("n1/cells/map");
    until("the map is stored", async || {
        fs::read(&stored_map).is_ok_and(|map| String::from_utf8_lossy(&map).contains("billing"))
    })
    .await;
    billing.put(&kept, "last").await.unwrap();
    cluster.kill_all().await;

    assert_eq!(states(&report(&cluster, 0, "inspect n1").await), ["complete"; 2]);
    assert_eq!(expect(&cluster, 0, &format!("inspect n1 get {kept} --space billing")).await.text(), "last");
    expect(&cluster, 3, &format!("inspect n1 get {kept}")).await;
    assert_eq!(
        expect(&cluster, 0, "inspect n1 scan --prefix k --keys-only --space billing").await.text(),
        format!("{kept}\n{lost}\n")
    );

    tables(&cluster, "n1", "snap-g2-").iter().for_each(|table| fs::remove_dir_all(table).unwrap());
    expect(&cluster, 1, &format!("inspect n1 get {lost} --space billing")).await;
    tables(&cluster, "n1", "snap-g0-").iter().for_each(|table| fs::remove_dir_all(table).unwrap());
    let with_map = report(&cluster, 0, "inspect n1").await;
    assert_eq!(states(&with_map), ["complete", "missing"]);
    let id = with_map["spaces"].as_array().unwrap().iter().position(|name| name == "billing").unwrap();
    fs::remove_file(stored_map).unwrap();
    assert_eq!(
        expect(&cluster, 0, &format!("inspect n1 get {kept} --space space-{id}")).await.text(),
        "last"
    );
    expect(&cluster, 3, &format!("recover n1 --to backup --space-name {id}=billing")).await;
    expect(&cluster, 3, "backup check backup").await;
    let new = Cluster::start(one_node()).await;
    new.cli().text(&format!("restore {}/backup", cluster.directory().display())).await;
    assert_eq!(new.cli().text("kv --space billing scan").await, format!("{kept}\tlast\n"));
}
