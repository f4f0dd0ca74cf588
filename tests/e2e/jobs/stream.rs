//! Stream jobs on real nodes and workers: their results equal a batch's, across crashes.

use client::Client;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tests::{Cluster, Dice, Shape, binary, eventually, http, run};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The number of orders, three per second of event time, and how many are sent concurrently.
const ORDERS: u64 = 1_200;
const AT_ONCE: usize = 20;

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

/// A worker that ends with the test.
fn worker(nodes: &str, folder: &Path, name: u64) -> Child {
    Command::new(binary())
        .args(["worker", "--slots", "6", "--nodes", nodes, "--name", &format!("w{name}")])
        .arg("--folder")
        .arg(folder)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("the binary can be started")
}

/// Orders in arrival order, each slightly early or late.
fn orders(dice: &mut Dice) -> Vec<Value> {
    let order = |id| {
        let at = 1_900_000_000 + id / 3;
        let order = json!({
            "id": id,
            "at": at,
            "customer": format!("c{}", dice.within(0..5)),
            "amount": dice.within(0..1_000) as f64 / 100.0,
        });
        (at + dice.within(0..DISORDER), order)
    };
    let mut orders: Vec<(u64, Value)> = (0..ORDERS).map(order).collect();
    orders.sort_by_key(|(turn, _)| *turn);
    orders.into_iter().map(|(_, order)| order).collect()
}

/// Runs `flotilla stream` with `args`, which must go well.
async fn stream(nodes: &str, args: &[&str]) -> String {
    let ran = run([&["stream", "--nodes", nodes], args].concat()).await;
    assert_eq!(ran.code(), Some(0), "{args:?}: {}", ran.stderr);
    String::from_utf8(ran.stdout).expect("text")
}

/// The results of a job by their groups and windows; only those that are complete.
async fn shown(nodes: &str, job: &str) -> BTreeMap<String, Value> {
    let text = stream(nodes, &["show", job, "--limit", "10000", "--output", "json"]).await;
    let shown: Value = serde_json::from_str(&text).expect("JSON");
    let results = shown["results"].as_array().expect("a list").iter();
    results.filter(|result| result["complete"].is_null()).map(keyed).collect()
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
    records.iter().map(|record| keyed(&serde_json::from_slice(&record.value).expect("JSON"))).collect()
}

