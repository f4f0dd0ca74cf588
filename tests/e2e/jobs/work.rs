//! Tasks on real nodes and workers, with crashed and paused workers and misbehaving programs.

mod commands;

use client::{Client, Error};
use serde_json::{Value, json};
use service_work::{TaskSpec, TaskState, WorkClient, WriteFence};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tempfile::TempDir;
use tests::{Cluster, Shape, WallClock, binary, eventually, http, run};
use tokio::process::{Child, Command};

/// A cluster, a folder that programs write to, and workers.
struct Site {
    cluster: Cluster,
    folder: TempDir,
}

impl Site {
    async fn start() -> Self {
        Self::with(&[]).await
    }

    async fn single() -> Self {
        let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
        Self { cluster, folder: tempfile::tempdir().expect("a directory") }
    }

    async fn with(settings: &[&str]) -> Self {
        let mut shape = Shape::default().with_fast_elections();
        shape.settings.extend(settings.iter().map(|setting| (*setting).to_owned()));
        let cluster = Cluster::start(shape).await;
        Self { cluster, folder: tempfile::tempdir().expect("a directory") }
    }

    fn worker(&self, name: &str) -> Child {
        self.worker_with(name, |_| {})
    }

    /// A worker whose command `more` adds to.
    fn worker_with(&self, name: &str, more: impl FnOnce(&mut Command)) -> Child {
        let mut command = Command::new(binary());
        command
            .args(["worker", "--name", name, "--slots", "2", "--nodes", &self.cluster.seeds().join(",")])
            .arg("--folder")
            .arg(self.folder.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true);
        more(&mut command);
        command.spawn().expect("the binary can be started")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}/v1/work/jobs/{path}", self.cluster.nodes()[0].http())
    }

    /// Submits a shell script as a task, with the extra fields in `more`.
    async fn hand_in(&self, job: &str, name: &str, script: &str, more: Value) {
        let mut order = json!({"name": name, "kind": "program", "what": {"command": ["sh", "-c", script]}});
        order.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
        let sent =
            http().post(self.url(job)).body(json!([order]).to_string()).send().await.expect("answered");
        assert_eq!(sent.status(), 204, "{:?}", sent.text().await);
    }

    async fn get(&self, path: &str) -> Option<Value> {
        let answer = http().get(self.url(path)).send().await.ok()?;
        serde_json::from_slice(&answer.bytes().await.ok()?).ok()
    }

    /// Waits until the task is in `state`, and returns it.
    async fn at(&self, job: &str, name: &str, state: &str) -> Value {
        eventually(&format!("{name} is {state}"), || async {
            self.get(&format!("{job}/tasks/{name}")).await.filter(|task| task["state"] == state)
        })
        .await
    }

    async fn post(&self, path: &str) {
        let done = http().post(self.url(path)).send().await.expect("answered");
        assert_eq!(done.status(), 204, "{:?}", done.text().await);
    }

    /// The last attempt's log.
    async fn log(&self, job: &str, name: &str) -> Vec<String> {
        let lines = self.get(&format!("{job}/tasks/{name}/log")).await.expect("a log");
        let lines = lines.as_array().expect("a list").iter();
        lines.map(|line| line["text"].as_str().expect("text").to_owned()).collect()
    }
}

fn lines(path: &Path) -> usize {
    std::fs::read_to_string(path).map_or(0, |text| text.lines().count())
}

async fn signal(id: u32, name: &str) {
    let sent =
        Command::new("kill").args([name, &id.to_string()]).status().await.expect("kill can be started");
    assert!(sent.success());
}

