//! MapReduce jobs, stream jobs and web sites on the cluster's files, and the jobs also on topics.

mod topics;

use crate::security::secured::SecuredCluster;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Stdio;
use tempfile::TempDir;
use tests::{Dice, Ports, Shape, binary, eventually, http};
use tokio::process::{Child, Command};
use topics::TopicJobs;

/// Three nodes that require tokens, and a folder for commands.
struct Fixture {
    secured: SecuredCluster,
    folder: TempDir,
    /// Where node 1 serves sites.
    web: String,
}

impl Fixture {
    /// Starts a shell script with the binary under test as `flotilla`.
    fn spawn(&self, token: &str, script: &str) -> Child {
        let mut bash = Command::new("bash");
        bash.args(["-e", "-o", "pipefail", "-c", &script.replace("flotilla ", "\"$FLOTILLA\" ")]);
        bash.current_dir(self.folder.path()).env("FLOTILLA", binary()).env("FLOTILLA_TOKEN", token);
        bash.env("FLOTILLA_NODES", self.secured.cluster.seeds().join(",")).env("LC_ALL", "C");
        bash.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        bash.kill_on_drop(true).spawn().expect("bash can be started")
    }

    fn spawn_worker(&self) -> Child {
        self.spawn(&self.secured.admin, "exec flotilla worker --slots 3 2>>worker.log")
    }

    /// Runs a script as the admin, and returns its stdout.
    async fn run(&self, script: &str) -> String {
        let output = self.spawn(&self.secured.admin, script).wait_with_output().await.expect("it ends");
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    async fn expect_failure(&self, token: &str, script: &str, reason: &str) {
        let output = self.spawn(token, script).wait_with_output().await.expect("it ends");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains(reason), "{script}: {stderr}");
    }

    /// Repeats an idempotent request until it succeeds, since a test kills a node.
    async fn call(&self, line: &str, body: &str) -> String {
        eventually(line, async || {
            let response = self.secured.request(1, &self.secured.admin, line, body).await;
            assert!(!response.status().is_client_error(), "{line}: {:?}", response.text().await);
            response.error_for_status().ok()?.text().await.ok()
        })
        .await
    }

    async fn put(&self, path: &str, content: &str) {
        self.call(&format!("PUT /v1/files/data/{path}"), content).await;
    }

    /// The files of a folder, by their names there.
    async fn read_folder(&self, folder: &str) -> BTreeMap<String, String> {
        let listing = self.call(&format!("GET /v1/files/data?prefix={folder}/"), "").await;
        let listing: Value = serde_json::from_str(&listing).expect("JSON");
        let mut files = BTreeMap::new();
        for file in listing["files"].as_array().expect("a list") {
            let path = file["path"].as_str().expect("a path");
            let name = path.rsplit('/').next().unwrap_or_default().to_owned();
            files.insert(name, self.call(&format!("GET /v1/files/{path}"), "").await);
        }
        files
    }

    async fn visit(&self, path: &str, headers: &[(&str, &str)]) -> reqwest::Response {
        let request = http().get(format!("http://{}{path}", self.web));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        request.send().await.expect("answered")
    }

    async fn await_page(&self, path: &str, status: u16, text: &str) {
        eventually(&format!("{path} shows {text}"), async || {
            let response = self.visit(path, &[]).await;
            (response.status() == status && response.text().await.ok()? == text).then_some(())
        })
        .await;
    }
}

/// Jobs and sites read and write the cluster's files and topics, and only those that their submitter may access.
#[tokio::test(flavor = "multi_thread")]
async fn jobs_and_sites_use_files() {
    let ports = Ports::take(1);
    let mut secured = SecuredCluster::prepare(&Shape::default().with_fast_elections()).await;
    let web = ports.address(0);
    for setting in ["services.web.enabled=true", &format!("services.web.listen={web}"), "access.public=web"] {
        secured.cluster.node(1).set(setting);
    }
    secured.start().await;
    let mut fixture = Fixture { secured, folder: tempfile::tempdir().expect("a directory"), web };

    // Without a worker, the job waits until its input has been overwritten.
    fixture.put("changing", "old\n").await;
    let job = json!({"map": "lines", "input": ["files://data/changing"], "output": "files://data/never"});
    fixture.call("PUT /v1/mapreduce/jobs/pinned", &job.to_string()).await;
    fixture.put("changing", "new\n").await;
    let topics = TopicJobs::connect(&fixture).await;
    topics.submit_and_change_input(&fixture).await;
    let worker = fixture.spawn_worker();
    tokio::join!(
        check_pinned_job_fails(&fixture),
        check_word_count(&fixture),
        check_site(&fixture),
        topics.check_map_reduce(&fixture)
    );
    check_permissions(&fixture).await;
    check_stream(&mut fixture, &topics, worker).await;
}