/// Each result that went to a file, which must be there once.
fn lines(folder: &Path) -> BTreeMap<String, Value> {
    let mut results = BTreeMap::new();
    for part in 0..2 {
        let text = std::fs::read_to_string(folder.join(format!("sales.jsonl.{part}"))).unwrap_or_default();
        for line in text.lines() {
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
    let settings = ["services.pubsub.enabled=true", "services.pubsub.listen=none=127.0.0.1:1"];
    let mut shape = Shape::default().with_fast_elections();
    shape.settings.extend(settings.map(str::to_owned));
    let cluster = Cluster::start(shape).await;
    let nodes = &cluster.seeds().join(",");
    let client = Client::connect(cluster.seeds()).await.expect("connected");
    let scratch = tempfile::tempdir().expect("a directory");
    let folder = scratch.path();

    for topic in ["orders", "sales"] {
        let setting = format!("http://{}/v1/pubsub/settings/{topic}", cluster.nodes()[0].http());
        let kept = http().put(setting).header("Content-Type", "application/json").body("{}").send().await;
        assert_eq!(kept.expect("answered").status(), 204);
    }
    let log = folder.join("orders.log");
    std::fs::write(&log, "").expect("the directory can be written");
    for (name, source, sink) in [
        ("topic", "topic = \"orders\"", "keys = \"sales/\""),
        ("keys", "keys = \"orders/\"", "topic = \"sales\""),
        ("files", "files = \"orders.log\"", "file = \"sales.jsonl\""),
    ] {
        let job = JOB.replace("NAME", name).replace("DISORDER", &format!("{DISORDER_MAX}s"));
        let job = format!("{job}\n[source]\n{source}\n[sink]\n{sink}\n");
        std::fs::write(folder.join(format!("{name}.toml")), job).expect("the directory can be written");
        let file = folder.join(format!("{name}.toml"));
        stream(nodes, &["run", file.to_str().expect("an ASCII path")]).await;
    }

    let orders = orders(dice);
    let write = async {
        for some in orders.chunks(AT_ONCE) {
            let text: String = some.iter().map(|order| format!("{order}\n")).collect();
            let mut file = std::fs::OpenOptions::new().append(true).open(&log).expect("it is there");
            std::io::Write::write_all(&mut file, text.as_bytes()).expect("it can be written");
            let mut writes = JoinSet::new();
            for order in some.iter().cloned() {
                let client = client.clone();
                writes.spawn(async move {
                    let (key, order) = (format!("orders/{}", order["id"]), order.to_string());
                    client.put(&key, &order).await.expect("written");
                    client.publish("orders", &order, Some(&key)).await.expect("published");
                });
            }
            writes.join_all().await;
        }
    };
    let mut workers: Vec<Child> = (0..2).map(|name| worker(nodes, folder, name)).collect();
    let kill = async {
        for name in 2.. {
            sleep(Duration::from_millis(dice.within(300..3_000))).await;
            let one = usize::try_from(dice.within(0..2)).expect("it is small");
            workers[one].kill().await.expect("a child of ours can be killed");
            workers[one] = worker(nodes, folder, name);
        }
    };
    tokio::select! {
        () = write => {}
        () = kill => {}
    }

    let listed = stream(nodes, &["list"]).await;
    if listed.contains(" late") || listed.contains("missing") {
        let mut late = String::new();
        for name in ["topic", "keys", "files"] {
            late += &stream(nodes, &["show", name, "--late"]).await;
        }
        panic!("{listed}{late}");
    }

    // The same descriptions over what lies there.
    for name in ["topic", "keys", "files"] {
        let (from, to) = (folder.join(format!("{name}.toml")), folder.join(format!("{name}-batch.toml")));
        let text = std::fs::read_to_string(from).expect("it is there");
        let (text, _) = text.split_once("[sink]").expect("it has a sink");
        let text = text.replace(&format!("\"{name}\""), &format!("\"{name}-batch\""));
        std::fs::write(&to, text).expect("the directory can be written");
        stream(nodes, &["run", "--batch", to.to_str().expect("an ASCII path")]).await;
    }
    let expected = shown(nodes, "topic-batch").await;
    let count: u64 = expected.values().filter_map(|result| result["orders"].as_u64()).sum();
    assert_eq!(count, ORDERS);
    for name in ["keys-batch", "files-batch"] {
        assert_eq!(shown(nodes, name).await, expected, "{name}");
    }
    // The last windows wait for later records, which do not come.
    let last = 1_900_000_000 + ORDERS / 3 - DISORDER - DISORDER_MAX;
    let is_over = |result: &Value| {
        let until: String = result["until"].as_str().expect("text").to_owned();
        until < rfc3339(last)
    };
    let over: BTreeMap<String, Value> = expected.into_iter().filter(|(_, result)| is_over(result)).collect();
    assert!(over.len() > 20, "{}", over.len());
    let all_of = |found: &BTreeMap<String, Value>| over.keys().all(|key| found.contains_key(key));
    let only = |found: BTreeMap<String, Value>| -> BTreeMap<String, Value> {
        found.into_iter().filter(|(_, result)| is_over(result)).collect()
    };
    let keys = eventually("the keys are written", || async {
        Some(written(&client).await).filter(|found| all_of(found))
    });
    assert_eq!(only(keys.await), over);
    let file =
        eventually("the file is written", || async { Some(lines(folder)).filter(|found| all_of(found)) });
    assert_eq!(only(file.await), over);
    let mut subscription = client.subscribe("sales").from(1);
    let mut received = BTreeMap::new();
    while !all_of(&received) {
        let message =
            tokio::time::timeout(tests::TEST_TIMEOUT, subscription.next()).await.expect("told in time");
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
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    let nodes = &cluster.seeds()[0];
    let client = Client::connect(cluster.seeds()).await.expect("connected");
    let scratch = tempfile::tempdir().expect("a directory");
    let _worker = worker(nodes, scratch.path(), 0);
    let file = scratch.path().join("words.toml");
    let job = r#"
        name = "words"
        key = "text"
        source = { keys = "words/", format = "text" }
        aggregate = { count = "count" }
        sink = { keys = "counts/" }
    "#;
    std::fs::write(&file, job).expect("the directory can be written");
    client.put("words/1", "größe").await.expect("written");
    for _ in 0..4 {
        stream(nodes, &["run", "--batch", file.to_str().expect("an ASCII path")]).await;
    }
    let count = client.get("counts/größe").await.expect("read").expect("it was counted");
    assert_eq!(serde_json::from_slice::<Value>(&count.bytes).expect("JSON")["count"], 1);
    let tasks = cluster.nodes()[0].get_json("/v1/work/jobs/stream%2Fwords").await.expect("a list");
    let names: Vec<&Value> =
        tasks.as_array().expect("a list").iter().map(|task| &task["order"]["name"]).collect();
    assert_eq!(names, ["batch-3.0", "batch-4.0"]);
}

/// A job that is stopped with results in flight and restarted at once does not touch the file while another writer has it;
/// afterwards the file has each result once.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_has_one_writer() {
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    let nodes = &cluster.seeds()[0];
    let client = Client::connect(cluster.seeds()).await.expect("connected");
    let scratch = tempfile::tempdir().expect("a directory");
    let _workers = [0, 1].map(|name| worker(nodes, scratch.path(), name));
    let (job, results) = (scratch.path().join("count.toml"), scratch.path().join("results"));
    let description = r#"
        name = "count"
        source = { keys = "words/", format = "text" }
        aggregate = { count = "count" }
        sink = { file = "results", when = "changed" }
    "#;
    std::fs::write(&job, description).expect("the directory can be written");
    let begin = ["run", job.to_str().expect("an ASCII path")];
    let counts = || -> Vec<(u64, u64)> {
        let text = std::fs::read_to_string(&results).unwrap_or_default();
        let records = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        records
            .filter_map(|records| Some((records["revision"].as_u64()?, records["count"].as_u64()?)))
            .collect()
    };

    stream(nodes, &begin).await;
    client.put("words/1", "to").await.expect("written");
    eventually("the first result is there", || async { (counts() == [(1, 1)]).then_some(()) }).await;
    let writer = std::fs::File::open(&results).expect("it is there");
    writer.lock().expect("nobody writes there now");
    client.put("words/2", "be").await.expect("written");
    eventually("the second result is on its way", || async {
        stream(nodes, &["show", "count"]).await.contains("count=2").then_some(())
    })
    .await;
    stream(nodes, &["stop", "count"]).await;
    stream(nodes, &begin).await;
    eventually("a worker has it again", || async {
        stream(nodes, &["list"]).await.contains("running").then_some(())
    })
    .await;
    assert_eq!(counts(), [(1, 1)], "somebody else writes there");
    drop(writer);
    client.put("words/3", "or").await.expect("written");
    eventually("all results are there", || async { (counts() == [(1, 1), (2, 2), (3, 3)]).then_some(()) })
        .await;
}

/// Records that are published while a worker is paused for longer than the job's idle time are not late, and real silence still
/// completes their window.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_worker_makes_no_record_late() {
    let settings = ["services.pubsub.enabled=true", "services.pubsub.listen=none=127.0.0.1:1"];
    let settings = settings.map(str::to_owned).into();
    let cluster = Cluster::start(Shape { nodes: 1, settings, ..Shape::default() }).await;
    let nodes = &cluster.seeds()[0];
    let client = Client::connect(cluster.seeds()).await.expect("connected");
    let folder = tempfile::tempdir().expect("a directory");
    let kept = http().put(format!("http://{nodes}/v1/pubsub/settings/orders")).body("{}");
    assert_eq!(kept.header("Content-Type", "application/json").send().await.expect("answered").status(), 204);
    let file = folder.path().join("job.toml");
    let job = r#"
        name = "idle"
        key = "customer"
        source = { topic = "orders" }
        window = { time = "at", size = "1s", idle = "2s" }
        aggregate = { orders = "count" }
    "#;
    std::fs::write(&file, job).expect("the directory can be written");
    let worker = worker(nodes, folder.path(), 0);
    let signal = async |name: &str| {
        let id = worker.id().expect("it runs").to_string();
        assert!(
            Command::new("kill").args([name, &id]).status().await.expect("kill can be started").success()
        );
    };
    stream(nodes, &["run", file.to_str().expect("an ASCII path")]).await;
    let publish = async || {
        let order = json!({"at": 1_900_000_000, "customer": "c"}).to_string();
        client.publish("orders", &order, None).await.expect("published");
    };
    let show = async || -> Value {
        let answer =
            http().get(format!("http://{nodes}/v1/stream/jobs/idle")).send().await.expect("answered");
        serde_json::from_slice(&answer.bytes().await.expect("a body")).expect("JSON")
    };
    // Records keep coming until the pause, so that the source is never silent before it.
    let mut published = 0;
    while show().await["parts"][0]["records"] == 0 {
        assert!(published < 1_000, "the job never starts");
        publish().await;
        published += 1;
        sleep(Duration::from_millis(50)).await;
    }
    signal("-STOP").await;
    sleep(Duration::from_millis(2_500)).await;
    publish().await;
    signal("-CONT").await;
    let result =
        eventually("the window completes", || async { shown(nodes, "idle").await.into_values().next() });
    assert_eq!(result.await["orders"], published + 1, "{}", show().await);
}
