//! Restores of parts of trees, and rewinds.

use crate::support::{ClusterExt, SecuredCluster, one_node};
use client::tree::KeyRange;

/// Deleted keys return from the history, with a token for that tree alone, and a prefix returns from a backup.
#[tokio::test(flavor = "multi_thread")]
async fn deleted_keys_of_a_tree_return() {
    let secured = SecuredCluster::start(one_node().with_fast_elections()).await;
    let (cli, backup) = (secured.cli(), secured.cluster.path("backup"));
    cli.text("tree set shop --retention 1h").await;
    let token = cli.text("token create shop --role write --keys flotilla-trees/{shop}").await;
    let tree = secured.client_as(&secured.admin).await.tree("shop").unwrap();
    tree.put("a/1", "one").await.unwrap();
    let good = tree.put("b/1", "two").await.unwrap().to_string();
    cli.text(&["backup", &backup]).await;
    let bad = tree.delete(KeyRange::ALL).await.unwrap().revision;

    let owner = secured.cli_as(&token);
    owner.expect(2, &["tree", "rewind", "shop", "--to", &good]).await;
    assert!(owner.text(&["tree", "rewind", "shop", "--to", &good, "--dry-run"]).await.contains("create b/1"));
    let printed = owner.text(&["tree", "rewind", "shop", "--to", &good, "--prefix", "a/", "--yes"]).await;
    assert!(printed.contains(&format!("--to {bad}")), "{printed}");
    cli.text(&["restore", &backup, "--tree", "shop", "--prefix", "b/", "--as", "c/"]).await;

    let found = tree.range(KeyRange::ALL, Default::default()).await.unwrap();
    assert_eq!(
        Vec::from_iter(found.entries.into_iter().flat_map(|it| [it.key, it.value])),
        ["a/1", "one", "c/1", "two"]
    );
    assert_eq!(found.state.revision, bad + 2);

    owner.expect(3, &["tree", "rewind", "shop", "--to", &good, "--prefix", "typo/", "--yes"]).await;
    let preview = cli.text(&format!("restore {backup} --into-existing --dry-run")).await;
    assert!(preview.contains("create\ttree shop\tb/1") && !preview.contains("c/1"), "{preview}");
    cli.text(&["restore", &backup, "--into-existing"]).await;
    let merged = tree.range(KeyRange::ALL, Default::default()).await.unwrap();
    assert_eq!(Vec::from_iter(merged.entries.into_iter().map(|it| it.key)), ["a/1", "b/1", "c/1"]);
    assert_eq!(merged.state.compacted, found.state.compacted);
}
