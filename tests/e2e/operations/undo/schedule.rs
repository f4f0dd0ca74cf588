//! Restore points that the nodes record by themselves.

use crate::support::{RunExt, SecuredCluster, Shell, one_node, until, until_some};
use serde_json::json;
use tests::Shape;

/// With tokens and a passphrase, another node continues the points of a killed one. Points stay out of the audit log, and
/// `status` and the metrics give the last one's age.
#[tokio::test(flavor = "multi_thread")]
async fn another_node_continues_the_points() {
    let mut secured = SecuredCluster::prepare(&Shape::default()).await;
    let directory = secured.cluster.directory().to_owned();
    let [token_file, passphrase_file, points] =
        ["backup-token", "passphrase", "points"].map(|name| directory.join(name));
    std::fs::write(&passphrase_file, "a passphrase for this test").unwrap();
    for id in 1..=3 {
        secured.cluster.node(id).set(&format!("backup.token_file={}", token_file.display()));
        secured.cluster.node(id).set(&format!("backup.passphrase_file={}", passphrase_file.display()));
    }
    secured.start_all().await;
    let (cli, shell) = (secured.cli(), Shell::new(&directory, &secured.cluster.seeds().join(",")));
    let status = async || cli.json("restore-point schedule").await;
    cli.text(&format!("restore-point schedule create {} --every 1s", points.display())).await;
    until("the missing token is named", async || {
        status().await["last_error"].to_string().contains("backup-token")
    })
    .await;

    let token = secured.create_token(json!({"name": "points", "role": "backup"})).await;
    std::fs::write(&token_file, token).unwrap();
    until("there is a point", async || status().await["last_point"].is_string()).await;
    until("the status and the metric show it", async || {
        let page = secured.api(1).get("/metrics").await.text();
        let summary = cli.run("status").await.text();
        let age = page.lines().find_map(|line| line.strip_prefix("flotilla_restore_point_age_seconds "));
        age.is_some_and(|seconds| (0.0..600.0).contains(&seconds.parse::<f64>().expect("a number")))
            && summary.lines().any(|line| line.starts_with("last restore point: ") && line.contains(" ago"))
    })
    .await;
    let audit = secured.admin_json(1, "GET /v1/audit", "").await.to_string();
    assert!(!audit.contains("POST /v1/cluster/restore-points"), "{audit}");
    let recorder = async || status().await["running_on"].as_u64();
    let first = until_some("a node records", &recorder).await;
    secured.cluster.node(first).kill().await;
    until("another node records", async || recorder().await.is_some_and(|node| node != first)).await;
    let before = status().await["last_point"].clone();
    until("it has added a point", async || status().await["last_point"] != before).await;

    assert!(cli.json("restore-point list").await["points"].as_array().unwrap().len() > 1);
    cli.text("restore-point schedule delete").await;
    let by_hand = format!("{} --count 1 --passphrase-file {}", points.display(), passphrase_file.display());
    cli.text(&format!("restore-point record {by_hand}")).await;
    assert_eq!(std::fs::read_dir(&points).unwrap().count(), 1, "a point by hand began another chain");
    let check = format!("flotilla backup check {}", status().await["last_point"]);
    assert!(shell.run(&check).await.stderr.contains("passphrase"));
    shell.text(&format!("{check} --passphrase-file passphrase")).await;
}

/// A recorder in the foreground exits once its token is revoked, so that its supervisor starts it with a new one.
#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_ends_the_recorder() {
    let mut secured = SecuredCluster::prepare(&one_node()).await;
    secured.start_all().await;
    let directory = secured.cluster.directory().to_owned();
    let token = secured.create_token(json!({"name": "points", "role": "backup"})).await;
    let admin = secured.cli();
    let recorder = secured.cli_as(&token).in_folder(&directory);
    let revoke = async {
        until("there is a point", async || {
            admin.json("restore-point schedule").await["last_point"].is_string()
        })
        .await;
        admin.text("token revoke points").await;
    };
    let (run, ()) = tokio::join!(recorder.expect(1, "restore-point record points --every 1s"), revoke);
    assert!(run.stderr.contains("its credentials are refused"), "{}", run.stderr);
}