/// A killed worker loses its task to another, which runs it once. So does a paused worker, whose report after it resumes has
/// no effect.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_workers_task_is_done_once() {
    let site = Site::start().await;
    for (job, word) in [("killed", "-KILL"), ("asleep", "-STOP")] {
        let (began, go) = (site.path(&format!("{job}-began")), site.path(&format!("{job}-go")));
        let (began_at, go_at) = (began.display(), go.display());
        // The first attempt waits for a file, and then says that it is done like the second.
        let script = format!(
            "echo $FLOTILLA_WORKER >>{began_at}; test $FLOTILLA_ATTEMPT = 2 || until [ -e {go_at} ]; do sleep 0.1; done; echo done by $FLOTILLA_ATTEMPT"
        );
        let first = site.worker(&format!("{job}-first"));
        site.hand_in(job, "only", &script, json!({})).await;
        eventually("the first attempt begins", || async { (lines(&began) == 1).then_some(()) }).await;
        let id = first.id().expect("it runs");
        signal(id, word).await;
        let mut second = site.worker(&format!("{job}-second"));
        let task = site.at(job, "only", "done").await;
        assert_eq!((task["attempt"].as_u64(), lines(&began)), (Some(2), 2), "{task}");
        std::fs::write(&go, "").expect("the directory can be written");
        if word == "-STOP" {
            signal(id, "-CONT").await;
            // It has noticed once it does something else.
            signal(second.id().expect("it runs"), "-TERM").await;
            assert!(second.wait().await.expect("it can be waited for").success());
            site.hand_in(job, "next", "true", json!({})).await;
            site.at(job, "next", "done").await;
        }
        assert_eq!(site.at(job, "only", "done").await, task);
        assert_eq!(site.log(job, "only").await, ["done by 2"]);
    }
}

/// A worker started before its cluster reports what it waits for, and works once a node responds. Settings that no cluster
/// would accept end it at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_waits_for_its_cluster() {
    let mut site = Site::with(&[]).await;
    site.cluster.kill_all().await;
    let stderr_log = site.path("said");
    let mut early = Command::new(binary());
    early.args(["worker", "--name", "early", "--nodes", &site.cluster.seeds().join(",")]);
    early.arg("--folder").arg(site.folder.path()).stdin(Stdio::null()).kill_on_drop(true);
    early.stderr(std::fs::File::create(&stderr_log).expect("the directory can be written"));
    let mut early = early.spawn().expect("the binary can be started");
    eventually("it says what it waits for", || async {
        let stderr_log = std::fs::read_to_string(&stderr_log).ok()?;
        stderr_log.contains("waits for the cluster").then_some(())
    })
    .await;
    site.cluster.start_all().await;
    site.hand_in("late", "only", "true", json!({})).await;
    site.at("late", "only", "done").await;
    assert_eq!(early.try_wait().expect("it can be waited for"), None, "it goes on");

    let (nodes, file) = (site.cluster.seeds().join(","), stderr_log.to_str().expect("an ASCII path"));
    for (wrong, code) in
        [(["--nodes", "nowhere", "--folder", "."], 2), (["--nodes", &nodes, "--folder", file], 1)]
    {
        let ended = run(["worker"].into_iter().chain(wrong)).await;
        assert_eq!(ended.code(), Some(code), "{wrong:?}: {}", ended.stderr);
    }
}

