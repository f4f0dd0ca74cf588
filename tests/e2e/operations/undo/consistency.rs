//! Every restore point has keys, files, records and offsets as they were at one instant, whatever failed meanwhile.

mod bank;
mod recorder;

use crate::support::{Cli, ClusterExt, MIB, RunExt, ShapeExt, chunks_of, content, one_node, put_file, until};
use bank::{Bank, TellerState, account};
use client::{Operation, WritePrecondition};
use futures_util::{StreamExt, stream};
use recorder::{Point, Recorder};
use std::collections::BTreeMap;
use std::time::Duration;
use tests::{Cluster, Dice, Shape, rounds, run_tool};
use tokio::time::sleep;

const GROUPS: u32 = 2;
const PARALLEL_RESTORES: usize = 3;

/// A point is dated while writes are paused, so only rounding separates its date from its instant.
const DATE_ERROR_MS: u64 = 1;

/// Each encrypted point restores into a new cluster, with every write that was acknowledged before it and no part of a later one. Points
/// continue after an outage of the destination, shard moves, and kills of nodes and of the recorder. Compaction changes none that it keeps.
#[tokio::test(flavor = "multi_thread")]
async fn every_point_restores_consistently() {
    let settings = ["chunks.grace_ms=1000", "chunks.sweep_interval_ms=1000", "memory_bytes_max=1073741824"];
    let mut cluster = start(Shape { groups: GROUPS, ..Shape::default() }.with(&settings)).await;
    cluster.flotilla(0, "shard balancer off").await;
    let bank = Bank::open(&cluster).await;
    let mut recorder = Recorder::start(&cluster);
    let scenario = Box::pin(async {
        // First, because a killed recorder holds the collection of chunks for two minutes.
        Box::pin(unplug_destination(&cluster, &bank, &recorder)).await;
        let mut dice = Dice::roll("every_point_restores_consistently");
        for _ in 0..rounds(6, 1) {
            Box::pin(move_and_kill(&mut cluster, &bank, &mut recorder, &mut dice)).await;
        }
        compact(&cluster, &mut recorder).await
    });
    let (recorded, compacted) = tokio::select! {
        points = scenario => points,
        () = Box::pin(bank.run_tellers()) => unreachable!("the tellers never stop"),
    };
    Cli::offline().run(&["backup", "check", &recorded[0].folder]).await.expect(1, &["passphrase"]);
    cluster.kill_all().await;

    let before = restore_each(&recorded, &bank, &recorder).await;
    for (taken_ms, state) in restore_each(&compacted, &bank, &recorder).await {
        assert!(
            before.get(&taken_ms).is_none_or(|it| *it == state),
            "compaction changed the point of {taken_ms}"
        );
    }
}

/// The keys fit the node's memory, but not twice. So it drops the changes that wait for an unreachable destination, takes every write, and
/// the next point has them all.
#[tokio::test(flavor = "multi_thread")]
async fn an_outage_takes_no_memory_from_keys() {
    const KEYS: usize = 18_000;
    let cluster = start(one_node().with(&["memory_bytes_max=201326592"])).await;
    let (client, recorder) = (cluster.client().await, Recorder::start(&cluster));
    recorder.await_point("the start").await;
    recorder.set_reachable(false);
    let put =
        |number: usize| Operation::put(number.to_string() + &".".repeat(4_000), "", WritePrecondition::Any);
    for first in (0..KEYS).step_by(100) {
        until("the node takes the keys", async || {
            client.batch((first..first + 100).map(put)).await.iter().all(Result::is_ok)
        })
        .await;
    }
    until("the node reports the dropped changes", async || {
        cluster.nodes()[0].log().contains("lacked the memory")
    })
    .await;
    recorder.set_reachable(true);
    recorder.await_point("the outage").await;
    let flags = format!("--at latest --passphrase-file {}", recorder.passphrase_file);
    let preview = format!("restore {} {flags} --space default --replace --dry-run", recorder.destination);
    let totals = cluster.cli().text(&preview).await;
    assert!(totals.starts_with("0 created, 0 changed, 0 deleted"), "{totals:.500}");
}

async fn start(shape: Shape) -> Cluster {
    let services = ["services.files.enabled=true", "services.topics.enabled=true"];
    Cluster::start(shape.with(&services).with_fast_elections().with_few_shards()).await
}

