//! What `flotilla inspect` and `flotilla recover` make of a node that was killed within a transaction or a move.

use super::gate::Gate;
use super::transactions::{STEPS, keys_apart};
use crate::{flotilla, run, stdout};
use kvserver::moves::failpoint::{Failpoint, gates};
use reqwest::Method;
use std::path::Path;
use tests::{Cluster, Program, Shape};

async fn start(gates: &Path) -> Cluster {
    let environment = vec![(gates::VARIABLE.to_owned(), gates.display().to_string())];
    Cluster::start(Shape {
        nodes: 1,
        groups: 2,
        program: Program { environment, ..flotilla() },
        ..Shape::default()
    })
    .await
}

/// Kills the node at the gate, and lists the keys on its disk.
async fn keys_after_kill(cluster: &mut Cluster, gate: Gate) -> String {
    gate.reached().await;
    cluster.kill_all().await;
    stdout(run(flotilla().command().arg("inspect").arg(cluster.directory().join("n1")).arg("scan")))
}

/// Whichever step a transaction had reached, the disk yields all of it or nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_in_progress_is_resolved() {
    for (point, has_effect) in STEPS {
        let gates = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = start(gates.path()).await;
        let client = cluster.connect().await;
        let ([one, other], decider) = keys_apart(&client.cluster().await.expect("a cluster that is ready"));
        let gate = Gate::shut(gates.path(), point, decider);
        let writing = common::task::spawn(client.transaction().put(one, "1").put(other, "1").commit());
        let keys = keys_after_kill(&mut cluster, gate).await;
        writing.abort();
        assert_eq!(keys.lines().count(), if has_effect { 2 } else { 0 }, "{point:?}: {keys}");
    }
}

/// A moving shard's keys are found once: while no group serves it, and while two hold it.
#[tokio::test(flavor = "multi_thread")]
async fn a_moving_shard_is_read_once() {
    for point in [Failpoint::FreezeAnswered, Failpoint::BeforeDrop] {
        let gates = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = start(gates.path()).await;
        cluster.connect().await.put("key", "value").await.expect("a cluster that is ready");
        let shard = cluster.shard_of("key").await;
        let (gate, to) = (Gate::shut(gates.path(), point, shard), 3 - cluster.owner(shard).await);
        let (path, body) = (format!("/v1/cluster/shards/{shard}/move"), format!(r#"{{"to":{to}}}"#));
        cluster.change(Method::POST, &path, &body).await;
        assert_eq!(keys_after_kill(&mut cluster, gate).await, "key\tvalue\n", "{point:?}");
    }
}
