//! The runbook "The controller is lost". Of six nodes, the first three hold g1 and a majority of the controller.

use super::super::installation::Installation;
use super::super::ledger::Ledger;
use super::load::{BackgroundLoad, missing_keys};
use super::lost_group::{SHARDS, shard_of};
use super::runbook::Runbook;
use crate::support::{RunExt, until};
use kvserver::service::ControllerMapJson;
use tests::Shape;

const TITLE: &str = "The controller is lost";
const REBUILD: &str = "flotilla controller rebuild --yes";

async fn start() -> Installation {
    let settings = vec![format!("shards={SHARDS}")];
    let installation = Installation::start(Shape { nodes: 6, groups: 2, settings, ..Shape::default() }).await;
    installation.create_recovery_key().await;
    // A slow node must not change the layout.
    installation.command(&["node", "dead-after", "1m"]).await;
    installation.command(&["shard", "balancer", "off"]).await;
    installation
}

fn path(installation: &Installation, name: &str) -> String {
    installation.cluster.directory().join(name).display().to_string()
}

/// Destroys the disks of two of the controller's three voters, so that every chunk keeps a copy. Returns their nodes.
async fn lose_controller(installation: &mut Installation) -> Vec<u64> {
    let voters = async || {
        let map: ControllerMapJson =
            serde_json::from_value(installation.get_json("/v1/cluster/map").await).expect("a map");
        map.controller.expect("it has reported").voters
    };
    until("the controller has three voters", async || voters().await.len() == 3).await;
    let lost = voters().await[..2].to_vec();
    for id in &lost {
        installation.cluster.node(*id).kill().await;
        installation.cluster.wipe(*id);
        drop(installation.cluster.take(*id));
    }
    lost
}

/// Without the controller's quorum, restarted nodes serve and are backed up, and the rebuilt controller has every kind of data
/// and all acknowledged writes.
#[tokio::test(flavor = "multi_thread")]
async fn the_groups_rebuild_the_controller() {
    let mut installation = start().await;
    installation.command(&["group", "remove", "g1"]).await;
    until("g1 is gone", async || installation.get_json("/v1/cluster/map").await["groups"][0]["id"] == 2)
        .await;
    let (mut ledger, identity) =
        (Ledger::begin(&installation).await, installation.get_json("/v1/cluster/identity").await);
    let load = BackgroundLoad::start(&installation).await;
    let refused = installation.try_command(&["controller", "rebuild", "--yes"]).await;
    assert!(
        refused.code() == Some(1) && refused.all_text().contains("has a quorum"),
        "{}",
        refused.all_text()
    );
    load.burst().await;
    let lost = lose_controller(&mut installation).await;
    installation.cluster.kill_all().await;
    installation.cluster.start_all().await;
    installation.await_token().await;

    let (runbook, backup) = (Runbook::open(TITLE), path(&installation, "before"));
    until("the doctor names the command", async || {
        installation.try_command(&["doctor"]).await.text().contains("flotilla controller rebuild")
    })
    .await;
    runbook.run(&installation, "flotilla backup create before", &[("before", &backup)]).await;
    installation.command(&["backup", "check", &backup]).await;
    let preview = runbook.try_run(&installation, "flotilla controller rebuild", &[]).await;
    assert!(preview.code() == Some(2) && preview.all_text().contains("0-15"), "{}", preview.all_text());
    runbook.run(&installation, REBUILD, &[]).await;
    let acknowledged = load.stop();
    for node in lost.iter().map(|id| format!("n{id}")) {
        until("the chunks of a dead node are copied", async || {
            runbook.try_run(&installation, "flotilla node delete n1", &[("n1", &node)]).await.status.success()
        })
        .await;
    }
    assert_eq!(missing_keys(&installation, &acknowledged).await, [""; 0]);
    assert_eq!(installation.get_json("/v1/cluster/identity").await, identity);
    installation.command(&["space", "add", "later"]).await;
    installation.send("PUT /v1/spaces/later/kv/key", "value").await;
    ledger.verify_and_write(&installation, "rebuilding the controller").await;
}

/// If a group is lost too, a partial backup names its shards everywhere and restores the others, and the rebuilt controller gives
/// the group up.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_lost_with_the_controller() {
    let mut installation = start().await;
    let ledger = Ledger::begin(&installation).await;
    let (complete, dated) = (path(&installation, "monday"), path(&installation, "dated"));
    let load = BackgroundLoad::start(&installation).await;
    installation.command(&["backup", &complete]).await;
    load.burst().await;
    lose_controller(&mut installation).await;
    let mut kept = load.stop();
    kept.retain(|key| shard_of(key.as_bytes()) >= SHARDS / 2);

    let assert_partial = |run: &tests::Run, code| {
        assert!(run.code() == Some(code) && run.all_text().contains(" 0-7"), "{}", run.all_text())
    };
    let (refused, made) = tokio::join!(
        async { installation.try_command(&["backup", &dated, "--dated", "--without-files"]).await },
        async {
            installation
                .try_command(&["backup", &dated, "--dated", "--allow-partial", "--output", "json"])
                .await
        },
    );
    assert!(
        refused.code() == Some(1) && refused.all_text().contains("--allow-partial"),
        "{}",
        refused.all_text()
    );
    assert_partial(&made, 3);
    let made: serde_json::Value = serde_json::from_str(&made.text()).expect("JSON");
    assert_eq!(made["missing_shards"], serde_json::json!([0, 1, 2, 3, 4, 5, 6, 7]));
    let partial = made["folder"].as_str().expect("a path");
    assert_partial(&installation.try_command(&["backup", "check", partial]).await, 3);
    assert_partial(&installation.try_command(&["backup", "list", &dated]).await, 0);

    let runbook = Runbook::open(TITLE);
    runbook.run(&installation, REBUILD, &[]).await;
    let preview = installation.try_command(&["group", "give-up", "g1", "--from", &complete]).await;
    assert!(
        preview.code() == Some(2) && preview.all_text().contains("has a NEWER replica"),
        "{}",
        preview.all_text()
    );
    runbook
        .run(&installation, "flotilla group give-up g1 --from monday --yes", &[("monday", &complete)])
        .await;
    assert_eq!(missing_keys(&installation, &kept).await, [""; 0]);
    ledger.compare(&installation, "losing the controller and a group").await;

    installation.cluster.kill_all().await;
    let mut restored = Installation::prepare(Shape { nodes: 1, ..Shape::default() }).await;
    restored.start_nodes().await;
    assert_partial(&restored.try_command(&["restore", partial, "--yes"]).await, 0);
    assert_eq!(missing_keys(&restored, &kept).await, [""; 0]);
}
