//! Stream jobs on real nodes and workers: their results equal a batch's, across crashes.

use crate::jobs::job_cluster::JobCluster;
use crate::support::{ChildExt, Cli, ClusterExt, ScratchDir, in_time, one_node, until, until_some};
use client::Client;
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use common::task::SpawnBoxed;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;
use tests::{Dice, Shape, rounds};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The seconds of event time that have orders.
const SECONDS: u64 = 400;

/// The least time that a batch of orders takes in the short form, which has fewer and must last as many kills.
const PACE: Duration = Duration::from_millis(250);

/// How much out of order they are written, in seconds.
const DISORDER: u64 = 30;

/// A job's allowed lateness, in seconds. Orders arrive about twenty times faster than their event time, which scales every
/// pause by that factor: until a worker takes over, or until a watch has reported all shards.
const DISORDER_MAX: u64 = 240;

/// What the three jobs have in common.
const JOB: &str = r#"
name = "NAME"
key = "customer"
parts = 2

[window]
time = "at"
size = "15s"
disorder = "DISORDER"

[aggregate]
orders = "count"
total = "sum amount"
amounts = "distinct amount"
last = "last id"
"#;

/// Orders in arrival order, each slightly early or late.
fn orders(dice: &mut Dice, per_second: u64) -> Vec<Value> {
    let order = |id| {
        let at = 1_900_000_000 + id / per_second;
        let order = json!({
            "id": id,
            "at": at,
            "customer": format!("c{}", dice.within(0..5)),
            "amount": dice.within(0..1_000) as f64 / 100.0,
        });
        (at + dice.within(0..DISORDER), order)
    };
    let mut orders: Vec<(u64, Value)> = (0..SECONDS * per_second).map(order).collect();
    orders.sort_indirect_by_key(|(turn, _)| *turn);
    orders.into_iter().map(|(_, order)| order).collect()
}

/// The results of a job by their groups and windows; only those that are complete.
async fn shown(stream: &Cli, job: &str) -> BTreeMap<String, Value> {
    let shown = stream.json(&["show", job, "--limit", "10000"]).await;
    let results = shown["results"].as_array().expect("a list").iter();
    results.filter(|result| result["complete"].is_null()).map(keyed).collect_map()
}

fn keyed(result: &Value) -> (String, Value) {
    let text = |name: &str| result[name].as_str().expect("text").to_owned();
    let mut result = result.clone();
    result.as_object_mut().expect("an object").remove("revision");
    (format!("{}/{}", text("customer"), text("from")), result)
}

/// The values of a job's output keys.
async fn written(client: &Client) -> BTreeMap<String, Value> {
    let records = client.scan(client::Range::prefix("sales/")).collect(usize::MAX).await.expect("listed");
    records.iter().map(|record| keyed(&serde_json::from_slice(&record.value).expect("JSON"))).collect_map()
}

/// Each result that went to a file, which must be there once.
fn lines(folder: &ScratchDir) -> BTreeMap<String, Value> {
    let mut results = BTreeMap::new();
    for part in 0..2 {
        for line in folder.read(&format!("sales.jsonl.{part}")).lines() {
            let (key, result) = keyed(&serde_json::from_str(line).expect("JSON"));
            assert_eq!(results.insert(key.clone(), result), None, "{key} is there once");
        }
    }
    results
}

