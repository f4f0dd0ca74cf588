//! MapReduce jobs and stream batches as users type them: Hadoop's options, input in any encoding, and honest status.

use std::process::Stdio;
use tempfile::TempDir;
use tests::{Cluster, Shape, binary, eventually};
use tokio::process::{Child, Command};

/// One node, and a folder for the worker, input and output.
struct Site {
    cluster: Cluster,
    folder: TempDir,
}

impl Site {
    /// Returns once the worker has registered.
    async fn start() -> (Self, Child) {
        let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
        let site = Self { cluster, folder: tempfile::tempdir().expect("a directory") };
        let worker = site.spawn("exec flotilla worker --slots 4 --folder .");
        eventually("the worker has registered", async || {
            let known = site.cluster.nodes()[0].get_json("/v1/work").await?;
            (!known["workers"].as_array()?.is_empty()).then_some(())
        })
        .await;
        (site, worker)
    }

    /// Starts a shell script in the folder, with the binary under test as `flotilla`.
    fn spawn(&self, script: &str) -> Child {
        let script = script.replace("flotilla ", "\"$FLOTILLA\" ");
        let mut bash = Command::new("bash");
        bash.args(["-e", "-o", "pipefail", "-c", &script]).current_dir(self.folder.path());
        bash.env("FLOTILLA", binary())
            .env("FLOTILLA_NODES", self.cluster.seeds().join(","))
            .env("LC_ALL", "C");
        bash.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        bash.kill_on_drop(true).spawn().expect("bash can be started")
    }

    /// Asserts a script's exit code, and that its stderr contains all of `notes`. Returns its stdout.
    async fn expect(&self, script: &str, code: i32, notes: &[&str]) -> String {
        finish(self.spawn(script), code, notes).await
    }

    async fn until_prints(&self, script: &str, text: &str) {
        eventually(text, async || {
            let output = self.spawn(script).wait_with_output().await.ok()?;
            String::from_utf8_lossy(&output.stdout).contains(text).then_some(())
        })
        .await;
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.folder.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("the folder can be written");
        std::fs::write(path, content).expect("the folder can be written");
    }

    /// Sends Ctrl-C to a command, which must then say `note`.
    async fn interrupt(&self, command: Child, note: &str) {
        self.expect(&format!("kill -INT {}", command.id().expect("it runs")), 0, &[]).await;
        finish(command, 130, &[note]).await;
    }
}

