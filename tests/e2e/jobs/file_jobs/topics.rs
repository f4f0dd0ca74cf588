//! The same jobs on topics of the partitioned log.

use super::Fixture;
use crate::support::{ScratchDir, SecuredCluster, one_node, until, until_some};
use client::Client;
use client::log::{Record, SPACE, Topic};
use serde_json::{Value, json};
use std::ops::Range;
use std::time::Duration;

/// The admin's client for topics.
pub(super) struct TopicJobs(Client);

impl TopicJobs {
    pub(super) async fn connect(fixture: &Fixture) -> Self {
        let builder = Client::builder().seeds(fixture.secured.cluster.seeds()).token(&fixture.secured.admin);
        Self(builder.deadline(Duration::from_secs(60)).connect().await.expect("the cluster answers"))
    }

    async fn create(&self, name: &str, partitions: u32) -> Topic {
        self.0.create_topic(name, partitions, &[]).await.expect("created")
    }

    async fn produce_words(&self, topic: &Topic, numbers: Range<u64>) {
        let record =
            |number| Record::new(format!("all w{}\nall", number % 600)).with_key(format!("k{number}"));
        self.0.produce(topic, numbers.map(record)).await.expect("produced");
    }

    /// The records of a topic as `key value`, sorted.
    async fn read_all(&self, name: &str) -> Option<Vec<String>> {
        let (mut reader, mut all) = (self.0.read_topic(&self.0.describe_topic(name).await.ok()?), Vec::new());
        loop {
            let records = reader.next_page(Duration::ZERO).await.ok()?.records;
            if records.is_empty() {
                all.sort_unstable();
                return Some(all);
            }
            for found in records {
                let [key, value] = [found.record.key, found.record.value].map(Option::unwrap_or_default);
                all.push(format!("{} {}", String::from_utf8_lossy(&key), String::from_utf8_lossy(&value)));
            }
        }
    }

