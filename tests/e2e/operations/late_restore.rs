//! A backup that is a year old: everything keeps the time that it had left.

use crate::support::{ClusterExt, NodeExt, Payload, RedisConnection, Reply, one_node, until, until_some};
use client::Range;
use serde_json::{Value, json};
use tests::Cluster;

const DAY_MS: i64 = 86_400_000;
const AGE_MS: i64 = 365 * DAY_MS;

/// How much older than the backup some lines and samples are. That is beyond their retention.
const STALE_MS: i64 = 35 * DAY_MS;

/// One node, and the address of its Redis port.
struct Site {
    cluster: Cluster,
    redis: String,
}

impl Site {
    fn prepare() -> Self {
        let mut cluster = Cluster::prepare(&one_node().with_fast_elections());
        let node = cluster.node(1);
        for setting in
            ["logs.seal_age_ms=200", "metrics.seal_age_ms=200", "metrics.hour_days=30", "bus.enabled=true"]
        {
            node.set(&format!("services.{setting}"));
        }
        let [redis, _] = ["redis", "pubsub"].map(|service| node.enable(service));
        Self { cluster, redis }
    }

    /// Sends a request such as `PUT /v1/kv/a`, which must succeed.
    async fn send(&self, line: &str, body: impl Payload) -> Reply {
        self.cluster.api(1).call(line, body).await
    }

    async fn json(&self, path: &str) -> Value {
        until_some(path, || self.cluster.nodes()[0].get_json(path)).await
    }

    async fn redis(&self, command: &str) -> String {
        RedisConnection::open(&self.redis).await.call(command).await
    }

    async fn now_ms(&self) -> i64 {
        let client = self.cluster.client().await;
        client.time().await.expect("the time").agreed_unix_ms().cast_signed()
    }

    /// Writes a line and a sample, and waits until the node has so many segments, and retention has noted the time of day.
    async fn record(&self, name: &str, segments: usize) -> i64 {
        self.send("POST /v1/logs?program=shop", format!("{name}\n")).await;
        self.send("POST /v1/metrics/import", format!("{name} 1\n")).await;
        let client = self.cluster.client().await;
        until_some("both are sealed", async || {
            let keys =
                client.space("flotilla-telemetry").scan(Range::default()).collect(usize::MAX).await.ok()?;
            let count =
                |part| keys.iter().filter(|it| String::from_utf8_lossy(&it.key).contains(part)).count();
            (count("/segment/") >= segments && count("/journal/") == 0 && count("}/clock") == 2).then_some(())
        })
        .await;
        self.now_ms().await
    }

    /// Whether it has the line, and the sample, that were recorded before `time_ms`.
    async fn has_recorded(&self, name: &str, time_ms: i64) -> [bool; 2] {
        let lines =
            self.cluster.flotilla(0, &["logs", "--raw", "--program", "shop", "--since", "500d"]).await.stdout;
        let query = format!(
            "/v1/metrics/api/v1/query?query=last_over_time({name}[1h])&time={}",
            time_ms / 1_000 + 60
        );
        [
            String::from_utf8_lossy(&lines).contains(name),
            self.json(&query).await.pointer("/data/result/0").is_some(),
        ]
    }

    async fn record_count(&self, topic: &str) -> Option<u64> {
        let partition = &self.json(&format!("/v1/topics/{topic}")).await["partitions"][0];
        Some(partition["end_offset"].as_u64()? - partition["start_offset"].as_u64()?)
    }

    async fn produce(&self, topic: &str, age_ms: i64) {
        let config = json!({"name": topic, "partitions": 1, "config": {"retention.ms": age_ms.to_string()}});
        self.send("POST /v1/topics", config).await;
        self.send(&format!("PUT /v1/pubsub/settings/{topic}-news"), json!({"age_ms_max": age_ms})).await;
        self.append(topic).await;
    }

    async fn append(&self, topic: &str) {
        self.send(&format!("POST /v1/topics/{topic}/records"), "a record").await;
        self.send(&format!("POST /v1/pubsub/topics/{topic}-news"), "a message").await;
    }

