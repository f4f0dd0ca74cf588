//! Schedules on real nodes: each due run happens once, whichever nodes crash at that moment.

use crate::jobs::job_cluster::JobCluster;
use crate::support::{
    Api, ClusterExt, NodeExt, Payload as _, Reply, RunExt, one_node, output, until, until_some,
};
use client::Range;
use common::btree::CollectBTree;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tests::{Cluster, Shape, WallClock, eventually, rounds};
mod commands;

/// Asks any node that answers.
async fn ask(cluster: &Cluster, method: &str, path: &str, body: Value) -> Value {
    until_some(&format!("{method} {path} is answered"), || async {
        for node in cluster.seeds() {
            let request = Api::new(&node).request(&format!("{method} /v1/schedule/{path}"));
            let reply = Reply::try_fetch(body.clone().attach(request).timeout(Duration::from_secs(5))).await;
            if let Some(reply) = reply.ok().filter(Reply::is_success) {
                return Some(reply.json());
            }
        }
        None
    })
    .await
}

/// The runs whose program has begun, in the order in which they did.
fn begun(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines().filter_map(|line| line.rsplit('/').next()).map(str::to_owned).collect()
}

/// While leaders crash in turn, a program that is due every second runs exactly once for each second.
#[tokio::test(flavor = "multi_thread")]
async fn each_due_time_runs_once_across_leader_crashes() {
    let site = JobCluster::start(Shape::default().with_fast_elections()).await;
    let (file, _worker) = (site.folder.join("begun"), site.worker("one", 4));
    let mut cluster = site.cluster;
    let script = format!("echo $FLOTILLA_JOB >>{}", file.display());
    let schedule = json!({
        "when": {"every_ms": 1000}, "do": {"program": {"command": ["sh", "-c", script]}},
        "overlap": "allow", "missed": "all", "keep": 1000,
    });
    ask(&cluster, "PUT", "each", schedule).await;
    for _ in 0..rounds(5, 3) {
        let before = begun(&file).len();
        eventually("something is due", || async { (begun(&file).len() > before).then_some(()) }).await;
        let node = cluster.kill_leader(1).await;
        cluster.node(node).start_and_wait().await;
    }
    ask(&cluster, "POST", "each/pause", Value::Null).await;
    until("all that has begun has ended", async || {
        let known = ask(&cluster, "GET", "each", Value::Null).await;
        known["state"]["runs"].as_array().is_some_and(Vec::is_empty)
    })
    .await;
    let known = ask(&cluster, "GET", "each", Value::Null).await;
    let time = |field: &str| known["state"][field].as_u64().expect("a time");
    let due = (time("decided_ms") - time("since_ms")) / 1000;
    let begun = begun(&file);
    let different: BTreeSet<&String> = begun.iter().collect_set();
    assert_eq!(different.len(), begun.len(), "none runs twice: {begun:?}");
    let ended = ask(&cluster, "GET", "each/runs", Value::Null).await;
    let ended = ended.as_array().expect("a list");
    assert_eq!((ended.len() as u64, ended.iter().find(|run| run["outcome"] != "done")), (due, None));
    assert_eq!(begun.len() as u64, due);
}

/// A run that replaces another starts only after that one has ended completely, however long it takes.
#[tokio::test(flavor = "multi_thread")]
async fn replaced_runs_end_first() {
    let site = JobCluster::start(Shape::default()).await;
    let (_worker, JobCluster { cluster, folder }) = (site.worker("one", 4), &site);
    let [known, both] = ["known", "both"].map(|name| folder.join(name));
    // Each looks for those before it that live, and has to be killed.
    let script = format!(
        "trap '' TERM; for old in $(cat {0}); do grep -qs ') [^XZ]' /proc/$old/stat && echo $old >>{1}; done; echo $$ >>{0}; sleep 100",
        known.display(),
        both.display()
    );
    let program = json!({"program": {"command": ["sh", "-c", script]}});
    let schedule = json!({"when": {"every_ms": 1000}, "do": program, "overlap": "replace"});
    ask(cluster, "PUT", "next", schedule).await;
    until("some have taken others' places", async || begun(&known).len() > 4).await;
    ask(cluster, "POST", "next/pause", Value::Null).await;
    assert_eq!(std::fs::read_to_string(&both).unwrap_or_default(), "", "two ran at the same time");
}