/// Program output is kept whatever its bytes, exit codes are reported, and programs are attempted as often as requested. A
/// timeout or cancellation ends a program with all its children. Files are delivered where needed, and a task can be rerun.
#[tokio::test(flavor = "multi_thread")]
async fn programs_are_logged_retried_and_stopped() {
    let site = Site::start().await;
    let worker = site.worker("one");
    let url = format!("http://{}/v1/work/files/words/list.txt", site.cluster.nodes()[1].http());
    let sent = http().post(url).body("three\nwords\nhere\n").send().await.expect("answered");
    let sent: Value = serde_json::from_slice(&sent.bytes().await.expect("a body")).expect("JSON");
    let script = r"printf 'out \377\n'; wc -l <words/list.txt; printf 'no end' >&2; pwd >where";
    site.hand_in("a", "said", script, json!({"files": [sent]})).await;
    let task = site.at("a", "said", "done").await;
    let mut log = site.log("a", "said").await;
    log.sort();
    assert_eq!(
        (log, &task["result"]),
        (vec!["3".into(), "no end".into(), "out \u{fffd}".into()], &json!({"code": 0}))
    );
    site.hand_in("a", "fails", "exit 7", json!({"attempts_max": 2})).await;
    let task = site.at("a", "fails", "failed").await;
    assert_eq!((&task["attempt"], &task["progress"]), (&json!(2), &json!({"code": 7})), "{task}");
    let left = site.path("left");
    let script =
        format!("(trap '' TERM; while :; do date >>{}; sleep 0.1; done) & sleep 100", left.display());
    for name in ["late", "cancelled"] {
        let more = if name == "late" { json!({"time_max_ms": 500, "attempts_max": 1}) } else { json!({}) };
        site.hand_in("a", name, &script, more).await;
        eventually("it writes", || async { left.exists().then_some(()) }).await;
        if name == "cancelled" {
            site.post("a/tasks/cancelled/cancel").await;
        }
        site.at("a", name, if name == "late" { "failed" } else { "cancelled" }).await;
        eventually("what it has started ends", || async {
            let before = lines(&left);
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
            (lines(&left) == before).then_some(())
        })
        .await;
        std::fs::remove_file(&left).expect("it was written");
    }
    site.post("a/tasks/fails/again").await;
    let again = eventually("it has failed again", || async {
        site.get("a/tasks/fails").await.filter(|task| task["attempt"] == 4 && task["state"] == "failed")
    });
    again.await;
    site.post("a/forget").await;
    assert_eq!(http().get(site.url("a")).send().await.expect("answered").status(), 404);
    signal(worker.id().expect("it runs"), "-TERM").await;
    eventually("the worker leaves nothing behind", || async {
        let left = std::fs::read_dir(site.folder.path()).expect("readable").filter_map(Result::ok);
        let names: Vec<_> = left.map(|entry| entry.file_name()).collect();
        (names == [".flotilla-worker-door"]).then_some(())
    })
    .await;
}

/// With a small value limit, logs are split into as many chunks as needed, and a task whose result exceeds the limit fails
/// with that reason.
#[tokio::test(flavor = "multi_thread")]
async fn small_value_limits_split_logs_and_fail_long_results() {
    let site = Site::with(&["limits.value_bytes_max=65536"]).await;
    let _worker = site.worker("one");
    site.hand_in("a", "talks", "seq -f '%0100.0f' 1 9999", json!({})).await;
    site.at("a", "talks", "done").await;
    let expected: Vec<String> = (1..=9999).map(|number| format!("{number:0100}")).collect();
    assert!(site.log("a", "talks").await == expected);
    // Its name is in the order, in what the attempt failed of, and in why the task did.
    let command = ["/".to_owned() + &"x".repeat(22_000)];
    site.hand_in("a", "long", "", json!({"what": {"command": command}, "attempts_max": 1})).await;
    let task = site.at("a", "long", "failed").await;
    let why = task["failure"].as_str().expect("a reason");
    assert!(why.starts_with("the cluster rejected the attempt's result: "), "{why}");
}

/// A program cannot see its worker's token, and gets the one that the worker's operator lends it.
#[tokio::test(flavor = "multi_thread")]
async fn a_workers_token_is_its_own() {
    let site = Site::start().await;
    let _worker = site.worker_with("lender", |command| {
        command.args(["--env", "FLOTILLA_TOKEN_FILE=/programs/token"]);
        command.env("FLOTILLA_TOKEN", "fl_worker_0123").env("SHARED", "yes");
    });
    let script = "echo token=$FLOTILLA_TOKEN file=$FLOTILLA_TOKEN_FILE shared=$SHARED";
    site.hand_in("env", "only", script, json!({})).await;
    site.at("env", "only", "done").await;
    assert_eq!(site.log("env", "only").await, ["token= file=/programs/token shared=yes"]);
}