    /// Waits until the retention of topics and of pub/sub has removed something, and checks what they have spared.
    async fn assert_restored(&self, upload: &str) {
        // Retention visits the partitions that were appended to in rounds. When the second has begun, the first has ended.
        self.append("orders").await;
        for round in ["first", "second"] {
            self.produce(round, 1).await;
            for topic in [round.to_owned(), format!("{round}-news")] {
                let is_empty = async || (self.record_count(&topic).await? == 0).then_some(());
                until_some("retention has run", is_empty).await;
            }
        }
        for topic in ["orders", "orders-news"] {
            assert_eq!(self.record_count(topic).await, Some(2), "{topic}");
        }
        let now_ms = self.now_ms().await;
        let assert_near = |ms: Option<i64>, expected_ms: i64| {
            assert!(
                ms.is_some_and(|ms| (ms - expected_ms).abs() < DAY_MS / 24),
                "{ms:?} is not near {expected_ms}"
            );
        };
        assert_near(self.json(upload).await["expires_ms"].as_i64(), now_ms + 7 * DAY_MS);
        assert_near(self.json("/v1/files/transfers").await["files"][0]["modified_ms"].as_i64(), now_ms);
        assert_near(self.redis("PTTL session").await[1..].parse().ok(), DAY_MS);
    }
}

/// A new cluster continues the backup's clock, and an existing one moves the data's times. In both, what was due at the backup
/// goes, and nothing else, also after a restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_year_in_a_backup_ages_nothing() {
    let (mut source, mut new, mut existing) = (Site::prepare(), Site::prepare(), Site::prepare());
    let clock = source.cluster.shift_clock(1, -AGE_MS - STALE_MS);
    tokio::join!(source.cluster.start_all(), new.cluster.start_all(), existing.cluster.start_all());
    let stale_ms = source.record("stale", 2).await;
    // After downtime, the source's retention waits for a day.
    source.cluster.kill_all().await;
    clock.set(-AGE_MS);
    source.cluster.start_all().await;
    until("the time of day is corrected", async || source.now_ms().await > stale_ms + DAY_MS).await;
    let fresh_ms = source.record("fresh", 4).await;
    source.produce("orders", DAY_MS).await;
    source.send("PUT /v1/files/transfers/a", "a file").await;
    let upload =
        source.send("POST /v1/files/-/uploads", json!({"path": "transfers/b", "size": 9, "name": "b"})).await;
    let upload = format!("/v1/files/-/uploads/{}", upload.json()["id"].as_str().expect("an id"));
    assert_eq!(source.redis(&format!("SET session 1 PX {DAY_MS}")).await, "+OK");
    let backup = source.cluster.path("backup");
    source.cluster.flotilla(0, &["backup", &backup]).await;
    let backed_up_ms = source.json("/v1/services/time").await["latest_ms"].as_i64().expect("a time");
    source.cluster.kill_all().await;

    let into_new = async {
        new.cluster.flotilla(0, &["restore", &backup]).await;
        new.cluster.flotilla(0, "cluster take-over --yes").await;
        let time_ms = new.json("/v1/services/time").await["latest_ms"].as_i64().expect("a time");
        assert!((time_ms - backed_up_ms).abs() < DAY_MS, "{time_ms} does not continue {backed_up_ms}");
        new.assert_restored(&upload).await;
        assert_eq!(new.has_recorded("fresh", fresh_ms).await, [true; 2]);
    };
    let into_existing = async {
        // This starts its own clock.
        existing.now_ms().await;
        existing.cluster.flotilla(0, &["restore", &backup, "--into-existing"]).await;
        existing.cluster.flotilla(0, "cluster take-over --yes").await;
        existing.cluster.kill_all().await;
        existing.cluster.start_all().await;
        let is_expired =
            async || (existing.has_recorded("stale", stale_ms).await == [false; 2]).then_some(());
        tokio::join!(existing.assert_restored(&upload), until_some("what was due has expired", is_expired));
        assert_eq!(existing.has_recorded("fresh", fresh_ms).await, [true; 2]);
    };
    tokio::join!(into_new, into_existing);
}
