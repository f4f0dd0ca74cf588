//! Backups that the releases themselves wrote can be inspected, and restore in whole and in part. Level 1 had no backups.
//!
//! Each `golden/vN/backups.tar.gz` has a full backup and an incremental one on top of it. Never rewrite them with a later build.

use crate::support::zookeeper::{self, ZooKeeperConnection};
use crate::support::{Cli, ClusterExt, NodeExt, RedisConnection, one_node};
use serde_json::Value;
use tests::Cluster;

const BACKUP: &str = "backups/incremental";

/// A dataset's flag and name, one of its items, and a text in that item.
#[derive(Clone, Copy, Debug)]
struct SampleItem(&'static str, &'static str, &'static str, &'static str);

/// A node that began empty, in a folder with one release's backups.
struct RestoreNode {
    cluster: Cluster,
    cli: Cli,
    redis_address: String,
    zookeeper_address: String,
}

impl RestoreNode {
    async fn start(level: u8) -> Self {
        let mut cluster = Cluster::prepare(&one_node().with_fast_elections());
        cluster.unpack(format!("golden/v{level}/backups.tar.gz").as_ref());
        let [redis_address, zookeeper_address, _] =
            ["redis", "zookeeper", "pubsub"].map(|it| cluster.node(1).enable(it));
        cluster.start_all().await;
        let cli = cluster.cli().in_folder(cluster.directory());
        Self { cluster, cli, redis_address, zookeeper_address }
    }

    async fn inspect(&self, line: &str) -> String {
        Cli::offline().in_folder(self.cluster.directory()).text(&format!("inspect-backup {line}")).await
    }

    /// The names and sizes of all items in the samples' datasets.
    async fn list_items(&self, backup: &str, samples: &[SampleItem]) -> Vec<[Value; 3]> {
        let lines = self.inspect(&format!("list {backup} {} --output json", selection_flags(samples))).await;
        let items = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let contents = items.filter(|item| item["is_metadata"] == false);
        contents.map(|item| ["dataset", "name", "bytes"].map(|field| item[field].clone())).collect()
    }

    /// Reads the item as its clients do.
    async fn assert_serves(&self, sample @ SampleItem(flag, dataset, item, text): SampleItem) {
        let found = match (flag, dataset) {
            ("--space", _) => self.cli.text(&["kv", "get", item, "--space", dataset]).await,
            ("--bucket", _) => self.cli.text(&format!("file get {dataset}/{item} -")).await,
            ("--topic", _) => self.cli.text(&["topic", "consume", dataset, "--partition", item]).await,
            ("--tree", "zookeeper") => {
                let mut connection = ZooKeeperConnection::open(&self.zookeeper_address).await;
                format!("{:?}", connection.succeed(zookeeper::get(item, false)).await)
            }
            ("--tree", _) => {
                let entry = self
                    .cluster
                    .client()
                    .await
                    .tree(dataset)
                    .expect("a valid name")
                    .get(item)
                    .await
                    .expect("the cluster answers");
                entry.expect(item).value.escape_ascii().to_string()
            }
            _ => {
                let mut redis = RedisConnection::open(&self.redis_address).await;
                assert_eq!(redis.call(&format!("SELECT {dataset}")).await, "+OK");
                redis.call(&format!("HGETALL {item}")).await
            }
        };
        assert!(found.contains(text), "{sample:?}: {found}");
    }

    /// The node serves the samples, and has all other items of their datasets.
    async fn assert_restored(&self, samples: &[SampleItem]) {
        for sample in samples {
            self.assert_serves(*sample).await;
        }
        self.cli.expect(0, "backup restored").await;
        assert_eq!(self.list_items("restored", samples).await, self.list_items(BACKUP, samples).await);
    }

    /// The first sample must be a key that only the incremental backup has.
    async fn assert_inspects(&self, samples: &[SampleItem]) {
        let datasets = self.inspect(&format!("list {BACKUP}")).await;
        for sample @ &SampleItem(flag, dataset, item, text) in samples {
            let is_listed = datasets
                .lines()
                .any(|row| row.split_whitespace().take(2).eq([flag.trim_start_matches('-'), dataset]));
            assert!(is_listed, "{sample:?}: {datasets}");
            let found = self.inspect(&format!("get {BACKUP} {flag} {dataset} --key {item}")).await;
            assert!(found.contains(text), "{sample:?}: {found}");
        }
        let SampleItem(_, space, key, _) = samples[0];
        let changes = self.inspect(&format!("diff backups/full {BACKUP}")).await;
        assert!(changes.contains(&format!("create\tspace {space}\t{key}\t")), "{changes}");
    }
}