/// Meanwhile the nodes free a deleted file.
async fn unplug_destination(cluster: &Cluster, bank: &Bank, recorder: &Recorder) {
    let api = cluster.api(1);
    put_file(&api, "doomed", &content(1, MIB)).await;
    recorder.await_point("the start").await;
    recorder.await_point("the first point").await;
    recorder.await_point("the second point").await;
    let chunks = Vec::from_iter((1..=3).flat_map(|node| chunks_of(cluster, node)));
    assert!(!chunks.is_empty());

    recorder.set_reachable(false);
    until("the status names the destination", async || {
        cluster.cli().json("restore-point schedule").await["last_error"]
            .to_string()
            .contains(&recorder.destination)
    })
    .await;
    api.call("DELETE /v1/files/photos/doomed", "").await;
    until("the deleted file's chunks are collected", async || !chunks.iter().any(|chunk| chunk.exists()))
        .await;
    bank.await_moves().await;
    recorder.set_reachable(true);
    recorder.await_point("the outage").await;
}

async fn move_and_kill(cluster: &mut Cluster, bank: &Bank, recorder: &mut Recorder, dice: &mut Dice) {
    let topology = cluster.connect().await.cluster().await.expect("the cluster is ready");
    // As a key, a partition's name is in that partition's shard.
    for key in [account(dice.draw() as usize), "moves-0/0".to_owned()] {
        let shard = u64::from(topology.shard_of(key).0);
        let to = cluster.owner(shard).await % u64::from(GROUPS) + 1;
        cluster.move_shard(shard, to).await;
        until("the shard has arrived", async || cluster.owner(shard).await == to).await;
    }
    await_recovery(bank, recorder, "the moves of shards", dice).await;

    cluster.kill_leader(dice.within(0..u64::from(GROUPS)) + 1).await;
    await_recovery(bank, recorder, "the kill of a leader", dice).await;

    // No copy survives this, whichever replica served it.
    cluster.kill_all().await;
    cluster.start_all().await;
    await_recovery(bank, recorder, "the kill of all nodes", dice).await;

    recorder.kill().await;
    bank.await_moves().await;
    recorder.start_again();
    await_recovery(bank, recorder, "the kill of the recorder", dice).await;
}

/// Waits for a point with new moves, and then for a random part of the interval, so that the next fault may hit any phase of a point.
async fn await_recovery(bank: &Bank, recorder: &Recorder, fault: &str, dice: &mut Dice) {
    bank.await_moves().await;
    recorder.await_point(fault).await;
    sleep(Duration::from_millis(dice.within(0..1_000))).await;
}

/// Records two more points with a rule that thins the earlier ones. Returns copies of all earlier points, and the points that are left.
async fn compact(cluster: &Cluster, recorder: &mut Recorder) -> (Vec<Point>, Vec<Point>) {
    recorder.kill().await;
    let (destination, copy) = (&recorder.destination, cluster.path("before-compaction"));
    run_tool(&["cp", "-a", destination, &copy]).expect("the test's folder");
    let recorded = recorder.list_points(&copy).await;
    // Two of any three points within this time share a period, however slow the machine is.
    let period_ms = recorded[2].taken_ms - recorded[0].taken_ms + 1_000;
    let flags =
        format!("--keep all:3s,{period_ms}ms:1d --yes --passphrase-file {}", recorder.passphrase_file);
    cluster.flotilla(0, &format!("restore-point record {destination} --every 1s --count 2 {flags}")).await;
    let compacted = recorder.list_points(destination).await;
    assert!(compacted.len() < recorded.len() + 2, "no point was thinned out");
    assert!(compacted.iter().any(|point| point.folder.contains(".g")), "no point was rewritten");
    (recorded, compacted)
}

/// Audits each point in a new cluster. Returns the states by the points' dates.
async fn restore_each(points: &[Point], bank: &Bank, recorder: &Recorder) -> BTreeMap<u64, Vec<TellerState>> {
    let audits = points.iter().map(|Point { folder, taken_ms }| async move {
        let cluster = start(one_node().with(&["shards=4"])).await;
        cluster.flotilla(0, &["restore", folder, "--passphrase-file", &recorder.passphrase_file]).await;
        (*taken_ms, bank.audit(&cluster, taken_ms - DATE_ERROR_MS..taken_ms + DATE_ERROR_MS, folder).await)
    });
    stream::iter(audits).buffer_unordered(PARALLEL_RESTORES).collect().await
}
