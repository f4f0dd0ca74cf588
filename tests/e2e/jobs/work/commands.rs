//! `flotilla work` as a user runs it: exact output, honest status, lookups and signals.

use super::{Site, signal};
use serde_json::json;
use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use tests::{Run, TEST_TIMEOUT, binary, eventually, http, run};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// A `flotilla work` that is running, with its output in files.
struct RunningCommand {
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Site {
    async fn work(&self, words: &[&str]) -> Run {
        run(["work", "--nodes", &self.cluster.seeds().join(",")].iter().chain(words)).await
    }

    /// The stdout of a `flotilla work` that must succeed.
    async fn work_text(&self, words: &[&str]) -> String {
        let done = self.work(words).await;
        assert_eq!(done.code(), Some(0), "{words:?}: {}", done.stderr);
        String::from_utf8(done.stdout).expect("text")
    }

    fn attach(&self, name: &str, words: &[&str]) -> RunningCommand {
        let [stdout, stderr] = ["out", "err"].map(|ending| self.path(&format!("{name}.{ending}")));
        let mut command = Command::new(binary());
        command.args(["work", "--nodes", &self.cluster.seeds().join(",")]).args(words);
        command
            .stdout(File::create(&stdout).expect("writable"))
            .stderr(File::create(&stderr).expect("writable"));
        let child = command.stdin(Stdio::null()).kill_on_drop(true).spawn().expect("the binary starts");
        RunningCommand { child, stdout, stderr }
    }
}

impl RunningCommand {
    /// Stdout and stderr so far.
    fn printed(&self) -> [String; 2] {
        [&self.stdout, &self.stderr].map(|path| std::fs::read_to_string(path).expect("text"))
    }

    async fn wait_for(&self, text: &str) {
        eventually(text, || async { self.printed().concat().contains(text).then_some(()) }).await;
    }

    async fn exit_code(&mut self) -> Option<i32> {
        timeout(TEST_TIMEOUT, self.child.wait()).await.expect("it ends in time").expect("it has run").code()
    }
}

/// `work run`, `work log` and the HTTP route give each stream's exact bytes, also of a program that fails, and count what the limit cut.
#[tokio::test(flavor = "multi_thread")]
async fn output_is_exact_or_counted() {
    let site = Site::single().await;
    let _worker = site.worker("one");
    let numbers = |last: u32| (1..=last).map(|number| format!("{number}\n")).collect::<String>();
    let script = r"seq 100000; printf 'M\374ller\r\n\0%050000d' 7; printf 'no end' >&2; exit 3";
    let expected =
        [numbers(100_000).as_bytes(), b"M\xfcller\r\n\0", format!("{:050000}", 7).as_bytes()].concat();
    let ran = site.work(&["run", "exact", "--", "sh", "-c", script]).await;
    assert!(ran.stdout == expected && ran.code() == Some(1), "{}", ran.stderr);
    assert!(ran.stderr.contains("no end\nflotilla: the program failed: ended with code 3"), "{}", ran.stderr);
    let logged = site.work(&["log", "exact"]).await;
    assert!(logged.stdout == expected && logged.stderr == "no end", "{}", logged.stderr);

    site.hand_in("long", "only", "seq -f %099.0f 30000", json!({})).await;
    site.at("long", "only", "done").await;
    let all: String = (1..=30_000).map(|number| format!("{number:099}\n")).collect();
    let logged = site.work(&["log", "long", "only"]).await;
    assert!(all.as_bytes().ends_with(&logged.stdout) && logged.stdout.len() >= 2 << 20);
    let missing = (all.len() - logged.stdout.len()).to_string();
    assert!(logged.stderr.contains(&format!("truncated: the first {missing} bytes")), "{}", logged.stderr);
    let answer = http().get(site.url("long/tasks/only/output?stream=stdout")).send().await.expect("answered");
    assert_eq!(answer.headers()["flotilla-truncated-bytes"], missing);
    assert!(answer.bytes().await.expect("a body") == logged.stdout);
}

/// Output that passes through `tee` arrives whole although the script exits first, a script without `#!` runs, and a background
/// process that keeps the output open is reported.
#[tokio::test(flavor = "multi_thread")]
async fn output_of_children_is_awaited() {
    let site = Site::single().await;
    let _worker = site.worker("one");
    let script = site.path("plain.sh");
    std::fs::write(&script, "sleep 100 & echo \"started $1\"\n").expect("writable");
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).expect("ours");
    let teed = ["run", "teed", "--", "bash", "-c", "exec > >(sleep 0.2; tee) 2>&1; seq 1000"];
    assert_eq!(site.work_text(&teed).await.lines().count(), 1_000);
    let ran = site.work(&["run", "left", "--", &script.to_string_lossy(), "a b"]).await;
    assert_eq!((ran.code(), &ran.stdout[..]), (Some(0), &b"started a b\n"[..]), "{}", ran.stderr);
    assert!(ran.stderr.contains("a background process still ran"), "{}", ran.stderr);
}