/// How many batches and transactions the first node has received, apart from its own services'.
async fn asked(cluster: &Cluster) -> u64 {
    let page = cluster.api(1).get("/metrics").await;
    let routes = ["batch\"", "txn\""].into_iter();
    routes
        .flat_map(|route| page.samples("flotilla_http_requests_total{route=\"/v1/spaces/{space}/", route))
        .sum()
}

/// Removing a schedule removes all records of its finished and unfinished runs, with no more requests per run than
/// necessary: four listings and three writes.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_left_of_a_removed_schedule() {
    const RUNS: usize = 40;
    /// What workers and the schedule itself take beside its runs comes to less than two requests for each.
    const REQUESTS_MAX: u64 = 9 * RUNS as u64;
    let site = JobCluster::start(one_node()).await;
    let (_worker, cluster) = (site.worker("one", 4), &site.cluster);
    let client = cluster.client().await;
    let begin = async |script: &str, overlap: &str, runs: usize| {
        let program = json!({"program": {"command": ["sh", "-c", script]}});
        let schedule = json!({"when": {"cron": "@yearly"}, "do": program, "overlap": overlap, "keep": RUNS});
        ask(cluster, "PUT", "gone", schedule).await;
        for _ in 0..runs {
            ask(cluster, "POST", "gone/runs", Value::Null).await;
        }
    };
    let left = async || {
        let mut left = Vec::new();
        for space in ["schedule", "work"] {
            let all = client.space(space).scan(Range::default()).collect(usize::MAX).await.expect("listed");
            left.extend(all.into_iter().map(|found| String::from_utf8_lossy(&found.key).into_owned()));
        }
        left.retain(|key| key.contains("gone"));
        left
    };
    begin("echo said", "allow", RUNS).await;
    until_some("the runs have ended", || async {
        let ended = ask(cluster, "GET", "gone/runs", Value::Null).await;
        (ended.as_array()?.len() == RUNS).then_some(())
    })
    .await;
    begin("sleep 100", "queue", 2).await;
    until("one has begun", async || left().await.iter().any(|key| key.contains("/running/"))).await;
    let before = asked(cluster).await;
    cluster.flotilla(0, "schedule remove gone").await;
    let took = asked(cluster).await - before;
    assert!(took <= REQUESTS_MAX, "{took} requests for {RUNS} runs");
    until("nothing is left", async || left().await.is_empty()).await;
}

/// A schedule's old files are released once they are replaced.
#[tokio::test(flavor = "multi_thread")]
async fn replaced_files_are_released() {
    let cluster = Cluster::start(one_node()).await;
    let client = cluster.client().await;
    let mut digests = Vec::new();
    for text in ["first", "second"] {
        let sent = cluster.api(1).send("POST /v1/work/files/list", text).await.json();
        digests.push(sent["digest"].as_str().expect("a digest").to_owned());
        let program = json!({"program": {"command": ["cat", "list"], "files": [sent]}});
        ask(&cluster, "PUT", "lists", json!({"when": {"cron": "@yearly"}, "do": program})).await;
        let needed = client.space("work").scan(Range::prefix("uses/")).collect(usize::MAX).await;
        let needed =
            needed.expect("listed").into_iter().map(|found| String::from_utf8_lossy(&found.key).into_owned());
        let wanted = format!("uses/{{{}}}/holders/{{schedule/lists}}", digests.last().expect("one was sent"));
        assert_eq!(needed.collect::<Vec<_>>(), [wanted]);
    }
}