async fn check_pinned_job_fails(fixture: &Fixture) {
    eventually("the job has failed and left nothing", async || {
        let status = fixture.call("GET /v1/mapreduce/jobs/pinned", "").await;
        let listing = fixture.call("GET /v1/files/data?prefix=never/", "").await;
        (status.contains("overwritten or deleted") && !listing.contains("never/")).then_some(())
    })
    .await;
}

/// A count over several splits, a compressed file and a hidden one equals a local count.
async fn check_word_count(fixture: &Fixture) {
    let (mut dice, mut text) = (Dice::roll("jobs_and_sites_use_files"), String::new());
    let mut counts = BTreeMap::from([("zipped".to_owned(), 2)]);
    while text.len() < 5 << 20 {
        let word = format!("{}{}", "w".repeat(40), dice.within(0..500));
        text += &word;
        text += if dice.within(0..8) == 0 { "\r\n" } else { " " };
        *counts.entry(word).or_default() += 1;
    }
    fixture.put("books/long%20one.txt", text.trim_end()).await;
    fixture.put("books/_draft", "hidden").await;
    fixture.run("echo zipped zipped | gzip >short.gz; flotilla file put short.gz data/books/short.gz").await;
    let count = "flotilla mapreduce run wordcount --name count --split 1MiB --reducers 2 -i files://data/books -o files://data/counts";
    assert!(fixture.run(count).await.contains("its output is in files://data/counts"));
    let output = fixture.read_folder("counts").await;
    assert_eq!(output.keys().collect::<Vec<_>>(), ["_SUCCESS", "part-00000", "part-00001"]);
    let mut lines: Vec<&str> = output.values().flat_map(|part| part.lines()).collect();
    lines.sort_unstable();
    assert_eq!(lines, counts.iter().map(|(word, count)| format!("{word}\t{count}")).collect::<Vec<_>>());

    let chained = "flotilla mapreduce run grep zipped -i job:count -o zipped >/dev/null; cat zipped/part-*";
    assert_eq!(fixture.run(chained).await, "zipped\t2\n");
    fixture.run("flotilla mapreduce run grep absent -i zipped -o files://data/empty").await;
    assert_eq!(fixture.read_folder("empty").await["part-00000"], "");
    fixture.expect_failure(&fixture.secured.admin, count, "is not empty").await;
    assert_eq!(fixture.read_folder("counts").await, output);
}

/// A site has pages, rules, ranges, conditions and compression, and follows its files.
async fn check_site(fixture: &Fixture) {
    let (script, film) = ("let a = 1;\n".repeat(1_000), "0123456789".repeat(500_000));
    let pages =
        [("index.html", "one"), ("blog/index.html", "blog"), ("404.html", "gone"), (".env", "secret")];
    for (path, content) in pages.into_iter().chain([("app.js", &*script), ("film.mp4", &*film)]) {
        fixture.put(&format!("www/{path}"), content).await;
    }
    fixture.run("flotilla web publish files://data/www").await;
    fixture.await_page("/", 200, "one").await;
    fixture.await_page("/blog/", 200, "blog").await;
    fixture.await_page("/.env", 404, "gone").await;
    assert!(fixture.visit("/film.mp4", &[]).await.text().await.expect("a body") == film);
    let range = fixture.visit("/film.mp4", &[("range", "bytes=4194301-4194306")]).await;
    assert_eq!((range.status().as_u16(), range.text().await.expect("a body")), (206, "123456".to_owned()));
    let headers = fixture.visit("/app.js", &[("accept-encoding", "gzip")]).await.headers().clone();
    assert_eq!(headers["content-encoding"], "gzip");
    assert_eq!(headers["content-type"], "text/javascript; charset=utf-8");
    let etag = headers["etag"].to_str().expect("ASCII");
    assert_eq!(fixture.visit("/app.js", &[("if-none-match", etag)]).await.status(), 304);

    fixture.put("www/index.html", "two").await;
    fixture.put("www/_redirects", "/app/* /index.html 200\n").await;
    fixture.call("DELETE /v1/files/data/www/blog/index.html", "").await;
    fixture.await_page("/app/settings", 200, "two").await;
    fixture.await_page("/blog/", 404, "gone").await;
    fixture.await_page("/_redirects", 404, "gone").await;

    fixture.run("mkdir local; printf local >local/index.html; flotilla web publish local").await;
    fixture.await_page("/", 200, "local").await;
    fixture.run("flotilla web back").await;
    fixture.await_page("/", 200, "two").await;
}