fn selection_flags(samples: &[SampleItem]) -> String {
    Vec::from_iter(samples.iter().map(|SampleItem(flag, dataset, ..)| format!("{flag} {dataset}"))).join(" ")
}

/// Returns a node with the whole backup, and one with only the samples' datasets.
async fn inspect_and_restore(level: u8, samples: &[SampleItem]) -> (RestoreNode, RestoreNode) {
    let whole = async {
        let node = RestoreNode::start(level).await;
        // The backup's scrape targets and alert receivers are not this test's to call.
        node.cli.expect(0, &["restore", BACKUP, "--yes"]).await;
        node.assert_restored(samples).await;
        node
    };
    let parts = async {
        let node = RestoreNode::start(level).await;
        node.assert_inspects(samples).await;
        node.cli.expect(0, "kv put stray 1").await;
        node.cli.expect(0, &format!("restore {BACKUP} {} --replace --yes", selection_flags(samples))).await;
        node.assert_restored(samples).await;
        node
    };
    tokio::join!(Box::pin(whole), Box::pin(parts))
}

/// The backups of commit ed8ea489 have trees, versions of files, large Redis values and Kafka's transactions. One is encrypted.
#[tokio::test(flavor = "multi_thread")]
async fn level_4_restores_in_whole_and_in_part() {
    let samples = [
        SampleItem("--space", "default", "b/short", "inline"),
        SampleItem("--redis-db", "0", "session", "4711"),
        SampleItem("--redis-db", "1", "ordered", "mango"),
        SampleItem("--tree", "etcd", "/b/pods/2", "again"),
        SampleItem("--tree", "zookeeper", "/a/queue/job-0000000002", "job 2"),
        SampleItem("--bucket", "contracts-a", "lease.txt", "signed"),
        SampleItem("--topic", "ledger-a", "0", "last"),
    ];
    let (whole, parts) = inspect_and_restore(4, &samples).await;
    parts.cli.expect(3, "file show contracts-b").await;

    let encrypted = "backups/encrypted --passphrase-file passphrase --file contracts-b/parts";
    assert_eq!(parts.inspect(&format!("get {encrypted}")).await, "while suspended");
    parts.cli.expect(0, &format!("restore {encrypted} --topic orders-a")).await;
    for line in [
        "file get contracts-b/parts -",
        "file list contracts-a --versions",
        "topic consume ledger-a",
        "topic consume orders-a --partition 0",
        "topic group show orders-a billing-a",
    ] {
        assert_eq!(parts.cli.text(line).await, whole.cli.text(line).await, "{line}");
    }
}

/// The backups of commit 26b70b8 have spaces and Redis' keys, and keep persistent topics in streams.
#[tokio::test(flavor = "multi_thread")]
async fn level_2_restores_in_whole_and_in_part() {
    let samples = [
        SampleItem("--space", "default", "later", "second"),
        SampleItem("--space", "billing", "invoice", "12.50"),
        SampleItem("--redis-db", "0", "person", "1815"),
    ];
    let (whole, parts) = inspect_and_restore(2, &samples).await;
    parts.cli.expect(0, &["restore", BACKUP, "--into-existing", "--paused", "--yes"]).await;
    for node in [whole, parts] {
        assert_eq!(node.cli.text("sub bills --from 1 --count 2").await, "bill 1\nbill 2\n");
    }
}

/// The backups of commit 4e490113 have files and topics.
#[tokio::test(flavor = "multi_thread")]
async fn level_3_restores_in_whole_and_in_part() {
    let samples = [
        SampleItem("--space", "default", "later", "second"),
        SampleItem("--space", "billing", "invoice", "12.50"),
        SampleItem("--redis-db", "0", "person", "1815"),
        SampleItem("--bucket", "photos", "large", "the end"),
        SampleItem("--topic", "orders", "0", "brush"),
        SampleItem("--topic", "bills", "0", "bill 2"),
    ];
    let (whole, parts) = inspect_and_restore(3, &samples).await;
    for node in [whole, parts] {
        assert_eq!(node.cli.text("topic consume orders --group billing --count 1").await, "brush\n");
        assert_eq!(node.cli.text("sub bills --from 1 --count 2").await, "bill 1\nbill 2\n");
    }
}