async fn finish(command: Child, code: i32, notes: &[&str]) -> String {
    let output = command.wait_with_output().await.expect("it can be waited for");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(notes.iter().all(|note| stderr.contains(note)), "{notes:?} in {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// A tutorial's Hadoop job runs with its files and key settings, a word count follows its options in any encoding, and jobs say what they
/// skipped, that they timed out, and that they wait for a worker.
#[tokio::test(flavor = "multi_thread")]
async fn mapreduce_jobs_are_honest() {
    let (site, mut worker) = Site::start().await;
    site.write("pairs", "a,9\nb,1\na,100\n");
    site.write("src/mapper.sh", "sed \"s/\\$/,$my_tag/\"\n");
    site.write("windows.sh", "#!/bin/sh\r\ncat\r\n");
    site.write("books/1", "\u{feff}The cat, the end.\n");
    site.write("books/2", utf16("THE Über-cat\r\n"));
    site.write("books/_draft", "hidden\n");
    let hadoop = "flotilla mapreduce hadoop jar streaming.jar -input pairs";
    let tutorial = format!(
        "{hadoop} -output sorted -file src/mapper.sh -mapper mapper.sh -D my.tag=x -D mapred.job.name='my sort' \
        -D mapreduce.map.memory.mb=512 -D stream.map.output.field.separator=, -D stream.num.map.output.key.fields=2 \
        -D map.output.key.field.separator=, -D mapred.text.key.comparator.options=-k2,2nr \
        -D mapred.output.key.comparator.class=org.apache.hadoop.mapred.lib.KeyFieldBasedComparator; cat sorted/part-*"
    );
    let windows = format!("{hadoop} -output no -file windows.sh -mapper windows.sh");
    let count = "flotilla mapreduce run wordcount --lowercase --letters-only --strict -i books -o counts";
    let slow = "flotilla mapreduce run --map 'sleep 1000' --timeout 500ms --name slow -i pairs -o slow";
    let (sorted, ..) = tokio::join!(
        site.expect(&tutorial, 0, &["mapreduce.map.memory.mb has no effect"]),
        site.expect(&windows, 1, &["CRLF"]),
        site.expect(count, 1, &["skipped 1 file: the name starts with . or _", "books/_draft"]),
        site.expect(slow, 1, &["timed out: took longer than 500 ms"]),
    );
    assert_eq!(sorted, "a,100\tx\na,9\tx\nb,1\tx\n");
    assert_eq!(site.expect("cat counts/part-*", 0, &[]).await, "cat\t2\nend\t1\nthe\t3\nüber\t1\n");
    assert!(site.expect("flotilla mapreduce show 'my sort'", 0, &[]).await.contains("my sort, done"));
    site.expect("flotilla mapreduce logs job_0_0001 map/7", 1, &["job 1 has no task map/7"]).await;

    site.until_prints("flotilla mapreduce show slow", "slow, failed: timed out").await;

    let waiting =
        site.spawn("exec flotilla mapreduce run --map 'sleep 1000' --name endless -i pairs -o endless");
    site.until_prints("flotilla mapreduce show endless", "map/00000/1").await;
    site.expect(&format!("kill {}", worker.id().expect("it runs")), 0, &[]).await;
    worker.wait().await.expect("it ends");
    site.until_prints("flotilla mapreduce list", "waiting for a worker: none is running").await;
    site.interrupt(waiting, "was cancelled").await;
}

/// A batch reads UTF-16 with a header, reports each kind of skipped input, fails with the reason when it cannot succeed, says that it
/// waits for a worker, and stops on Ctrl-C.
#[tokio::test(flavor = "multi_thread")]
async fn stream_batches_are_honest() {
    let (site, _worker) = Site::start().await;
    site.write("sales.csv", utf16("\u{feff}who;amount\r\nAda;12,50\r\nAda;3\r\nAda\r\nAda;4"));
    let describe = |name: &str, file: &str, more: &str| {
        let source =
            format!(r#"source = {{ files = "{file}", fields = ["who", "amount"], separator = ";" }}"#);
        let aggregate = r#"aggregate = { total = "sum amount", tips = "sum tip" }"#;
        site.write(name, format!("name = \"{name}\"\nkey = \"who\"\n{source}\n{aggregate}\n{more}"));
    };
    describe("sales", "sales.csv", "");
    describe("typo", "sale.csv", "");
    describe("broken", "sales.csv", "[[map]]\nprogram = [\"false\"]");
    describe("nowhere", "sales.csv", r#"sink = { keys = "totals/", space = "shpo" }"#);
    site.expect("flotilla stream run nowhere --batch", 1, &["sink.space: there is no space shpo"]).await;
    describe("remote", "sales.csv", "on = \"db9\"");
    let notes = [
        "skipped 1 record: amount is no number",
        "skipped 1 record: line has 1 fields, not 2",
        "skipped 1 record: the last line has no line end",
        "skipped 1 value in aggregates: the record has no tip",
    ];
    let waiting = site.spawn("exec flotilla stream run remote --batch");
    let (results, ..) = tokio::join!(
        site.expect("flotilla stream run sales --batch", 0, &notes),
        site.expect("flotilla stream run typo --batch", 1, &["not found", "sale.csv"]),
        site.expect("flotilla stream run broken --batch", 1, &["broken failed: false failed"]),
    );
    assert_eq!(results, "who=Ada  tips=0  total=3\n");
    site.expect("flotilla stream run sales --batch --strict", 1, &notes).await;
    assert_eq!(site.expect("flotilla stream show sales --group who=Ada", 0, &notes).await, results);
    site.until_prints("flotilla stream list", "waiting for a worker: none is named db9").await;
    site.interrupt(waiting, "the batch of remote was stopped").await;
    site.until_prints("flotilla stream list", "remote  batch stopped").await;
}