async fn check_permissions(fixture: &Fixture) {
    let no_files =
        json!({"name": "jobs", "role": "write", "keys": ["*"], "services": ["mapreduce", "stream", "work"]});
    let no_files = fixture.secured.create_token(no_files).await;
    let scoped = json!({"name": "site", "role": "write", "keys": ["web", "files/data/www/"], "services": ["files", "web"]});
    let token = fixture.secured.create_token(scoped).await;
    let stream = |source: &str, sink: &str| {
        let (source, sink) = (json!({"files": source}), json!({"file": sink}));
        json!({"name": "no", "source": source, "aggregate": {"n": "count"}, "sink": sink})
    };
    let other = "files://data/books/";
    for (token, line, body) in [
        (&no_files, "POST /v1/mapreduce/jobs", json!({"map": "lines", "input": [other], "output": "/out"})),
        (&no_files, "POST /v1/mapreduce/jobs", json!({"map": "lines", "input": ["/in"], "output": other})),
        (&no_files, "POST /v1/stream/jobs", stream(other, "/out")),
        (&no_files, "POST /v1/stream/jobs", stream("/in", other)),
        (&token, "POST /v1/web/folders", json!({"folder": other})),
    ] {
        let response = fixture.secured.request(1, token, line, &body.to_string()).await;
        assert_eq!(response.status(), 403, "{line} {body}");
    }
    let command = format!("flotilla mapreduce run sort -i {other} -o sorted");
    fixture.expect_failure(&no_files, &command, "may not read from the service files").await;
    let command = "flotilla mapreduce run sort -i topic://words -o sorted";
    fixture.expect_failure(&no_files, command, "may not read from the service topics").await;

    // A record that was written as a key is not served. The later site shows that node 1 has seen it.
    let record = json!({"folder": other, "files": 0, "bytes": 0}).to_string();
    let written =
        fixture.secured.request(1, &token, "PUT /v1/spaces/web/kv/%7Bweb%7D/sites/books.test", &record).await;
    assert!(written.status().is_success());
    fixture.run("flotilla web publish local").await;
    fixture.await_page("/", 200, "local").await;
    assert_eq!(fixture.visit("/_draft", &[("host", "books.test")]).await.status(), 404);
}

/// Each record counts once and each result is written once, although a node and the worker are restarted.
async fn check_stream(fixture: &mut Fixture, topics: &TopicJobs, mut worker: Child) {
    let description = json!({
        "name": "sales",
        "key": "id",
        "source": {"files": "files://data/sales/", "fields": ["id", "amount"]},
        "aggregate": {"total": "sum amount"},
        "sink": {"file": "files://data/totals/"},
    });
    let put_sales = async |fixture: &Fixture, number: u64| {
        let lines: Vec<String> = (number * 100..(number + 1) * 100).map(|id| format!("{id},{id}")).collect();
        // Later files sort first, and no file ends with a newline.
        fixture.put(&format!("sales/{}.csv", 9 - number), &format!("id,amount\n{}", lines.join("\n"))).await;
        topics.produce_sales(number * 100..(number + 1) * 100).await;
    };
    let await_results = async |fixture: &Fixture, count: u64| {
        let totals = eventually("all results are written", async || {
            let files = fixture.read_folder("totals").await;
            let total = |line| serde_json::from_str::<Value>(line).expect("JSON")["total"].as_u64();
            let mut totals: Vec<u64> =
                files.values().flat_map(|file| file.lines()).filter_map(total).collect();
            totals.sort_unstable();
            (totals.len() as u64 >= count).then_some(totals)
        });
        assert_eq!(totals.await, (0..count).collect::<Vec<_>>());
        topics.await_totals(count).await;
    };
    topics.start_stream(fixture).await;
    put_sales(fixture, 0).await;
    fixture.secured.admin_json(1, "POST /v1/stream/jobs", &description.to_string()).await;
    await_results(fixture, 100).await;
    fixture.call("PATCH /v1/topics/sales", r#"{"partitions": 4}"#).await;
    put_sales(fixture, 1).await;
    fixture.secured.cluster.node(2).kill().await;
    put_sales(fixture, 2).await;
    await_results(fixture, 300).await;
    fixture.secured.cluster.node(2).start();
    put_sales(fixture, 3).await;
    fixture.run(&format!("kill {}", worker.id().expect("it runs"))).await;
    worker.wait().await.expect("it ends");
    let _worker = fixture.spawn_worker();
    put_sales(fixture, 4).await;
    await_results(fixture, 500).await;
    topics.check_batch_and_deletion(fixture, 500).await;
}