/// The times of a task and of its log are the cluster's, although its worker's clock is a day ahead.
#[tokio::test(flavor = "multi_thread")]
async fn task_times_ignore_the_workers_clock() {
    let site = Site::start().await;
    let clock = WallClock::new(site.cluster.directory(), "worker");
    clock.set(86_400_000);
    let _worker = site.worker_with("ahead", |command| {
        command.envs(clock.program().environment);
    });
    site.hand_in("a", "only", "echo said", json!({})).await;
    let task = site.at("a", "only", "done").await;
    let log = site.get("a/tasks/only/log").await.expect("a log");
    for time in [&task["until_ms"], &log[0]["at_ms"]] {
        let distance_ms = time.as_u64().zip(task["since_ms"].as_u64()).map(|(at, since)| at.abs_diff(since));
        assert!(distance_ms.is_some_and(|ms| ms < 3_600_000), "{task} {log}");
    }
}

/// A worker that is paused past a task's time limit does not report its pause as the program's timeout.
#[tokio::test(flavor = "multi_thread")]
async fn a_workers_pause_is_no_timeout() {
    let site = Site::start().await;
    let _worker = site.worker("paused");
    // The program is the worker's child: it pauses the worker, and ends directly after waking it.
    let script = "kill -STOP $PPID; sleep 1.6; kill -CONT $PPID; sleep 0.1";
    site.hand_in("a", "only", script, json!({"time_max_ms": 1500, "attempts_max": 1})).await;
    let task = eventually("the task is over", || async {
        site.get("a/tasks/only").await.filter(|task| !task["until_ms"].is_null())
    })
    .await;
    assert_eq!(task["state"], "done", "{task}");
}

/// A process that acts on an old read neither submits, cancels, reopens nor forgets a task.
#[tokio::test(flavor = "multi_thread")]
async fn old_decisions_have_no_effect() {
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    let client = Client::connect(cluster.seeds()).await.expect("connected");
    let (orders, order) =
        (WorkClient::new(&client), |name| [TaskSpec::new("job", name, "program", json!({}))]);
    let states = async || {
        let tasks = orders.look("job").await.expect("listed");
        tasks.into_iter().map(|task| task.state).collect::<Vec<_>>()
    };
    client.put("record", "1").await.expect("written");
    let read = client.get("record").await.expect("read").expect("it is there");
    let fenced = orders.with_fence(WriteFence::new("default", "record".to_owned(), &read));
    fenced.hand_in(&order("first")).await.expect("the fence holds");
    client.put("record", "2").await.expect("written");
    for result in
        [fenced.hand_in(&order("second")).await, fenced.cancel("job", None).await, fenced.forget("job").await]
    {
        assert!(matches!(result, Err(Error::VersionMismatch { .. })), "{result:?}");
    }
    assert_eq!(states().await, [TaskState::Waiting]);

    orders.cancel("job", None).await.expect("cancelled");
    let mut seen = orders.one("job", "first").await.expect("read").expect("it is there");
    let current = seen.clone();
    seen.state = TaskState::Failed { why: "the worker was lost".to_owned() };
    orders.retry_if_unchanged(&seen).await.expect("answered");
    assert_eq!(states().await, [TaskState::Cancelled]);
    orders.retry_if_unchanged(&current).await.expect("answered");
    assert_eq!(states().await, [TaskState::Waiting]);
}

/// The service's word command runs a program with its file, and returns the output; that of a failed program is in the error.
#[tokio::test(flavor = "multi_thread")]
async fn the_word_command_returns_output() {
    let site = Site::single().await;
    let _worker = site.worker("w");
    std::fs::write(site.path("input"), "sent\n").expect("the file is written");
    let client = Client::connect(site.cluster.seeds()).await.expect("a client");
    let command = service_host::Service::command(&service_work::service()).expect("a command");
    let execute =
        |words: &[&str]| command.run(client.clone(), words.iter().map(|word| (*word).to_owned()).collect());
    let send = format!("--send={}", site.path("input").display());
    assert_eq!(execute(&[&send, "run", "j", "cat", "input"]).await.expect("it succeeds"), "sent\n");
    assert_eq!(execute(&["log", "j", "0001"]).await.expect("a log"), "sent\n");
    let failure =
        execute(&["run", "j", "sh", "-c", "echo why; exit 3"]).await.expect_err("it fails").to_string();
    assert!(failure.starts_with("why\nthe program "), "{failure}");
}
