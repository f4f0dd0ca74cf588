//! `docs/operate/upgrade.md`: with the previous release's program, or from the data directories that it wrote.

use super::installation::{Credentials, Installation, LEVEL_4_SETTINGS};
use super::ledger::Ledger;
use super::nodes;
use crate::support::s3::S3Key;
use serde_json::json;
use std::fs;
use std::process::Command;
use tests::{Program, Shape};

/// Three data directories of commit 4e490113, and [`CONTENTS`].
const FIXTURE: &str = "golden/v3/nodes.tar.gz";

/// The fixture's ledger, credentials and time.
const CONTENTS: &str = "contents.json";

/// How long after its last write the fixture is opened, by the nodes' clocks. So retention never reaches it.
const FIXTURE_AGE_MS: i64 = 600_000;

pub fn previous_release() -> Option<Program> {
    std::env::var_os("FLOTILLA_OLD").map(|path| Program { path: Some(path.into()), ..Program::default() })
}

/// Upgrades node by node, goes back, and upgrades again. Every kind writes in each mix of builds.
pub async fn upgrade_there_and_back(old: Program) -> (Installation, Ledger) {
    let mut installation = Installation::start(shape(old.clone())).await;
    let has_trees = installation.format_level().await >= 4;
    if has_trees {
        enable_level_4_settings(&mut installation).await;
    }
    let mut ledger = Ledger::begin(&installation).await;
    for (program, order) in
        [(Program::default(), [1, 2, 3]), (old, [2, 1, 3]), (Program::default(), [3, 1, 2])]
    {
        for id in order {
            nodes::restart(&mut installation, id, |cluster| cluster.node(id).exchange(program.clone())).await;
            ledger.write(&installation).await;
            ledger.compare(&installation, &format!("n{id} changed its build")).await;
            installation.command(&["status", "--timeout", "20s"]).await;
        }
    }
    if !has_trees {
        enable_level_4_settings(&mut installation).await;
    }
    (installation, ledger)
}

/// Restarts the nodes with the settings that a build of level 3 refuses.
async fn enable_level_4_settings(installation: &mut Installation) {
    for id in installation.node_ids() {
        installation.enable_tree_services(id);
        nodes::restart(installation, id, |cluster| {
            LEVEL_4_SETTINGS.into_iter().for_each(|setting| cluster.node(id).set(setting))
        })
        .await;
    }
}

pub async fn open_fixture() -> (Installation, Ledger) {
    let mut installation = Installation::prepare(shape(Program::default())).await;
    installation.cluster.unpack(FIXTURE.as_ref());
    let contents = fs::read(installation.cluster.directory().join(CONTENTS)).expect("a file of the fixture");
    let (ledger, token, id, secret, written_ms): (_, _, _, _, i64) =
        serde_json::from_slice(&contents).expect("JSON");
    installation.credentials = Credentials { token, s3_key: S3Key { id, secret }, ..Credentials::default() };
    installation.shift_clocks(written_ms + FIXTURE_AGE_MS - installation.now_ms());
    installation.start_nodes().await;
    let identity = || installation.get_json("/v1/cluster/identity");
    let [first, second] = [identity().await, identity().await];
    assert!(first["cluster_id"].is_string() && first == second, "the nodes get one id: {first}, {second}");
    (installation, Ledger::from_json(ledger))
}

/// That of the fixture.
fn shape(program: Program) -> Shape {
    Shape { groups: 2, program, settings: vec!["shards=256".into()], ..Shape::default() }
}

/// Writes the fixture.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "replaces tests/golden/v3 with what the program FLOTILLA_OLD writes"]
async fn write_fixture() {
    let mut installation =
        Installation::start(shape(previous_release().expect("FLOTILLA_OLD names a program"))).await;
    let mut ledger = Ledger::begin(&installation).await;
    ledger.delete_some(&installation).await;
    ledger.write(&installation).await;
    ledger.compare(&installation, "writing the fixture").await;
    for id in installation.node_ids() {
        installation.cluster.node(id).stop().await;
    }
    let (Credentials { token, s3_key, .. }, directory) =
        (&installation.credentials, installation.cluster.directory());
    let contents = json!([ledger.to_json(), token, s3_key.id, s3_key.secret, installation.now_ms()]);
    fs::write(directory.join(CONTENTS), contents.to_string()).expect("a file of the test's own");
    let mut tar = Command::new("tar");
    tar.args(["--sparse", "--exclude=ballast*", "-czf", FIXTURE, "-C"])
        .arg(directory)
        .args(["n1", "n2", "n3", CONTENTS]);
    assert!(tar.status().expect("tar can be started").success());
}