/// Jobs follow a growing topic, keys and a file while workers are killed at random: each record counts once in every sink,
/// and a stream's results equal those of a batch over the same records.
#[tokio::test(flavor = "multi_thread")]
async fn streams_equal_batches_whoever_dies() {
    let dice = &mut Dice::roll("streams_equal_batches_whoever_dies");
    let site = JobCluster::start_with_pubsub(Shape::default().with_fast_elections()).await;
    let (stream, client, folder) = (&site.cli("stream"), site.cluster.client().await, &site.folder);

    for topic in ["orders", "sales"] {
        site.cluster.api(1).send(&format!("PUT /v1/pubsub/settings/{topic}"), json!({})).await.expect(204);
    }
    let log = folder.join("orders.log");
    folder.write("orders.log", "");
    for (name, source, sink) in [
        ("topic", "topic = \"orders\"", "keys = \"sales/\""),
        ("keys", "keys = \"orders/\"", "topic = \"sales\""),
        ("files", "files = \"orders.log\"", "file = \"sales.jsonl\""),
    ] {
        let job = JOB.replace("NAME", name).replace("DISORDER", &format!("{DISORDER_MAX}s"));
        let job = format!("{job}\n[source]\n{source}\n[sink]\n{sink}\n");
        folder.write(&format!("{name}.toml"), job);
        stream.text(&["run", &folder.path(&format!("{name}.toml"))]).await;
    }

    let per_second = rounds(3, 1);
    let orders = orders(dice, per_second);
    let write = async {
        for some in orders.chunks(rounds(20, 7)) {
            let text: String = some.iter().map(|order| format!("{order}\n")).collect();
            let mut file = std::fs::OpenOptions::new().append(true).open(&log).expect("it is there");
            std::io::Write::write_all(&mut file, text.as_bytes()).expect("it can be written");
            let mut writes = JoinSet::new();
            for order in some.iter().cloned() {
                let client = client.clone();
                writes.spawn_boxed(async move {
                    let (key, order) = (format!("orders/{}", order["id"]), order.to_string());
                    client.put(&key, &order).await.expect("written");
                    client.publish("orders", &order, Some(&key)).await.expect("published");
                });
            }
            tokio::join!(writes.join_all(), sleep(rounds(Duration::ZERO, PACE)));
        }
    };
    let worker = |number: u64| site.worker(&format!("w{number}"), 6);
    let mut workers = [worker(0), worker(1)];
    // The streams fill one worker's slots, so the batches below need the other: every kill must be followed by its restart.
    let mut write = pin!(write);
    for name in 2.. {
        if timeout(Duration::from_millis(dice.within(300..3_000)), &mut write).await.is_ok() {
            break;
        }
        let one = usize::try_from(dice.within(0..2)).expect("it is small");
        workers[one].kill().await.expect("a child of ours can be killed");
        workers[one] = worker(name);
    }

    let listed = stream.text("list").await;
    if listed.contains(" late") || listed.contains("missing") {
        let mut late = String::new();
        for name in ["topic", "keys", "files"] {
            late += &stream.text(&["show", name, "--late"]).await;
        }
        panic!("{listed}{late}");
    }

    // The same descriptions over what lies there.
    for name in ["topic", "keys", "files"] {
        let text = folder.read(&format!("{name}.toml"));
        let (text, _) = text.split_once("[sink]").expect("it has a sink");
        let text = text.replace(&format!("\"{name}\""), &format!("\"{name}-batch\""));
        folder.write("batch.toml", text);
        stream.text(&["run", "--batch", &folder.path("batch.toml")]).await;
    }
    let expected = shown(stream, "topic-batch").await;
    let count: u64 = expected.values().filter_map(|result| result["orders"].as_u64()).sum();
    assert_eq!(count, SECONDS * per_second);
    for name in ["keys-batch", "files-batch"] {
        assert_eq!(shown(stream, name).await, expected, "{name}");
    }
    // The last windows wait for later records, which do not come.
    let last = 1_900_000_000 + SECONDS - DISORDER - DISORDER_MAX;
    let is_over = |result: &Value| {
        let until: String = result["until"].as_str().expect("text").to_owned();
        until < rfc3339(last)
    };
    let over: BTreeMap<String, Value> =
        expected.into_iter().filter(|(_, result)| is_over(result)).collect_map();
    assert!(over.len() > 20, "{}", over.len());
    let all_of = |found: &BTreeMap<String, Value>| over.keys().all(|key| found.contains_key(key));
    let only = |found: BTreeMap<String, Value>| -> BTreeMap<String, Value> {
        found.into_iter().filter(|(_, result)| is_over(result)).collect_map()
    };
    let keys = until_some("the keys are written", || async {
        Some(written(&client).await).filter(|found| all_of(found))
    });
    assert_eq!(only(keys.await), over);
    let file =
        until_some("the file is written", || async { Some(lines(folder)).filter(|found| all_of(found)) });
    assert_eq!(only(file.await), over);
    let mut subscription = client.subscribe("sales").from(1);
    let mut received = BTreeMap::new();
    while !all_of(&received) {
        let message = in_time(subscription.next()).await;
        let (key, result) = keyed(&serde_json::from_slice(&message.expect("told").payload).expect("JSON"));
        assert_eq!(received.insert(key.clone(), result), None, "{key} is told once");
    }
    assert_eq!(only(received), over);
}

/// A time of the test's own day, as results have it.
fn rfc3339(seconds: u64) -> String {
    let of_day = seconds % 86_400;
    format!("2030-03-17T{:02}:{:02}:{:02}Z", of_day / 3_600, of_day / 60 % 60, of_day % 60)
}

