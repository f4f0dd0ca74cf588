//! Nodes on small disks that fill up: they still read and delete, restart without free space, accept writes again once space
//! is free, and lose no acknowledged write.
//!
//! The disks are in-memory file systems, mounted where only the nodes see them. If mounting is not permitted, the tests say
//! so and skip.

use crate::support::{ClusterExt, RunExt, one_node, until};
use reqwest::Method;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tests::{Cluster, Shape, SmallDisks, TEST_TIMEOUT, eventually, run};
use tokio::time::Instant;

const KIB: usize = 1 << 10;

/// What the writes of these tests put, each value of its own.
const VALUE_BYTES: usize = 300 * KIB;

/// The message of a skipped test.
const SKIPPED: &str = "skipped: a small disk cannot be mounted here";

/// The pause before another try.
const PACE: Duration = Duration::from_millis(100);

/// What was acknowledged, by key.
#[derive(Default)]
struct Known(BTreeMap<String, Vec<u8>>);

fn value(key: &str, length: usize) -> Vec<u8> {
    key.bytes().cycle().take(length).collect()
}

async fn ask(cluster: &Cluster, method: Method, key: &str, body: &[u8]) -> Option<(u16, Value)> {
    let reply = cluster.api(1).try_send(&format!("{method} /v1/kv/{key}?timeout=8000"), body).await?;
    Some((reply.status, reply.json_or_null()))
}

impl Known {
    /// Puts a value and notes it where it was acknowledged.
    async fn put(&mut self, cluster: &Cluster, key: &str, length: usize) -> Option<(u16, Value)> {
        let body = value(key, length);
        let answer = ask(cluster, Method::PUT, key, &body).await;
        match answer.as_ref().map(|(status, _)| *status) {
            Some(200 | 201 | 204) => drop(self.0.insert(key.into(), body)),
            // It may stand or not.
            Some(507) => {}
            _ => drop(self.0.remove(key)),
        }
        answer
    }

    /// Puts values until they are rejected; returns how many are stored.
    async fn fill(&mut self, cluster: &Cluster, name: &str) -> usize {
        for number in 0..10_000 {
            match self.put(cluster, &format!("{name}-{number}"), VALUE_BYTES).await {
                Some((200 | 201 | 204, _)) => {}
                Some((507, problem)) => {
                    assert_eq!(
                        (&problem["code"], &problem["outcome"]),
                        (&"insufficient_storage".into(), &"none".into())
                    );
                    let detail = problem["detail"].as_str().expect("a text");
                    assert!(detail.contains("disk is full"), "{detail}");
                    return number;
                }
                other => panic!("{name}-{number}: {other:?}\n{}", cluster.nodes()[0].log_end()),
            }
        }
        panic!("the disk does not fill");
    }

    async fn delete(&mut self, cluster: &Cluster, key: &str) {
        let answer = ask(cluster, Method::DELETE, key, b"").await;
        assert!(matches!(answer, Some((204, _))), "{key}: {answer:?}\n{}", cluster.nodes()[0].log_end());
        self.0.remove(key);
    }

    /// All that was acknowledged is there, as it was.
    async fn check(&self, cluster: &Cluster) {
        for (key, value) in &self.0 {
            assert!(
                cluster.api(1).get(&format!("/v1/kv/{key}")).await.expect(200).body == *value,
                "{key} is another"
            );
        }
    }

    /// Waits until the cluster accepts new data.
    async fn taken_again(&mut self, cluster: &Cluster, key: &str) {
        self.put_until(cluster, key, |status| status < 300).await;
    }

    /// Puts values until a response status satisfies `is_awaited`.
    async fn put_until(&mut self, cluster: &Cluster, key: &str, is_awaited: impl Fn(u16) -> bool) {
        let until = Instant::now() + TEST_TIMEOUT;
        for number in 0.. {
            let answer = self.put(cluster, &format!("{key}-{number}"), VALUE_BYTES).await;
            if answer.as_ref().is_some_and(|(status, _)| is_awaited(*status)) {
                return;
            }
            assert!(Instant::now() < until, "{key}: {answer:?}\n{}", cluster.nodes()[0].log_end());
            tokio::time::sleep(PACE).await;
        }
    }
}

