//! Data larger than memory, on real disks.

use crate::support::{
    ClusterExt, NodeExt, RedisConnection, RunExt, ShapeExt, assert_file, chunks_of, content, flotilla,
    one_node, output, put_file, start_redis, until,
};
use client::Client;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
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

/// The file that holds `bytes`, and where.
fn find_value(cluster: &Cluster, node: u64, bytes: &[u8]) -> Option<(usize, PathBuf)> {
    let position =
        |file: PathBuf| Some((fs::read(&file).ok()?.windows(bytes.len()).position(|it| it == bytes)?, file));
    value_files(cluster, node).into_iter().find_map(position)
}

/// Returns whether a file had these `bytes`.
fn damage_value(cluster: &Cluster, node: u64, bytes: &[u8]) -> bool {
    let Some((at, file)) = find_value(cluster, node, bytes) else { return false };
    let file = fs::File::options().write(true).open(file).expect("it opens");
    file.write_all_at(&[bytes[0] ^ 1], at as u64).expect("it is written");
    true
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
    until("every snapshot refers to it", async || {
        client.put("k0", value(0)).await.expect("it is written");
        let mut has_snapshots = true;
        for node in cluster.nodes() {
            let status = node.get_json("/v1/status").await.unwrap_or_default();
            has_snapshots &= !status["groups"][1]["snapshot"].is_null()
                && find_value(&cluster, node.id(), &precious).is_some();
        }
        has_snapshots
    })
    .await;
    cluster.kill_all().await;
    for node in [1, 2] {
        assert!(damage_value(&cluster, node, &precious));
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
    let checked = run("backup check alone").await;
    assert!(checked.code() == Some(3) && checked.stderr.contains("lacks 1 keys"), "{}", checked.stderr);
    run("recover n1 n2 n3 --to backup").await;
    let new = Cluster::start(one_node()).await;
    new.cli().text(&format!("restore {}/backup", cluster.directory().display())).await;
    let client = new.patient_client().await;
    assert_eq!(client.get("precious").await.expect("it is read").expect("it exists").bytes, precious);
    let new = Cluster::start(one_node()).await;
    new.cli().text(&format!("restore {}/alone", cluster.directory().display())).await;
    assert_eq!(new.cli().text("kv list --keys-only").await, "k0\n");
}

/// A node that has lost its value files is ready only once it has the values again, so all nodes can lose them in turn.
#[tokio::test(flavor = "multi_thread")]
async fn readiness_waits_for_the_repair() {
    let mut cluster = Cluster::start(Shape::default().with(&["raft.snapshot_log_bytes_min=65536"])).await;
    let client = cluster.patient_client().await;
    for number in 0..10 {
        client.put(format!("k{number}"), value(number)).await.expect("it is written");
    }
    for node in 1..=3 {
        let running = &*cluster.node(node);
        until("a snapshot refers to value files", async || {
            let status = running.get_json("/v1/status").await.unwrap_or_default();
            !status["groups"][1]["snapshot"].is_null()
        })
        .await;
        cluster.node(node).kill().await;
        fs::remove_dir_all(cluster.directory().join(format!("n{node}/values"))).expect("it has value files");
        cluster.node(node).start_and_wait().await;
    }
    verify(&client, 0..10).await;
}

/// `flotilla verify` repairs a value and a chunk that nobody has read, and exits with 1 on a value that is damaged everywhere.
#[tokio::test(flavor = "multi_thread")]
async fn verify_repairs_or_fails() {
    let cluster = Cluster::start(Shape::default().with(&["value_memory_bytes_max=1"])).await;
    let (client, [mended, doomed]) =
        (cluster.patient_client().await, ["mended", "doomed"].map(|word| word.repeat(40)));
    put_file(&cluster.api(1), "photo", &content(1, 100_000)).await;
    client.put("mended", &mended).await.expect("it is written");
    until("the value is on disk", async || damage_value(&cluster, 2, mended.as_bytes())).await;
    let stored_chunk = || chunks_of(&cluster, 3).into_iter().find(|path| path.extension().is_some());
    until("the chunk is on disk", async || stored_chunk().is_some()).await;
    let chunk = stored_chunk().expect("it stays");
    let intact = fs::read(&chunk).expect("it is read");
    fs::write(&chunk, &intact[..1_000]).expect("it is written");
    let ran = cluster.flotilla(0, "verify").await;
    assert!(
        ran.text().ends_with("copies were repaired\n") && ran.stderr.contains("groups are done"),
        "{}",
        ran.text()
    );
    assert!(
        find_value(&cluster, 2, mended.as_bytes()).is_some()
            && fs::read(&chunk).expect("it is read") == intact
    );

    client.put("doomed", &doomed).await.expect("it is written");
    for node in 1..=3 {
        until("the value is on disk", async || damage_value(&cluster, node, doomed.as_bytes())).await;
    }
    // A value is read from its write buffer until that is synced.
    until("the loss is named", async || {
        let ran = cluster.cli().run("verify --group g1").await;
        ran.code() == Some(1) && ran.text().contains("key doomed")
    })
    .await;
}

/// `flotilla damage` names lost values and gives them up: a Redis key whole, and metadata only on request. Until then, backups and
/// restore points have everything else.
#[tokio::test(flavor = "multi_thread")]
async fn lost_values_are_named_and_given_up() {
    let (cluster, ports) = start_redis(one_node().with(&["value_memory_bytes_max=1"])).await;
    let (client, mut redis) =
        (cluster.patient_client().await, RedisConnection::open(&ports.address(0)).await);
    let doomed = ["plain", "string", "field", "file"].map(|word| word.repeat(40));
    let (node, photo) = (cluster.api(1), content(1, 100_000));
    client.put("a b", &doomed[0]).await.expect("it is written");
    assert_eq!(redis.call(&format!("MSET name {} kept 1", doomed[1])).await, "+OK");
    assert_eq!(redis.integer(&format!("HSET cart lost {} other 1", doomed[2])).await, 2);
    put_file(&node, "lost", doomed[3].as_bytes()).await;
    put_file(&node, "kept", &photo).await;
    for value in &doomed {
        until("the value is on disk", async || damage_value(&cluster, 1, value.as_bytes())).await;
    }
    until("a read meets the damage", async || node.get("/v1/kv/a%20b?timeout=500").await.status == 500).await;
    let list = async || cluster.flotilla(1, "damage list").await.text();
    until("all are listed", async || list().await.lines().count() == 5).await;
    let text = list().await;
    for (kind, name) in [
        ("keys", "default/a%20b"),
        ("redis", "database 0, key name"),
        ("redis", "database 0, key cart"),
        ("metadata", "lost"),
    ] {
        assert!(text.lines().any(|line| line.starts_with(kind) && line.ends_with(name)), "{text}");
    }
    until("status reports the loss", async || cluster.cli().run("status").await.code() == Some(1)).await;
    assert_eq!(cluster.cli().text("kv list --keys-only").await, "a b\n");

    let (backup, points) = (cluster.path("backup"), cluster.path("points"));
    cluster.cli().run(&format!("backup {backup}")).await.expect(3, &["lacks 4 keys"]);
    cluster.flotilla(3, &["restore-point", "record", &points, "--count", "2", "--every", "1s"]).await;
    let restored = Cluster::start(one_node()).await;
    restored.cli().run(&format!("restore {points} --at latest")).await.expect(0, &["lacks 4 keys"]);
    assert_eq!(restored.cli().text("kv list --keys-only").await, "");
    assert_file(&restored.api(1), "kept", &photo).await;

    assert!(cluster.cli().text("damage give-up --yes").await.ends_with("3 items are given up\n"));
    assert_eq!(client.get("a b").await.expect("it is read"), None);
    assert_eq!(redis.call("KEYS *").await, "kept");
    assert_eq!((redis.integer("HSET cart new 1").await, redis.integer("HLEN cart").await), (1, 1));
    assert_eq!(list().await.lines().count(), 2);
    cluster.flotilla(0, "damage give-up --kind metadata --yes").await;
    cluster.flotilla(0, "damage list").await;
    until("status is content", async || cluster.cli().run("status").await.code() == Some(0)).await;
    node.get("/v1/files/photos/lost").await.expect(404);
    assert_file(&node, "kept", &photo).await;
}

/// A restore brings lost values back, leaves the keys that are intact, and deletes a lost one that the backup lacks only on request.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_replaces_lost_values() {
    let cluster = Cluster::start(one_node().with(&["value_memory_bytes_max=1"])).await;
    let client = cluster.patient_client().await;
    let doomed = ["first", "second", "later"];
    let intact = client.put("intact", "1").await.expect("it is written");
    let backup = cluster.path("backup");
    for key in doomed {
        if key == "later" {
            cluster.cli().text(&format!("backup {backup}")).await;
        }
        client.put(key, key.repeat(40)).await.expect("it is written");
    }
    for key in doomed {
        until("the value is on disk", async || damage_value(&cluster, 1, key.repeat(40).as_bytes())).await;
    }
    // Only now, because the first damage that the node meets has it move the other values.
    for key in doomed {
        let path = format!("/v1/kv/{key}?timeout=200");
        until("a read meets the damage", async || cluster.api(1).get(&path).await.status == 500).await;
    }
    let restore = async |options: &str| {
        cluster.cli().run(&format!("restore {backup} --timeout 3s --yes {options}")).await
    };
    restore("--space default --key first --into-existing")
        .await
        .expect(0, &["0 created, 1 changed", "1 values in the space default that cannot be read"]);
    restore("--into-existing")
        .await
        .expect(0, &["space default: 0 created, 1 changed (240 B), 0 deleted, 2 unchanged"]);
    for key in ["first", "second"] {
        assert_eq!(client.get(key).await.expect("it is read").expect("it exists").bytes, key.repeat(40));
    }
    assert_eq!(cluster.cli().text("kv list --keys-only").await, "first\nintact\nlater\nsecond\n");
    restore("--space default --replace").await.expect(0, &["0 changed, 1 deleted, 3 unchanged"]);
    assert_eq!(client.get("later").await.expect("it is read"), None);
    assert_eq!(client.get("intact").await.expect("it is read").expect("it exists").version, intact.version);
    cluster.flotilla(0, "damage list").await;
}