/// A schedule follows the nodes' clocks, even if it is created and resumed from a machine whose clock is a day ahead.
#[tokio::test(flavor = "multi_thread")]
async fn schedules_ignore_the_callers_clock() {
    const HOUR_MS: u64 = 3_600_000;
    let cluster = Cluster::start(one_node()).await;
    let clock = WallClock::new(cluster.directory(), "caller");
    clock.set(DAY_MS);
    let ahead = async |words: &[&str]| {
        let mut command = cluster.cli().subcommand("schedule").command(words);
        output(command.envs(clock.program().environment)).await.expect(0, &[]);
    };
    let schedule = json!({"when": {"every_ms": HOUR_MS}, "do": {"program": {"command": ["true"]}}});
    ask(&cluster, "PUT", "here", schedule).await;
    let time = async |name: &str, field: &str| {
        ask(&cluster, "GET", name, Value::Null).await["state"][field].as_u64().expect("a time")
    };
    let now_ms = time("here", "since_ms").await;
    ahead(&["add", "there", "--every", "1h", "--", "true"]).await;
    assert!(time("there", "since_ms").await.abs_diff(now_ms) < HOUR_MS);
    ahead(&["pause", "here"]).await;
    ahead(&["resume", "here"]).await;
    assert!(time("here", "decided_ms").await.abs_diff(now_ms) < HOUR_MS);
}

/// A MapReduce job is done at its time, and the output of each run is in a folder of its own.
#[tokio::test(flavor = "multi_thread")]
async fn jobs_are_done_at_their_time() {
    let site = JobCluster::start(Shape::default()).await;
    let (_worker, JobCluster { cluster, folder }) = (site.worker("one", 4), &site);
    folder.write("text", "to be or\nnot to be\n");
    let job = json!({"map": "words", "reduce": "count", "input": ["text"], "output": "counts", "folder": folder.root()});
    ask(cluster, "PUT", "words", json!({"when": {"every_ms": 1000}, "do": {"mapreduce": job}})).await;
    let ended = until_some("two runs have ended well", || async {
        let ended = ask(cluster, "GET", "words/runs", Value::Null).await;
        let ended = ended.as_array()?.iter().filter(|run| run["outcome"] != "skipped").cloned();
        Some(ended.collect::<Vec<_>>()).filter(|ended| ended.len() > 1)
    })
    .await;
    ask(cluster, "POST", "words/pause", Value::Null).await;
    for run in ended {
        assert_eq!(run["outcome"], "done", "{run}");
        let output = folder.join("counts").join(run["id"].as_str().expect("text"));
        let counts = std::fs::read_to_string(output.join("part-00000")).expect("it was written");
        assert_eq!(counts, "be\t2\nnot\t1\nor\t1\nto\t2\n");
        assert!(output.join("_SUCCESS").exists());
    }
}

const DAY_MS: i64 = 86_400_000;

/// One node whose wall clock the test sets.
async fn node_with_clock() -> (Cluster, WallClock) {
    let mut cluster = Cluster::prepare(&one_node());
    let clock = cluster.shift_clock(1, 0);
    cluster.start_all().await;
    (cluster, clock)
}

/// A schedule whose runs ask the first node for its health.
fn probing(cluster: &Cluster, when: Value, keep: u32) -> Value {
    let request = json!({"request": {"url": format!("http://{}/healthz", cluster.seeds()[0])}});
    json!({"when": when, "do": request, "overlap": "allow", "keep": keep})
}

/// Waits until the latest run of a schedule is done, and was due within an hour of `start_ms + offset_ms`.
async fn runs_on_time(cluster: &Cluster, name: &str, start_ms: i64, offset_ms: i64) {
    let latest = || async { ask(cluster, "GET", &format!("{name}/runs"), Value::Null).await[0].clone() };
    let before = latest().await;
    until_some(&format!("{name} runs with the clock {offset_ms} ms ahead"), || async {
        let run = latest().await;
        let is_on_time = (run["at_ms"].as_i64()? - start_ms - offset_ms).abs() < DAY_MS / 24;
        (run != before && run["outcome"] == "done" && is_on_time).then_some(())
    })
    .await;
}