/// A node fills its 48 MiB disk repeatedly: reads and deletes work, commands report the problem at once, the node restarts,
/// and after enough deletes it accepts new data without intervention.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_fills_its_disk() {
    let Some(disks) = SmallDisks::mount(&["n1"], 48) else { return println!("{SKIPPED}") };
    let mut cluster = Cluster::start(Shape { program: disks.program(), ..one_node() }).await;
    let mut known = Known::default();
    for round in 0..3 {
        let count = known.fill(&cluster, &format!("r{round}")).await;
        assert!(count >= 20, "round {round}: {count} values");
        known.check(&cluster).await;
        // A snapshot moves values from the log to files, after which a little more fits.
        for refill in 0.. {
            let put = cluster.cli().run(&["kv", "put", "more", "than there is room for"]).await;
            let status = cluster.nodes()[0].get_json("/v1/status").await.expect("a status");
            let refusal = status["refuses_data"][0].as_str();
            if put.code() != Some(0) && refusal.is_some_and(|why| why.contains("disk is full")) {
                put.expect(1, &["disk is full at /"]);
                break;
            }
            assert!(refill < 20, "the disk never stays full: {status}");
            known.fill(&cluster, &format!("r{round}-{refill}")).await;
        }
        if round == 1 {
            cluster.node(1).kill().await;
            cluster.start_all().await;
            known.check(&cluster).await;
        }
        let keys: Vec<String> = known.0.keys().cloned().collect();
        for key in &keys[..keys.len() * 3 / 4] {
            known.delete(&cluster, key).await;
        }
        known.taken_again(&cluster, &format!("again{round}")).await;
        known.check(&cluster).await;
    }
}

/// Another program fills the disk completely: the node reads, deletes and restarts, and accepts new data once space is free.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_survives_another_program_filling_its_disk() {
    let Some(disks) = SmallDisks::mount(&["n1"], 64) else { return println!("{SKIPPED}") };
    let mut cluster = Cluster::start(Shape { program: disks.program(), ..one_node() }).await;
    let mut known = Known::default();
    for number in 0..20 {
        let answer = known.put(&cluster, &format!("k{number}"), VALUE_BYTES).await;
        assert!(matches!(answer, Some((201, _))), "{answer:?}");
    }
    let filling = disks.fill("n1/filling");
    known.put_until(&cluster, "late", |status| status == 507).await;
    known.check(&cluster).await;
    known.delete(&cluster, "k0").await;
    cluster.node(1).kill().await;
    disks.fill("n1/rest");
    cluster.start_all().await;
    known.check(&cluster).await;
    known.delete(&cluster, "k1").await;
    fs::remove_file(filling).expect("a file of the test's own");
    known.taken_again(&cluster, "again").await;
    known.check(&cluster).await;
}

/// Another program takes the inodes: the node warns, then refuses new data by that name, still reads, deletes, begins new log
/// segments and restarts, and accepts new data once inodes are free.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_survives_without_inodes() {
    let Some(disks) = SmallDisks::mount(&["n1"], 512) else { return println!("{SKIPPED}") };
    let mut cluster = Cluster::start(Shape { program: disks.program(), ..one_node() }).await;
    let (mut known, address) = (Known::default(), cluster.nodes()[0].http().to_owned());
    let most = disks.take_inodes("n1/most", 200);
    until("the log warns", async || cluster.nodes()[0].log().contains("running out of inodes")).await;
    for command in ["status", "doctor"] {
        let ended = run([command, "--nodes", &address]).await;
        assert!(String::from_utf8_lossy(&ended.stdout).contains("running out of inodes"), "{ended:?}");
    }
    assert!(cluster.api(1).page("/metrics").await.contains("flotilla_disk_low 1"));
    for number in 0..20 {
        let answer = known.put(&cluster, &format!("k{number}"), VALUE_BYTES).await;
        assert!(matches!(answer, Some((201, _))), "{answer:?}");
    }
    disks.take_inodes("n1/all", 0);
    known.put_until(&cluster, "late", |status| status == 507).await;
    let refusal = known.put(&cluster, "more", 1).await.expect("an answer");
    assert!(refusal.0 == 507 && refusal.1["detail"].to_string().contains("inodes are left"), "{refusal:?}");
    for round in 0..2 {
        known.check(&cluster).await;
        known.delete(&cluster, &format!("k{round}")).await;
        cluster.node(1).kill().await;
        // It takes whatever the node has released.
        fs::remove_file(most.join(format!("{}", 200 + round))).expect("a file of the test's own");
        disks.take_inodes(&format!("n1/rest{round}"), 0);
        cluster.start_all().await;
    }
    known.delete(&cluster, "k2").await;
    fs::remove_dir_all(most).expect("a folder of the test's own");
    known.taken_again(&cluster, "again").await;
    known.check(&cluster).await;
}

