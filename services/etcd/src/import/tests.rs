//! Imports from a node's endpoint into another of its trees. `tests/clients/etcd/migration.py` runs the command against a real etcd.

use super::source::ImportSource;
use super::{Import, ImportArgs, NUL, next_page_limit};
use crate::messages::RangeRequest;
use clap::{Args, Command, FromArgMatches};
use client::tree::TreeCommand;
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};
use serde_json::json;
use test_support::{in_time, until};

fn import_args(node: &EmbeddedNode) -> ImportArgs {
    let words = ["import", node.address.as_str(), "--switch-when-idle=1ms"];
    let matches = ImportArgs::augment_args(Command::new("import")).try_get_matches_from(words).unwrap();
    ImportArgs::from_arg_matches(&matches).unwrap()
}

/// A page has as many keys as the previous one suggests, and shrinks to one key if that guess was far too high.
#[tokio::test(flavor = "multi_thread")]
async fn pages_are_limited_in_bytes() {
    for (keys, bytes, next) in [(1, 10, 2), (1_024, 9_000, 1_024), (30, 30 << 20, 16), (1, 17 << 20, 1)] {
        assert_eq!(next_page_limit(keys, bytes), next);
    }
    let node = EmbeddedNode::start(Box::new(crate::service()), EmbeddedNodeOptions::default()).await;
    let gateway = node.gateway();
    gateway.read_all().await;
    for key in ["a", "b", "c"] {
        gateway.put(key, &"v".repeat(1_000)).await;
    }
    let mut source = ImportSource::new(&import_args(&node).source).unwrap();
    let request = RangeRequest { key: NUL, range_end: NUL, limit: 3, ..Default::default() };
    for (bytes_max, keys) in [(500, 1), (2_500, 1), (4_000, 3)] {
        assert_eq!(source.read_page(&request, bytes_max).await.unwrap().kvs.len(), keys);
    }
}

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
    let args = import_args(&node);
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