/// After the only clock was a day ahead, schedules run again at once, also one that was made meanwhile, and retention keeps their new
/// runs rather than those with tomorrow's names.
#[tokio::test(flavor = "multi_thread")]
async fn schedules_resume_after_a_clock_was_ahead() {
    let (mut cluster, clock) = node_with_clock().await;
    let start_ms = ask(&cluster, "GET", "clock/now", Value::Null).await.as_i64().expect("a time");
    let each_second = probing(&cluster, json!({"cron": "* * * * * *"}), 1);
    ask(&cluster, "PUT", "before", each_second.clone()).await;
    runs_on_time(&cluster, "before", start_ms, 0).await;
    for offset_ms in [DAY_MS, 0] {
        // A node that starts accepts its clock at once.
        cluster.node(1).stop().await;
        clock.set(offset_ms);
        cluster.start_all().await;
        ask(&cluster, "PUT", "meanwhile", each_second.clone()).await;
        ask(&cluster, "PUT", "interval", probing(&cluster, json!({"every_ms": 1000}), 1)).await;
        for name in ["before", "meanwhile", "interval"] {
            runs_on_time(&cluster, name, start_ms, offset_ms).await;
        }
    }
}

/// While a running node's only clock steps a day ahead and back, an interval neither runs early nor misses a time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "the agreed time follows each step only after 10 s"]
async fn intervals_ignore_steps_of_a_running_clock() {
    let (cluster, clock) = node_with_clock().await;
    let start_ms = ask(&cluster, "GET", "clock/now", Value::Null).await.as_i64().expect("a time");
    for (name, when) in [
        ("hourly", json!({"every_ms": 3_600_000})),
        ("often", json!({"every_ms": 1000})),
        ("cron", json!({"cron": "* * * * * *"})),
    ] {
        ask(&cluster, "PUT", name, probing(&cluster, when, 1000)).await;
    }
    for offset_ms in [0, DAY_MS, 0] {
        clock.set(offset_ms);
        runs_on_time(&cluster, "often", start_ms, offset_ms).await;
        runs_on_time(&cluster, "cron", start_ms, offset_ms).await;
    }
    assert_eq!(ask(&cluster, "GET", "hourly/runs", Value::Null).await, json!([]));
    let runs = ask(&cluster, "GET", "often/runs", Value::Null).await;
    assert_eq!(runs.as_array().expect("a list").iter().find(|run| run["outcome"] != "done"), None);
}

/// Runs that wait for a worker share one watch on their node, and each is still seen to end.
#[tokio::test(flavor = "multi_thread")]
async fn waiting_runs_share_a_watch() {
    const RUNS: usize = 30;
    let site = JobCluster::start(one_node()).await;
    let cluster = &site.cluster;
    let client = cluster.client().await;
    let program = json!({"program": {"command": ["true"]}});
    let schedule = json!({"when": {"cron": "@yearly"}, "do": program, "keep": RUNS});
    for number in 0..RUNS {
        ask(cluster, "PUT", &format!("s{number}"), schedule.clone()).await;
        ask(cluster, "POST", &format!("s{number}/runs"), Value::Null).await;
    }
    until_some("all runs wait for a worker", || async {
        let queued = client.space("work").scan(Range::prefix("queue/")).collect(usize::MAX).await.ok()?;
        (queued.len() == RUNS).then_some(())
    })
    .await;
    let streams = cluster.api(1).get("/metrics").await.sample("flotilla_http_streams ");
    assert!(streams < RUNS as u64 / 2, "{streams} watches");

    let _worker = site.worker("one", 4);
    for number in 0..RUNS {
        until("the run is done", async || {
            let ended = ask(cluster, "GET", &format!("s{number}/runs"), Value::Null).await;
            ended[0]["outcome"] == "done"
        })
        .await;
    }
}