/// A follower prints every byte once although a node dies and the task is retried. When the only worker dies, `work run` ends with the
/// output so far and says that the end may be missing.
#[tokio::test(flavor = "multi_thread")]
async fn followers_outlast_failures() {
    let mut site = Site::start().await;
    let mut worker = site.worker("one");
    let go = site.path("go");
    let script = format!(
        "echo begin $FLOTILLA_ATTEMPT; until [ -e {} ]; do sleep 0.1; done; echo end; test $FLOTILLA_ATTEMPT != 1",
        go.display()
    );
    site.hand_in("retried", "only", &script, json!({})).await;
    let mut follower = site.attach("retried", &["log", "--follow", "retried"]);
    follower.wait_for("begin 1").await;
    site.cluster.kill_leader(1).await;
    std::fs::write(&go, "").expect("writable");
    assert_eq!(follower.exit_code().await, Some(0));
    let [stdout, stderr] = follower.printed();
    // On a loaded machine the election may cost the worker its lease, and the first attempt its last line.
    assert!(stdout.starts_with("begin 1\n") && stdout.ends_with("end\n"), "{stdout}");
    assert!(
        stdout.matches("begin 1").count() == 1 && stderr.contains("attempt 2 follows"),
        "{stdout} {stderr}"
    );
    assert!(site.work_text(&["log", "retried", "--attempt", "1"]).await.starts_with("begin 1\n"));

    let script = "printf partial; while kill -0 $PPID 2>/dev/null; do sleep 0.1; done";
    let mut attached = site.attach("lost", &["run", "lost", "--", "sh", "-c", script]);
    attached.wait_for("partial").await;
    worker.kill().await.expect("killed");
    assert_eq!(attached.exit_code().await, Some(1));
    let [stdout, stderr] = attached.printed();
    assert_eq!(stdout, "partial");
    assert!(stderr.contains("end of the output may be missing"), "{stderr}");
    assert!(stderr.contains("the program failed: the worker was lost"), "{stderr}");
}

/// Every view says why a task waits, and that it timed out or lacks its directory. Every name in a list can be looked up. A signal to
/// `work run` cancels a waiting program and stops a running one.
#[tokio::test(flavor = "multi_thread")]
async fn status_names_the_reason() {
    const NO_WORKER: &str = "waiting for a worker: none is running";
    let site = Site::single().await;
    let mut waiting = site.attach("waiting", &["run", "a", "--", "true"]);
    waiting.wait_for(NO_WORKER).await;
    let tasks = site.work_text(&["a"]).await;
    let (name, _) = tasks.split_once("  ").expect("a task's line");
    let page = http().get(format!("http://{}/work?job=a", site.cluster.seeds()[0])).send().await;
    let page = page.expect("answered").text().await.expect("a page");
    for shown in [&tasks, &site.work_text(&[]).await, &site.work_text(&["a", name]).await, &page] {
        assert!(shown.contains(NO_WORKER), "{shown}");
    }
    let task = site.at("a", name, "waiting").await;
    assert_eq!(task["waiting"]["reason"], "no_worker", "{task}");
    signal(waiting.child.id().expect("it runs"), "-TERM").await;
    assert_eq!(waiting.exit_code().await, Some(143));
    site.at("a", name, "cancelled").await;

    let _worker = site.worker("one");
    let script = "trap 'echo stopping; exit' TERM; echo $FLOTILLA_NODES; while :; do sleep 0.1; done";
    let mut running = site.attach("running", &["run", "a", "--", "sh", "-c", script]);
    running.wait_for(&site.cluster.seeds()[0]).await;
    site.hand_in("service%2Fb", "sleeps", "sleep 100", json!({})).await;
    site.at("service%2Fb", "sleeps", "running").await;
    site.hand_in("c", "late", "sleep 100", json!({"time_max_ms": 100, "attempts_max": 1})).await;
    site.hand_in("c", "pinned", "true", json!({"on": "gpu"})).await;
    eventually("the reasons are shown", || async {
        let tasks = site.work_text(&["c"]).await;
        (tasks.contains("are busy") && tasks.contains("none is named gpu")).then_some(())
    })
    .await;
    for list in [site.work_text(&["--all"]).await, site.work_text(&["workers"]).await] {
        assert!(list.contains("service/b  ") || list.contains("one  2 of 2 slots"), "{list}");
        for (name, _) in list.lines().filter_map(|line| line.split_once("  ")) {
            assert_ne!(site.work_text(&[name]).await, "", "{name}");
        }
    }
    for unknown in [&["nothing"][..], &["a", "nothing"], &["cancel", "nothing"], &["log", "a", "000"]] {
        assert_eq!(site.work(unknown).await.code(), Some(1), "{unknown:?}");
    }
    signal(running.child.id().expect("it runs"), "-INT").await;
    assert_eq!(running.exit_code().await, Some(130));
    let [stdout, stderr] = running.printed();
    assert!(stdout.ends_with("stopping\n") && stderr.contains("stopped the program"), "{stdout} {stderr}");

    assert_eq!(site.at("c", "late", "failed").await["is_timed_out"], true);
    let late = site.work(&["run", "d", "--time-limit", "100ms", "--", "sleep", "100"]).await;
    assert!(late.code() == Some(1) && late.stderr.contains("the program timed out"), "{}", late.stderr);
    let directory = site.path("missing").display().to_string();
    let order = json!({"what": {"command": ["pwd"], "folder": directory}, "attempts_max": 1});
    site.hand_in("d", "lost", "", order).await;
    let failure = format!("working directory {directory} does not exist on worker one");
    assert_eq!(site.at("d", "lost", "failed").await["failure"], failure);
    site.hand_in("d", "never", "\0", json!({})).await;
    assert_eq!(site.at("d", "never", "failed").await["attempt"], 1);
}
