//! MapReduce on real nodes and workers: the output is complete and correct across crashes.

use crate::jobs::job_cluster::JobCluster;
use crate::support::{ChildExt, RunExt, until, until_some};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use tests::{Dice, Shape};
use tokio::process::Child;
use tokio::time::{Instant, sleep};

/// The interval between worker kills.
const PACE: Duration = Duration::from_secs(3);

/// Longer than any job here takes, also where others use the machine.
const JOB_TIME: Duration = Duration::from_secs(240);

/// The text repeats, because drawing words is slow. This is no multiple of a split, so the splits differ.
const TEXT_PERIOD_BYTES: usize = 900_000;

impl JobCluster {
    fn job(&self, words: &[&str]) -> Child {
        self.cli("mapreduce").spawn(&[&["run"], words].concat()[..])
    }

    /// Cancels the most recently submitted job.
    async fn cancel_last_job(&self) {
        let list = self.cli("mapreduce").text("list").await;
        let id = list.lines().nth(1).and_then(|line| line.split(' ').next()).expect("a job");
        self.cli("mapreduce").expect(0, &["cancel", id]).await;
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
    let mut text = Vec::new();
    while text.len() < TEXT_PERIOD_BYTES {
        let rank = dice.within(1..200).saturating_mul(dice.within(1..200)) / dice.within(1..200);
        text.extend_from_slice(format!("w{rank:x}").as_bytes());
        let end: &[u8] = if dice.within(0..9) > 0 { b" " } else { b"\r\n" };
        text.extend_from_slice(end);
    }
    std::fs::write(path, text.repeat(bytes.div_ceil(text.len()))).expect("the folder can be written");
}

/// Words are counted as `sort | uniq -c` counts them, though a worker dies every few seconds, and once the node that drives the job.
#[tokio::test(flavor = "multi_thread")]
async fn words_are_counted_whoever_dies() {
    let mut dice = Dice::roll("words_are_counted_whoever_dies");
    let mut site = JobCluster::start(Shape::default().with_fast_elections()).await;
    write_text(&site.folder.join("text"), 24 << 20, &mut dice);
    let mut workers = [site.worker("0", 1), site.worker("1", 1)];
    site.await_workers(2).await;
    let words = ["wordcount", "--input", "text", "--output", "out", "--split", "512KiB", "--reducers", "4"];
    let mut job = site.job(&words);
    let (began, mut deaths) = (Instant::now(), 0);
    while job.try_wait().expect("it can be looked at").is_none() {
        assert!(began.elapsed() < JOB_TIME, "the job does not end");
        sleep(PACE).await;
        deaths += 1;
        let at = deaths % workers.len();
        workers[at].kill().await.expect("it can be killed");
        workers[at] = site.worker(&(deaths + 1).to_string(), 1);
        if deaths == 2 {
            let node = until_some("somebody drives the job", || site.coordinator()).await;
            site.cluster.node(node).kill().await;
            site.cluster.node(node).start();
        }
    }
    job.finish().await.expect(0, &[]);
    assert!(deaths > 1, "the text is too short: nobody died");
    let count = "tr -s '[:space:]' '\\n' <text | sort | uniq -c | awk '{ print $2 \"\\t\" $1 }'";
    site.shell().text(&format!("cat out/part-* | sort | cmp - <({count} | sort)")).await;
    assert_eq!(
        site.shell().text("ls -A out").await,
        "_SUCCESS\npart-00000\npart-00001\npart-00002\npart-00003\n"
    );
}

/// A job that cannot succeed is rejected with a reason, a failing program is reported with its last output, and a cancelled
/// job leaves nothing behind.
#[tokio::test(flavor = "multi_thread")]
async fn jobs_are_rejected_and_cancelled() {
    let site = JobCluster::start(Shape::default().with_fast_elections()).await;
    site.folder.write("text", "one\ntwo\n");
    let why = async |words: &[&str]| site.job(words).finish_within(JOB_TIME).await.expect(1, &[]).stderr;
    let text = ["--input", "text", "--output", "out"];
    let with = |more: &[&'static str]| [&text[..], more].concat();
    assert!(why(&with(&["--map", "cat"])).await.contains("no worker is available for the job"));
    let _worker = site.worker("one", 1);
    site.await_workers(1).await;
    let reason = why(&with(&["--map", "echo broken >&2; exit 3"])).await;
    assert!(reason.contains("exit code 3; its last words: broken"), "{reason}");
    assert!(!site.folder.join("out").exists(), "nothing is left of it");
    site.folder.write("out/mine", "");
    assert!(why(&with(&["--map", "cat"])).await.contains("is not empty"));
    std::fs::remove_file(site.folder.join("out/mine")).expect("it is there");
    let mut job = site.job(&with(&["--map", "touch ../../began; sleep 1000"]));
    let began = site.folder.join("began");
    until("the program runs", async || began.exists()).await;
    site.cancel_last_job().await;
    assert_eq!(job.wait().await.expect("it can be waited for").code(), Some(1));
    let out = site.folder.join("out");
    until("nothing is left", async || std::fs::read_dir(&out).map_or(true, |mut left| left.next().is_none()))
        .await;
}

/// A job that is cancelled while its output files get their final names withdraws those already named, and nothing else.
#[tokio::test(flavor = "multi_thread")]
async fn output_is_named_whole_or_not_at_all() {
    let site = JobCluster::start(Shape::default().with_fast_elections()).await;
    let path = |name: &str| site.folder.join(name);
    site.folder.write("text", "one\ntwo\n");
    let _worker = site.worker("one", 1);
    site.await_workers(1).await;
    let map = "touch ../../mapping; until [ -e ../../go ]; do sleep 0.1; done; cat";
    let words = ["--map", map, "--reduce", "cat", "--reducers", "2", "--input", "text", "--output", "out"];
    let mut job = site.job(&words);
    // The plan creates the output's folder, and only then checks that it is empty.
    until("the plan has ended", async || path("mapping").exists()).await;
    // No file can have the name of a folder.
    std::fs::create_dir_all(path("out/part-00001/mine")).expect("the folder can be written");
    site.folder.write("go", "");
    until("a file has its name", async || path("out/part-00000").exists()).await;
    site.cancel_last_job().await;
    assert_eq!(job.wait().await.expect("it can be waited for").code(), Some(1));
    assert_eq!(site.shell().text("ls -A out").await, "part-00001\n");
}
