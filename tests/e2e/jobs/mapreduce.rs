//! MapReduce on real nodes and workers: the output is complete and correct across crashes.

use serde_json::Value;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tests::{Cluster, Dice, Shape, binary, eventually, run};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

/// The interval between worker kills.
const PACE: Duration = Duration::from_secs(3);

/// Longer than any job here takes, also where others use the machine.
const JOB_TIME: Duration = Duration::from_secs(240);

/// A cluster, and a folder for workers, input and output.
struct Site {
    cluster: Cluster,
    folder: TempDir,
}

impl Site {
    async fn start() -> Self {
        let cluster = Cluster::start(Shape::default().with_fast_elections()).await;
        Self { cluster, folder: tempfile::tempdir().expect("a directory") }
    }

    fn nodes(&self) -> String {
        self.cluster.seeds().join(",")
    }

    fn worker(&self, name: &str) -> Child {
        let mut command = Command::new(binary());
        command.args(["worker", "--name", name, "--slots", "1", "--nodes", &self.nodes(), "--folder"]);
        command.arg(self.folder.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.kill_on_drop(true).spawn().expect("the binary can be started")
    }

    /// Waits until there are `count` workers.
    async fn workers(&self, count: usize) {
        eventually("the workers are there", || async {
            let known = self.cluster.nodes()[0].get_json("/v1/work").await?;
            (known["workers"].as_array()?.len() >= count).then_some(())
        })
        .await;
    }

    fn job(&self, words: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(["mapreduce", "--nodes", &self.nodes(), "run"]).args(words);
        command.current_dir(self.folder.path()).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// A job that ends by itself.
    async fn run(&self, words: &[&str]) -> Output {
        let ended = tokio::time::timeout(JOB_TIME, self.job(words).output()).await;
        ended.expect("the job ends in time").expect("the binary can be started")
    }

    /// The id of the most recently submitted job.
    async fn last_job(&self) -> String {
        let list = run(["mapreduce", "--nodes", &self.nodes(), "list"]).await;
        let list = String::from_utf8_lossy(&list.stdout).into_owned();
        list.lines().nth(1).and_then(|line| line.split(' ').next()).expect("a job").to_owned()
    }

    async fn cancel(&self, id: &str) {
        assert_eq!(run(["mapreduce", "--nodes", &self.nodes(), "cancel", id]).await.code(), Some(0));
    }

    /// The output of a shell script run in the folder.
    async fn shell(&self, script: &str) -> String {
        let mut bash = Command::new("bash");
        bash.args(["-o", "pipefail", "-c", script]).env("LC_ALL", "C").current_dir(self.folder.path());
        let ran = bash.output().await.expect("bash can be started");
        assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
        String::from_utf8_lossy(&ran.stdout).into_owned()
    }

    /// The node that drives jobs now.
    async fn coordinator(&self) -> Option<u64> {
        for node in self.cluster.nodes() {
            let parts = node.get_json("/v1/services").await;
            let is_here = |part: &Value| part["name"] == "coordinator" && part["state"] == "running";
            if parts
                .is_some_and(|parts| parts["parts"].as_array().is_some_and(|parts| parts.iter().any(is_here)))
            {
                return Some(node.id());
            }
        }
        None
    }
}

/// Writes lines of words with natural-language frequencies, some with CR before the line end.
fn write_text(path: &Path, bytes: usize, dice: &mut Dice) {
    let mut text = Vec::with_capacity(bytes);
    while text.len() < bytes {
        let rank = dice.within(1..200).saturating_mul(dice.within(1..200)) / dice.within(1..200);
        text.extend_from_slice(format!("w{rank:x}").as_bytes());
        let end: &[u8] = if dice.within(0..9) > 0 { b" " } else { b"\r\n" };
        text.extend_from_slice(end);
    }
    std::fs::write(path, text).expect("the folder can be written");
}

/// Words are counted as `sort | uniq -c` counts them, though a worker dies every few seconds, and once the node that drives the job.
#[tokio::test(flavor = "multi_thread")]
async fn words_are_counted_whoever_dies() {
    let mut dice = Dice::roll("words_are_counted_whoever_dies");
    let mut site = Site::start().await;
    write_text(&site.folder.path().join("text"), 24 << 20, &mut dice);
    let mut workers = [site.worker("0"), site.worker("1")];
    site.workers(2).await;
    let words = ["wordcount", "--input", "text", "--output", "out", "--split", "512KiB", "--reducers", "4"];
    let mut job = site.job(&words).stderr(Stdio::piped()).spawn().expect("the binary can be started");
    let (began, mut deaths) = (Instant::now(), 0);
    while job.try_wait().expect("it can be looked at").is_none() {
        assert!(began.elapsed() < JOB_TIME, "the job does not end");
        sleep(PACE).await;
        deaths += 1;
        let at = deaths % workers.len();
        workers[at].kill().await.expect("it can be killed");
        workers[at] = site.worker(&(deaths + 1).to_string());
        if deaths == 2 {
            let node = eventually("somebody drives the job", || site.coordinator()).await;
            site.cluster.node(node).kill().await;
            site.cluster.node(node).start();
        }
    }
    let ended = job.wait_with_output().await.expect("it has ended");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    assert!(deaths > 1, "the text is too short: nobody died");
    let count = "tr -s '[:space:]' '\\n' <text | sort | uniq -c | awk '{ print $2 \"\\t\" $1 }'";
    site.shell(&format!("cat out/part-* | sort | cmp - <({count} | sort)")).await;
    assert_eq!(site.shell("ls -A out").await, "_SUCCESS\npart-00000\npart-00001\npart-00002\npart-00003\n");
}

/// A job that cannot succeed is rejected with a reason, a failing program is reported with its last output, and a cancelled
/// job leaves nothing behind.
#[tokio::test(flavor = "multi_thread")]
async fn jobs_are_rejected_and_cancelled() {
    let site = Site::start().await;
    std::fs::write(site.folder.path().join("text"), "one\ntwo\n").expect("the folder can be written");
    let why = async |words: &[&str]| {
        let ended = site.run(words).await;
        assert_eq!(ended.status.code(), Some(1), "{words:?}");
        String::from_utf8_lossy(&ended.stderr).into_owned()
    };
    let text = ["--input", "text", "--output", "out"];
    let with = |more: &[&'static str]| [&text[..], more].concat();
    assert!(why(&with(&["--map", "cat"])).await.contains("no worker is available for the job"));
    let _worker = site.worker("one");
    site.workers(1).await;
    let reason = why(&with(&["--map", "echo broken >&2; exit 3"])).await;
    assert!(reason.contains("exit code 3; its last words: broken"), "{reason}");
    assert!(!site.folder.path().join("out").exists(), "nothing is left of it");
    std::fs::create_dir(site.folder.path().join("out")).expect("the folder can be written");
    std::fs::write(site.folder.path().join("out/mine"), "").expect("the folder can be written");
    assert!(why(&with(&["--map", "cat"])).await.contains("is not empty"));
    std::fs::remove_file(site.folder.path().join("out/mine")).expect("it is there");
    let mut job = site.job(&with(&["--map", "touch ../../began; sleep 1000"])).spawn().expect("started");
    let began = site.folder.path().join("began");
    eventually("the program runs", || async { began.exists().then_some(()) }).await;
    site.cancel(&site.last_job().await).await;
    assert_eq!(job.wait().await.expect("it can be waited for").code(), Some(1));
    let out = site.folder.path().join("out");
    eventually("nothing is left", || async {
        std::fs::read_dir(&out).map_or(true, |mut left| left.next().is_none()).then_some(())
    })
    .await;
}

/// A job that is cancelled while its output files get their final names withdraws those already named, and nothing else.
#[tokio::test(flavor = "multi_thread")]
async fn output_is_named_whole_or_not_at_all() {
    let site = Site::start().await;
    let path = |name: &str| site.folder.path().join(name);
    std::fs::write(path("text"), "one\ntwo\n").expect("the folder can be written");
    let _worker = site.worker("one");
    site.workers(1).await;
    let map = "touch ../../mapping; until [ -e ../../go ]; do sleep 0.1; done; cat";
    let words = ["--map", map, "--reduce", "cat", "--reducers", "2", "--input", "text", "--output", "out"];
    let mut job = site.job(&words).spawn().expect("started");
    // The plan creates the output's folder, and only then checks that it is empty.
    eventually("the plan has ended", || async { path("mapping").exists().then_some(()) }).await;
    // No file can have the name of a folder.
    std::fs::create_dir_all(path("out/part-00001/mine")).expect("the folder can be written");
    std::fs::write(path("go"), "").expect("the folder can be written");
    eventually("a file has its name", || async { path("out/part-00000").exists().then_some(()) }).await;
    site.cancel(&site.last_job().await).await;
    assert_eq!(job.wait().await.expect("it can be waited for").code(), Some(1));
    assert_eq!(site.shell("ls -A out").await, "part-00001\n");
}
