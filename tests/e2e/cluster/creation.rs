//! `flotilla cluster create`, against nodes that require tokens.

use crate::support::{Cli, ClusterExt, NodeExt, RunExt, SecuredCluster, one_node, until};
use tests::Shape;

/// Nodes that run on new directories, and that nobody asks to found a cluster.
async fn start_waiting(shape: Shape) -> SecuredCluster {
    let mut secured = SecuredCluster::prepare(&shape.with_fast_elections()).await;
    for id in 1..=secured.cluster.nodes().len() as u64 {
        secured.cluster.node(id).set_founding(false);
        secured.cluster.node(id).start();
    }
    secured
}

/// Only the first token founds a cluster, and only once. Nodes that lose all their volumes wait again, and say for what.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_command_founds_a_cluster() {
    let mut secured = start_waiting(Shape::default()).await;
    let key = secured.cluster.path("recovery-key");
    let create = format!("cluster create --recovery-key {key} --output json");
    let stranger = secured.cli().text("token first").await;
    secured.cli_as(&stranger).expect(1, &create).await.expect(1, &["access.first_token_file"]);

    let founded = secured.cli().expect(0, &create).await.json();
    secured.cli().expect(0, "kv put greeting hello").await;
    let repeated = secured.cli().expect(0, &create).await.json();
    assert_eq!([&founded["founded"], &repeated["founded"]], [true, false]);
    for field in ["cluster_id", "recovery_key_id"] {
        assert!(founded[field].is_string() && founded[field] == repeated[field], "{founded} {repeated}");
    }

    secured.cluster.kill_all().await;
    for id in 1..=3 {
        secured.cluster.back_up(id);
        secured.cluster.wipe(id);
        secured.cluster.node(id).start();
    }
    until("the node says what it waits for", async || {
        let reason = secured.cluster.nodes()[0].api().page("/readyz").await;
        reason.contains("has not formed; the data directory is new")
            && reason.contains("flotilla cluster create")
    })
    .await;

    // The third volume is back, so the other two belong to its cluster.
    secured.cluster.node(3).kill().await;
    secured.cluster.put_back(3);
    secured.cluster.node(3).start();
    let refused = secured.cli().run(&format!("{create} --timeout 5s")).await;
    assert!(matches!(refused.code(), Some(1 | 5)), "{}", refused.all_text());
    secured.cluster.kill_all().await;
    for id in [1, 2] {
        secured.cluster.put_back(id);
    }
    secured.start_all().await;
    assert_eq!(secured.cli().text("kv get greeting").await.trim(), "hello");
}

/// A repetition waits for a node that cannot check its token yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_repetition_waits_for_the_tokens() {
    let mut secured = start_waiting(Shape::default()).await;
    let create = format!("cluster create --recovery-key {}", secured.cluster.path("recovery-key"));
    secured.cli().expect(0, &create).await;
    // A node knows only the first token by itself.
    let token_file = secured.cluster.path("admin-token");
    let token = secured.cli().text("token create admin --role admin").await;
    std::fs::write(&token_file, token).expect("it is written");
    secured.cluster.kill_all().await;
    secured.cluster.node(1).start();
    let alone = &secured.cluster.nodes()[0];
    until("the node listens", async || !alone.api().page("/readyz").await.is_empty()).await;
    let cli = Cli::new(alone.http()).with_token_file(&token_file);
    cli.run(&format!("{create} --timeout 1s")).await.expect(1, &["still waits for its tokens"]);
}

/// The recovery key covers a signing key that is made later, and does not keep a new cluster from taking a backup's.
#[tokio::test(flavor = "multi_thread")]
async fn the_recovery_key_brings_s3_keys_back() {
    let (old, new) = tokio::join!(start_waiting(one_node()), start_waiting(one_node()));
    let [old_key, new_key, backup, later] =
        ["old-key", "new-key", "backup", "later"].map(|name| old.cluster.path(name));
    let old_id =
        old.cli().expect(0, &format!("cluster create --recovery-key {old_key} --output json")).await.json();
    let new_id =
        new.cli().expect(0, &format!("cluster create --recovery-key {new_key} --output json")).await.json();
    let needs = |created: &serde_json::Value| {
        format!("for the recovery key {}", created["recovery_key_id"].as_str().unwrap())
    };

    old.cli().expect(0, "token create shop --role write --s3").await;
    assert!(old.cli().text(&format!("backup {backup}")).await.contains(&needs(&old_id)));
    new.cli().expect(0, &format!("restore {backup} --recovery-key {old_key}")).await;
    assert!(new.cli().text(&format!("backup {later}")).await.contains(&needs(&new_id)));
}
