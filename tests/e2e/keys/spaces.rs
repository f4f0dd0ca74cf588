//! Spaces, by the binary's own commands on a cluster of processes.

use crate::support::{ClusterExt, RunExt};
use client::{Version, WritePrecondition};
use tests::{Cluster, Shape};

/// A space is created, filled, copied into another, shown, closed and removed; the same keys in `default` are others.
#[tokio::test(flavor = "multi_thread")]
async fn spaces_from_the_command_line() {
    let cluster = Cluster::start(Shape::default()).await;
    let cli = cluster.cli().in_folder(cluster.directory());
    let ask = async |code: i32, command: &str| cli.expect(code, command).await.all_text();
    let status = ask(0, "status").await;
    assert!(!status.contains("SPACE"), "{status}");
    ask(0, "space add billing --keys-max 2 --bytes-max 1MiB").await;
    ask(0, "kv put key here --space billing").await;
    ask(0, "kv put key there").await;
    assert_eq!(ask(0, "kv get key --space billing").await.trim_end(), "here");
    assert_eq!(ask(0, "kv get key").await.trim_end(), "there");
    ask(0, "kv put other value --space billing").await;
    let full = ask(1, "kv put third value --space billing").await;
    assert!(full.contains("the space is full"), "{full}");
    // A transaction may use the room of a key that it checks and deletes.
    let billing = cluster.connect().await.space("billing");
    let rename = billing.transaction().when("other", WritePrecondition::Version(Version(1))).delete("other");
    assert!(rename.put("renamed", "value").commit().await.expect("the space does not grow").held);
    ask(0, "space add copy").await;
    ask(0, "kv export billing.jsonl --space billing").await;
    ask(0, "kv import billing.jsonl --space copy").await;
    assert_eq!(ask(0, "kv get key --space copy").await.trim_end(), "here");
    ask(0, "space set billing --access read-only --keys-max none").await;
    let refused = ask(1, "kv put third value --space billing").await;
    assert!(refused.contains("read-only"), "{refused}");
    for command in ["space list", "status"] {
        let shown = ask(0, command).await;
        let of = |name: &str| shown.lines().find(|line| line.starts_with(name)).map(str::to_owned);
        let billing = of("billing").unwrap_or_else(|| panic!("{shown}"));
        assert!(billing.contains("  2 ") && billing.contains("read-only  1.0 MiB"), "{shown}");
        assert!(of("default").is_some_and(|line| line.contains("  1 ")), "{shown}");
    }
    ask(2, "space remove billing").await;
    ask(0, "space remove billing --yes").await;
    let gone = ask(1, "kv get key --space billing").await;
    assert!(gone.contains("there is no space billing"), "{gone}");
    assert_eq!(ask(0, "kv get key").await.trim_end(), "there");
}