/// Three nodes fill a shared disk: none takes another's reserve, so all still read, delete and recover.
#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_fill_one_disk() {
    let Some(disks) = SmallDisks::mount(&[""], 160) else { return println!("{SKIPPED}") };
    let cluster = Cluster::start(Shape { program: disks.program(), ..Shape::default() }).await;
    let mut known = Known::default();
    let count = known.fill(&cluster, "k").await;
    assert!(count >= 20, "{count} values");
    known.check(&cluster).await;
    let keys: Vec<String> = known.0.keys().cloned().collect();
    for key in &keys[..keys.len() * 3 / 4] {
        known.delete(&cluster, key).await;
    }
    known.taken_again(&cluster, "again").await;
    known.check(&cluster).await;
}

/// Writes values of many lengths, one after the other, until `done`; counts them in `taken`.
async fn write(cluster: &Cluster, writer: usize, done: &AtomicBool, taken: &AtomicU64) -> Known {
    let mut known = Known::default();
    for number in 0.. {
        if done.load(Ordering::Relaxed) {
            break;
        }
        let length = 1 + (number * 7_919 + writer * 977) % VALUE_BYTES;
        let answer = known.put(cluster, &format!("w{writer}-{number}"), length).await;
        match answer {
            Some((200..300, _)) => drop(taken.fetch_add(1, Ordering::Relaxed)),
            _ => tokio::time::sleep(PACE).await,
        }
    }
    known
}

/// While four writers run, another program repeatedly fills and frees the disk; every acknowledged write survives.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_while_the_disk_fills_and_empties() {
    let Some(disks) = SmallDisks::mount(&["n1"], 96) else { return println!("{SKIPPED}") };
    let cluster = Cluster::start(Shape { program: disks.program(), ..one_node() }).await;
    let (done, taken) = (AtomicBool::new(false), [const { AtomicU64::new(0) }; 4]);
    let counts = || taken.each_ref().map(|taken| taken.load(Ordering::Relaxed));
    let filling = async {
        let mut known = Known::default();
        for round in 0..3 {
            let before = counts();
            eventually("each writer has written", || {
                let have_written = counts().iter().zip(before).all(|(now, before)| *now > before);
                std::future::ready(have_written.then_some(()))
            })
            .await;
            let filling = disks.fill("n1/filling");
            known.put_until(&cluster, &format!("full{round}"), |status| status == 507).await;
            fs::remove_file(filling).expect("a file of the test's own");
            for key in known.0.keys().cloned().collect::<Vec<_>>() {
                known.delete(&cluster, &key).await;
            }
        }
        done.store(true, Ordering::Relaxed);
    };
    let writers = [0, 1, 2, 3].map(|writer| write(&cluster, writer, &done, &taken[writer]));
    let [first, second, third, fourth] = writers;
    let (first, second, third, fourth, ()) = tokio::join!(first, second, third, fourth, filling);
    for known in [first, second, third, fourth] {
        assert!(!known.0.is_empty(), "each has written");
        known.check(&cluster).await;
    }
}