/// Redis' `DEL` and `FLUSHDB` remove keys whose values are lost, also before anything has met the damage.
#[tokio::test(flavor = "multi_thread")]
async fn redis_removes_keys_with_lost_values() {
    let (cluster, ports) = start_redis(one_node().with(&["value_memory_bytes_max=1"])).await;
    let mut redis = RedisConnection::open(&ports.address(0)).await;
    let doomed = ["first", "second", "field"].map(|word| word.repeat(40));
    assert_eq!(redis.call(&format!("MSET first {} second {} intact 1", doomed[0], doomed[1])).await, "+OK");
    assert_eq!(redis.integer(&format!("HSET cart lost {}", doomed[2])).await, 1);
    for value in &doomed {
        until("the value is on disk", async || damage_value(&cluster, 1, value.as_bytes())).await;
    }
    assert_eq!(redis.integer("DEL first intact absent").await, 2);
    assert_eq!(redis.call("FLUSHDB").await, "+OK");
    assert_eq!(redis.integer("DBSIZE").await, 0);
    cluster.flotilla(0, "damage list").await;
}

/// A lost part of a value that was never committed goes without the Redis key that it was meant for.
#[tokio::test(flavor = "multi_thread")]
async fn lost_garbage_costs_no_redis_key() {
    let (cluster, ports) = start_redis(one_node().with(&["value_memory_bytes_max=1"])).await;
    let (records, mut redis) =
        (cluster.patient_client().await.space("redis"), RedisConnection::open(&ports.address(0)).await);
    assert_eq!(redis.integer("HSET cart kept 1").await, 1);
    let stored = records.scan(client::Range::default()).collect(2).await.expect("the head and its item");
    let collection = &stored[1].key[..stored[0].key.len() + 9];
    let (part, doomed) = ([collection, b"v12345678\0\0"].concat(), content(3, 200));
    records
        .put([b"xeeeeeeeeeeee", &collection[6..], b"v12345678"].concat(), "")
        .await
        .expect("the marker is written");
    records.put(part, &doomed).await.expect("the part is written");
    until("the value is on disk", async || damage_value(&cluster, 1, &doomed)).await;
    until("a read meets the damage", async || {
        cluster.api(1).get("/v1/spaces/redis/kv?timeout=500").await.status == 500
    })
    .await;
    assert!(cluster.cli().text("damage give-up --yes").await.ends_with("1 items are given up\n"));
    assert_eq!(redis.call("HGET cart kept").await, "1");
}