/// Only the latest runs of a batch are remembered, however often it starts; result keys read like the groups' names.
#[tokio::test(flavor = "multi_thread")]
async fn batches_are_begun_anew() {
    let site = JobCluster::start(one_node()).await;
    let (stream, client) = (&site.cli("stream"), site.cluster.client().await);
    let _worker = site.worker("w0", 6);
    let job = r#"
        name = "words"
        key = "text"
        source = { keys = "words/", format = "text" }
        aggregate = { count = "count" }
        sink = { keys = "counts/" }
    "#;
    site.folder.write("job.toml", job);
    client.put("words/1", "größe").await.expect("written");
    for _ in 0..4 {
        stream.text("run --batch job.toml").await;
    }
    let count = client.get("counts/größe").await.expect("read").expect("it was counted");
    assert_eq!(serde_json::from_slice::<Value>(&count.bytes).expect("JSON")["count"], 1);
    let tasks = site.cluster.nodes()[0].get_json("/v1/work/jobs/stream%2Fwords").await.expect("a list");
    let names: Vec<&Value> =
        tasks.as_array().expect("a list").iter().map(|task| &task["order"]["name"]).collect();
    assert_eq!(names, ["batch-3.0", "batch-4.0"]);
}

/// A job that is stopped with results in flight and restarted at once does not touch the file while another writer has it;
/// afterwards the file has each result once.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_has_one_writer() {
    let site = JobCluster::start(one_node()).await;
    let (stream, client) = (&site.cli("stream"), site.cluster.client().await);
    let _workers = ["w0", "w1"].map(|name| site.worker(name, 6));
    let description = r#"
        name = "count"
        source = { keys = "words/", format = "text" }
        aggregate = { count = "count" }
        sink = { file = "results", when = "changed" }
    "#;
    site.folder.write("job.toml", description);
    let counts = || -> Vec<(u64, u64)> {
        let text = site.folder.read("results");
        let records = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        records
            .filter_map(|records| Some((records["revision"].as_u64()?, records["count"].as_u64()?)))
            .collect()
    };

    stream.text("run job.toml").await;
    client.put("words/1", "to").await.expect("written");
    until("the first result is there", async || counts() == [(1, 1)]).await;
    let writer = std::fs::File::open(site.folder.join("results")).expect("it is there");
    writer.lock().expect("nobody writes there now");
    client.put("words/2", "be").await.expect("written");
    until("the second result is on its way", async || stream.text("show count").await.contains("count=2"))
        .await;
    stream.text("stop count").await;
    stream.text("run job.toml").await;
    until("a worker has it again", async || stream.text("list").await.contains("running")).await;
    assert_eq!(counts(), [(1, 1)], "somebody else writes there");
    drop(writer);
    client.put("words/3", "or").await.expect("written");
    until("all results are there", async || counts() == [(1, 1), (2, 2), (3, 3)]).await;
}

/// Records that are published while a worker is paused for longer than the job's idle time are not late, and real silence still
/// completes their window.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_worker_makes_no_record_late() {
    let site = JobCluster::start_with_pubsub(one_node()).await;
    let (stream, client, api) = (&site.cli("stream"), site.cluster.client().await, site.cluster.api(1));
    api.send("PUT /v1/pubsub/settings/orders", json!({})).await.expect(204);
    let job = r#"
        name = "idle"
        key = "customer"
        source = { topic = "orders" }
        window = { time = "at", size = "1s", idle = "2s" }
        aggregate = { orders = "count" }
    "#;
    site.folder.write("job.toml", job);
    let worker = site.worker("w0", 6);
    stream.text("run job.toml").await;
    let publish = async || {
        let order = json!({"at": 1_900_000_000, "customer": "c"}).to_string();
        client.publish("orders", &order, None).await.expect("published");
    };
    let show = async || api.get("/v1/stream/jobs/idle").await.json();
    // Records keep coming until the pause, so that the source is never silent before it.
    let mut published = 0;
    while show().await["parts"][0]["records"] == 0 {
        assert!(published < 1_000, "the job never starts");
        publish().await;
        published += 1;
        sleep(Duration::from_millis(50)).await;
    }
    worker.signal("STOP");
    sleep(Duration::from_millis(2_500)).await;
    publish().await;
    worker.signal("CONT");
    let result =
        until_some("the window completes", || async { shown(stream, "idle").await.into_values().next() });
    assert_eq!(result.await["orders"], published + 1, "{}", show().await);
}
