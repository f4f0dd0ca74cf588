//! Imports from a node's endpoint into another of its trees. `tests/clients/etcd/migration.py` runs the command against a real etcd.

use super::source::ImportSource;
use super::{Import, ImportArgs};
use clap::{Args, Command, FromArgMatches};
use client::tree::TreeCommand;
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};
use serde_json::json;
use test_support::{in_time, until};

/// A lease that ends after it was copied ends in the tree too. Otherwise its holder would renew it, unaware that its lock is gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_that_ends_during_the_switch_stays_ended() {
    let node = EmbeddedNode::start(Box::new(crate::service()), EmbeddedNodeOptions::default()).await;
    let (source, tree) = (node.gateway(), node.client.tree("copy").unwrap());
    source.read_all().await;
    for (key, lease) in [("kept", 1), ("lock", 2)] {
        source.call("lease/grant", json!({"ID": lease, "TTL": 600})).await;
        source.call("kv/put", json!({"key": key, "lease": lease})).await;
    }
    let words = ["import", node.address.as_str(), "--switch-when-idle=1ms"];
    let matches = ImportArgs::augment_args(Command::new("import")).try_get_matches_from(words).unwrap();
    let args = ImportArgs::from_arg_matches(&matches).unwrap();
    tree.execute(&TreeCommand::Open).await.unwrap();
    let loader = tree.begin_load(1, false).await.unwrap();
    let mut import = Import::new(ImportSource::new(&args.source).unwrap(), loader, 3);

    import.copy_leases().await.unwrap();
    source.call("lease/revoke", json!({"ID": 2})).await;
    in_time(import.run(&node.client, &tree, &args)).await.unwrap();

    until("one lease is left", async || tree.leases().await.unwrap() == [1]).await;
    let state = tree.state().await.unwrap();
    assert_eq!((state.keys, state.revision), (1, 5));
}