    /// Submits jobs while there is no worker, and then changes their input.
    pub(super) async fn submit_and_change_input(&self, fixture: &Fixture) {
        let words = self.create("words", 3).await;
        let (replaced, expiring) = (self.create("replaced", 1).await, self.create("expiring", 1).await);
        self.create("counts", 2).await;
        self.produce_words(&words, 0..1_200).await;
        self.produce_words(&replaced, 0..5).await;
        self.produce_words(&expiring, 0..5).await;
        // The reducer's first attempt fails after it has written everything.
        let marker = fixture.folder.join("failed-once");
        let reduce = format!("uniq -c | awk '{{ print $2 \"\\t\" $1 }}'; ! mkdir '{}'", marker.display());
        let count = json!({"map": "words", "reduce": {"program": reduce}, "split_bytes": 6_000,
            "input": ["topic://words"], "output": "topic://counts"});
        fixture.call("PUT /v1/mapreduce/jobs/words", &count.to_string()).await;
        for name in ["replaced", "expiring"] {
            let job =
                json!({"map": "lines", "input": [format!("topic://{name}")], "output": "topic://counts"});
            fixture.call(&format!("PUT /v1/mapreduce/jobs/{name}"), &job.to_string()).await;
        }
        self.produce_words(&words, 0..10).await;
        fixture.call("DELETE /v1/topics/replaced", "").await;
        self.produce_words(&self.create("replaced", 1).await, 0..5).await;
        fixture.call("PATCH /v1/topics/expiring?confirm=true", r#"{"config": {"retention.ms": "1"}}"#).await;
        self.produce_words(&expiring, 0..1).await;
        until_some("retention has removed the input", async || {
            (self.0.describe_topic("expiring").await.ok()?.partitions[0].start_offset >= 5).then_some(())
        })
        .await;
    }

    /// A job reads the offsets of its submission, reports what is gone, and appends its output once.
    pub(super) async fn check_map_reduce(&self, fixture: &Fixture) {
        let ended = async |name: &str| {
            until_some("the job has ended", async || {
                let status = fixture.call(&format!("GET /v1/mapreduce/jobs/{name}"), "").await;
                serde_json::from_str::<Value>(&status).ok().filter(|status| status["state"] != "running")
            })
            .await
        };
        let (words, replaced, expiring) =
            (ended("words").await, ended("replaced").await, ended("expiring").await);
        assert_eq!(words["state"], "done", "{words}");
        assert!(replaced["why"].to_string().contains("deleted and created again"), "{replaced}");
        assert_eq!(expiring["counters"]["expired records"], 5, "{expiring}");
        let mut expected: Vec<String> = (0..600).map(|number| format!("w{number} 2")).collect();
        expected.push("all 2400".to_owned());
        expected.sort_unstable();
        assert_eq!(self.read_all("counts").await, Some(expected));
        let sort = "flotilla mapreduce run sort --reducers 3 -i topic://counts -o ordered >/dev/null
            test -s ordered/part-00001; cat ordered/part-* | sort -c; cat ordered/part-* | wc -l";
        assert_eq!(fixture.run(sort).await.trim(), "601");
    }

    pub(super) async fn start_stream(&self, fixture: &Fixture) {
        self.create("sales", 2).await;
        self.create("totals", 2).await;
        let description = json!({
            "name": "logged",
            "key": "_key",
            "source": {"topic": "topic://sales"},
            "aggregate": {"total": "sum amount"},
            "sink": {"topic": "topic://totals"},
        });
        fixture.secured.admin_json(1, "POST /v1/stream/jobs", &description.to_string()).await;
    }

    pub(super) async fn produce_sales(&self, ids: Range<u64>) {
        let topic = self.0.describe_topic("sales").await.expect("described");
        let record = |id: u64| Record::new(json!({"amount": id}).to_string()).with_key(id.to_string());
        self.0.produce(&topic, ids.map(record)).await.expect("produced");
    }

    /// Each of the first `count` sales has one result, under its key.
    pub(super) async fn await_totals(&self, count: u64) {
        let written = until_some("all results are in the topic", async || {
            self.read_all("totals").await.filter(|all| all.len() as u64 >= count)
        });
        let result =
            |id: u64| format!("{id} {}", json!({"_key": id.to_string(), "revision": 1, "total": id}));
        let mut expected: Vec<String> = (0..count).map(result).collect();
        expected.sort_unstable();
        assert_eq!(written.await, expected);
    }

    /// A batch reads all `count` sales by the topic's plain name, and a stream fails when its source is deleted.
    pub(super) async fn check_batch_and_deletion(&self, fixture: &Fixture, count: u64) {
        self.create("sums", 1).await;
        let batch = json!({"name": "sum", "source": {"topic": "sales"}, "aggregate": {"n": "count"},
            "sink": {"topic": "topic://sums"}});
        fixture
            .run(&format!("echo '{batch}' >sum.json; flotilla stream run sum.json --batch --strict"))
            .await;
        assert_eq!(
            self.read_all("sums").await,
            Some(vec![format!("all {}", json!({"n": count, "revision": 1}))])
        );
        fixture.call("DELETE /v1/topics/sales", "").await;
        let failed = until_some("the stream has failed", async || {
            let status: Value =
                serde_json::from_str(&fixture.call("GET /v1/stream/jobs/logged", "").await).ok()?;
            (status["state"] == "failed").then_some(status)
        });
        let why = failed.await["why"].to_string();
        assert!(why.contains("topic") && why.contains("sales"), "{why}");
    }
}

/// A task reads neither the other tasks' outputs nor the topic's undelivered entries, and the plan describes its input once. One
/// key of each kind is so large that the bytes which the node sends count its reads.
#[tokio::test(flavor = "multi_thread")]
async fn tasks_do_not_repeat_the_reads_of_their_job() {
    const PADDING_BYTES: u64 = 900_000;
    let secured = SecuredCluster::start(one_node().with_fast_elections()).await;
    let fixture = Fixture { secured, folder: ScratchDir::new(), web: String::new() };
    let topics = TopicJobs::connect(&fixture).await;
    topics.produce_words(&topics.create("words", 1).await, 0..1_200).await;
    topics.create("sorted", 1).await;
    let job = json!({"map": "lines", "reduce": "lines", "reducers": 8, "input": ["topic://words"], "output": "topic://sorted"});
    fixture.call("PUT /v1/mapreduce/jobs/sort", &job.to_string()).await;
    fixture.call("PUT /v1/topics/sorted/groups/any", r#"{"next": "0:0"}"#).await;
    let padded = json!({"name": "none", "padding": "x".repeat(PADDING_BYTES as usize)}).to_string();
    for (space, key) in
        [("mapreduce", "outputs/{mapreduce sort}/00001"), (SPACE, "sorted/undelivered/{sorted/0}/1")]
    {
        topics.0.space(space).put(key, &padded).await.expect("stored");
    }
    let _worker = fixture.spawn_worker();
    until("the job is done", async || {
        let status = fixture.call("GET /v1/mapreduce/jobs/sort", "").await;
        assert!(!status.contains(r#""state":"failed""#), "{status}");
        status.contains(r#""state":"done""#)
    })
    .await;
    let metrics = fixture.secured.api(1).get("/metrics").await;
    let reads = metrics.samples("flotilla_http_sent_bytes_total", "").sum::<u64>() / PADDING_BYTES;
    assert!((3..=6).contains(&reads), "the large keys were read {reads} times");
    let descriptions: u64 =
        metrics.samples(r#"flotilla_http_requests_total{route="/v1/topics/{topic}",method="GET""#, "").sum();
    assert!((8..30).contains(&descriptions), "the topics were described {descriptions} times");
}
