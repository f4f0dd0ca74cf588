//! A restored cluster is offline until it is complete, and acts only once it has taken over.

use super::restore::waiting;
use crate::support::{
    Cli, ClusterExt, RedisConnection, RunExt, ShapeExt, in_time, one_node, start_redis, until,
};
use std::sync::Arc;
use tests::Cluster;
use tokio::net::TcpStream;
use tokio::sync::Barrier;

async fn run_all(cluster: &Cluster, lines: &str) {
    for line in lines.split("; ") {
        cluster.flotilla(0, line).await;
    }
}

/// While a cluster is loaded, no client can miss a key or create one, at any port, and no restore point is taken. That outlasts the
/// command and the node. An abandoned load stays offline until a later restore completes it.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_offline_while_it_is_loaded() {
    let (old, (mut new, ports)) = tokio::join!(Cluster::start(one_node()), start_redis(one_node()));
    let (backup, points, redis) = (old.path("backup"), old.path("points"), ports.address(0));
    run_all(&old, &format!("kv put stock 9; backup {backup}")).await;
    let barrier = Arc::new(Barrier::new(2));
    let node = waiting(&new.seeds()[0], "POST /v1/revisions", &barrier).await;
    let mut killed = Cli::new(&node).spawn(&["restore", &backup]);
    in_time(barrier.wait()).await;
    killed.kill().await.unwrap();

    let assert_offline = async |cluster: &Cluster| {
        let api = cluster.api(1);
        for request in ["GET /readyz", "GET /v1/kv/stock", "GET /v1/files"] {
            api.send(request, "").await.expect(503);
        }
        api.send("PUT /v1/kv/stock", "0").await.expect(503);
        api.send("POST /v1/txn", "{}").await.expect(503);
        until("the port is closed", async || TcpStream::connect(&redis).await.is_err()).await;
    };
    assert_offline(&new).await;
    new.node(1).kill().await;
    new.node(1).start();
    let cli = new.cli();
    cli.expect(0, "ready --allow-restore --timeout 1m").await;
    assert_offline(&new).await;
    cli.run(&format!("restore-point record {points} --count 1")).await.expect(1, &["a restore is under way"]);
    cli.run("cluster take-over --yes").await.expect(1, &["partial"]);
    assert!(cli.text("kv get command --space flotilla-restore").await.contains(&backup));

    cli.expect(0, "space delete flotilla-restore --yes").await;
    assert_offline(&new).await;
    run_all(&new, &format!("restore {backup} --into-existing; ready --timeout 1m")).await;
    assert_eq!(cli.text("kv get stock").await.trim(), "9");
    assert_eq!(RedisConnection::open(&redis).await.call("PING").await, "+PONG");
}

/// The load of one space closes only that space, and the cluster's restore points go on.
#[tokio::test(flavor = "multi_thread")]
async fn a_space_is_closed_while_it_is_loaded() {
    let cluster = Cluster::start(one_node()).await;
    let (api, backup, points) = (cluster.api(1), cluster.path("backup"), cluster.path("points"));
    run_all(&cluster, &format!("space create shop; kv put k old --space shop; backup {backup}")).await;
    let barrier = Arc::new(Barrier::new(2));
    let node = waiting(&cluster.seeds()[0], "POST /v1/services/pauses", &barrier).await;
    let (delayed, restore) = (Cli::new(&node), format!("restore {backup} --space shop --as copy"));
    let (ended, ()) = tokio::join!(delayed.run(&restore), async {
        in_time(barrier.wait()).await;
        api.send("PUT /v1/spaces/copy/kv/k", "early").await.expect(403);
        api.get("/v1/spaces/shop/kv/k").await.expect(200);
        run_all(&cluster, &format!("ready; restore-point record {points} --count 1")).await;
        barrier.wait().await;
    });
    ended.expect(0, &[]);
    assert_eq!(cluster.cli().text("kv get k --space copy").await.trim(), "old");
    api.send("PUT /v1/spaces/copy/kv/k", "late").await.expect(200);
}

/// A new cluster takes the original's backups and restore points from its take-over on, and none in the clear that the original has
/// encrypted.
#[tokio::test(flavor = "multi_thread")]
async fn backup_schedules_start_at_the_take_over() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    std::fs::write(path("passphrase"), "open sesame").unwrap();
    let encrypting =
        || Cluster::start(one_node().with(&[&format!("backup.passphrase_file={}", path("passphrase"))]));
    let (old, new, plain) = tokio::join!(encrypting(), encrypting(), Cluster::start(one_node()));
    let (backup, nightly, points) = (path("backup"), path("nightly"), path("points"));
    let schedules =
        format!("backup schedule create {nightly} --keep 9; restore-point schedule create {points}");
    run_all(&old, &format!("kv put k v; {schedules}; backup {backup}")).await;
    let schedule = async |cluster: &Cluster| cluster.cli().json("backup schedule").await["schedule"].clone();

    for cluster in [&new, &plain] {
        cluster.cli().run(&format!("restore {backup}")).await.expect(0, &["cluster take-over", &nightly]);
        let listed = cluster.cli().text("cluster take-over --dry-run").await;
        assert!(listed.contains(&nightly) && listed.contains(&points), "{listed}");
        cluster.cli().run("cluster take-over").await.expect(2, &[&nightly, "--yes"]);
        assert!(schedule(cluster).await.is_null());
    }
    new.flotilla(0, "cluster take-over --yes").await;
    assert_eq!(schedule(&new).await, schedule(&old).await);
    until("both kinds are taken", async || {
        !new.cli().json("backup schedule").await["last_good"].is_null()
            && !new.cli().json("restore-point schedule").await["last_point"].is_null()
    })
    .await;
    assert!(new.cli().text("cluster take-over").await.contains("nothing waits"));

    plain.cli().run("cluster take-over --yes").await.expect(1, &["backup.passphrase_file"]);
    assert!(schedule(&plain).await.is_null());
    run_all(&plain, &format!("{schedules}; cluster take-over --yes")).await;
    assert_eq!(plain.cli().json("automation list").await["pauses"], serde_json::json!([]));
}
