//! Data larger than memory, on real disks.

use crate::support::{ClusterExt, RunExt, ShapeExt, content, flotilla, one_node, output, until};
use client::Client;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use tests::{Cluster, Shape};

const LIMIT_BYTES: u64 = 256 << 20;
const VALUE_BYTES: usize = 256 << 10;

fn value(number: usize) -> Vec<u8> {
    number.to_le_bytes().repeat(VALUE_BYTES / size_of::<usize>())
}

async fn verify(client: &Client, numbers: Range<usize>) {
    for number in numbers.step_by(9) {
        let found = client.get(format!("k{number}")).await.expect("it is read").expect("it exists");
        assert!(found.bytes == value(number), "k{number}");
    }
}

fn value_files(cluster: &Cluster, node: u64) -> Vec<PathBuf> {
    let files = fs::read_dir(cluster.directory().join(format!("n{node}/values"))).into_iter().flatten();
    files.map(|file| file.expect("a file").path()).collect()
}

/// Without a setting, a node holds twice its memory limit, comes back with it after a kill, and never exceeds the limit.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_holds_more_than_its_memory() {
    let count = 2 * LIMIT_BYTES as usize / VALUE_BYTES;
    let mut cluster = Cluster::start(one_node().with(&[&format!("memory_bytes_max={LIMIT_BYTES}")])).await;
    let client = cluster.patient_client().await;
    for number in 0..count {
        client.put(format!("k{number}"), value(number)).await.expect("values make room");
    }
    for _ in 0..2 {
        verify(&client, 0..count).await;
        let peak = cluster.node(1).peak_memory_bytes();
        assert!(peak <= LIMIT_BYTES, "it took {} MiB", peak >> 20);
        cluster.node(1).kill().await;
        cluster.start_all().await;
    }
    verify(&client, 0..count).await;
    let (status, text) = (cluster.cli().json("status").await, cluster.cli().text("status").await);
    let figure = |name: &str| status["values"]["1"][name].as_u64().expect("a figure");
    assert!(
        figure("cold_bytes") > LIMIT_BYTES && figure("misses") > 0 && text.contains("HIT RATE"),
        "{text}"
    );
}

/// A stopped node's damaged values come from another directory. Alone, it names their keys and gives up only those.
#[tokio::test(flavor = "multi_thread")]
async fn recovery_reads_around_damaged_values() {
    let mut cluster = Cluster::start(Shape::default().with(&["raft.snapshot_log_bytes_min=65536"])).await;
    let (client, precious) = (cluster.patient_client().await, content(7, 4_000));
    client.put("precious", &precious).await.expect("it is written");
    let holder = |cluster: &Cluster, node| {
        let position = |file: PathBuf| {
            Some((fs::read(&file).ok()?.windows(precious.len()).position(|bytes| bytes == precious)?, file))
        };
        value_files(cluster, node).into_iter().find_map(position)
    };
    until("every snapshot refers to it", async || {
        client.put("k0", value(0)).await.expect("it is written");
        let mut has_snapshots = true;
        for node in cluster.nodes() {
            let status = node.get_json("/v1/status").await.unwrap_or_default();
            has_snapshots &=
                !status["groups"][1]["snapshot"].is_null() && holder(&cluster, node.id()).is_some();
        }
        has_snapshots
    })
    .await;
    cluster.kill_all().await;
    for node in [1, 2] {
        let (at, file) = holder(&cluster, node).expect("a file has it");
        let mut bytes = fs::read(&file).expect("it is read");
        bytes[at] ^= 1;
        fs::write(file, bytes).expect("it is written");
    }
    let run =
        async |words: &str| output(flotilla().current_dir(cluster.directory()).args(words.split(' '))).await;
    assert!(
        run("inspect n1")
            .await
            .text()
            .contains("1 keys are left out because their values are damaged or missing: precious")
    );
    assert!(run("inspect n1 get precious").await.stderr.contains("checksum"));
    run("recover n1 --to alone").await;
    run("recover n1 n2 n3 --to backup").await;
    let new = Cluster::start(one_node()).await;
    new.cli().text(&format!("restore {}/backup", cluster.directory().display())).await;
    let client = new.patient_client().await;
    assert_eq!(client.get("precious").await.expect("it is read").expect("it exists").bytes, precious);
    let new = Cluster::start(one_node()).await;
    new.cli().text(&format!("restore {}/alone", cluster.directory().display())).await;
    assert_eq!(new.cli().text("kv list --keys-only").await, "k0\n");
}
