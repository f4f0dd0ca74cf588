//! What keeps topics and the other services working on a node that is short of memory, has lost a chunk or a space, or runs only
//! Kafka.

use crate::support::kafka::{
    EncodedFields, RawClient, batch, fetch_request, fetch_result, skip_to_partition_error, take_string,
};
use crate::support::{
    ClusterExt, NodeExt, RedisConnection, Reply, WebSocket, chunks_of, one_node, until, until_some,
};
use bytes::Buf;
use client::log::{Record, SPACE};
use client::{Code, Error, Range};
use serde_json::json;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tests::Cluster;
use tokio::net::TcpStream;

/// Kafka's error codes.
const CORRUPT_MESSAGE: i16 = 2;
const KAFKA_STORAGE_ERROR: i16 = 56;

/// One node with Kafka, Redis and pub/sub.
struct Broker {
    cluster: Cluster,
    kafka: String,
    redis: String,
}

impl Broker {
    async fn start(settings: &[&str]) -> Self {
        let mut cluster = Cluster::prepare(&one_node().with_fast_elections());
        let [kafka, redis, _] = ["kafka", "redis", "pubsub"].map(|service| cluster.node(1).enable(service));
        settings.iter().for_each(|setting| cluster.node(1).set(setting));
        cluster.start_all().await;
        Self { cluster, kafka, redis }
    }

    fn address(&self) -> &str {
        self.cluster.nodes()[0].http()
    }

    /// A Kafka client that has created `topic`, or found it.
    async fn kafka(&self, topic: &str) -> RawClient {
        until_some("the broker leads the topic", async || {
            TcpStream::connect(&self.kafka).await.ok()?;
            let mut client = RawClient::connect(&self.kafka).await;
            (client.try_metadata(&[topic]).await?.leaders == [1]).then_some(client)
        })
        .await
    }

    async fn call(&self, line: &str, body: &str) -> Reply {
        self.cluster.api(1).call(line, body).await
    }
}

/// Joins a group as its only member, commits an offset of `orders`, leaves, and deletes the group.
async fn use_group(kafka: &mut RawClient, group: &str) {
    let fields = || EncodedFields::default().string(group);
    let join = fields().i32(10_000).string("").string("consumer").i32(1).string("range").bytes(b"");
    let mut joined = kafka.call(11, 0, join).await;
    assert_eq!(joined.get_i16(), 0);
    let (generation, [_, _, member]) = (joined.get_i32(), [(); 3].map(|()| take_string(&mut joined)));
    let as_member = || fields().i32(generation).string(&member);
    assert_eq!(kafka.call(14, 0, as_member().i32(1).string(&member).bytes(b"all")).await.get_i16(), 0);
    assert_eq!(kafka.call(12, 0, as_member()).await.get_i16(), 0);
    let mut committed =
        kafka.call(8, 2, as_member().i64(-1).topic("orders", 1).i32(0).i64(1).string("")).await;
    skip_to_partition_error(&mut committed);
    assert_eq!(committed.get_i16(), 0);
    assert_eq!(kafka.call(13, 0, fields().string(&member)).await.get_i16(), 0);
    assert!(kafka.call(42, 0, EncodedFields::default().i32(1).string(group)).await.ends_with(&[0, 0]));
}

/// Opens a transaction in `orders`. Returns the start of its requests.
async fn begin_transaction(kafka: &mut RawClient) -> EncodedFields {
    let id = || EncodedFields::default().string("payments");
    let mut producer = kafka.call(22, 0, id().i32(600_000)).await.split_off(4);
    assert_eq!(producer.get_i16(), 0);
    let producer = id().raw(&producer);
    assert!(kafka.call(24, 0, producer.clone().topic("orders", 1).i32(0)).await.ends_with(&[0, 0]));
    producer
}

/// A node that refuses new data serves consumers, and everything that frees space.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_can_be_consumed_and_emptied() {
    let mut broker = Broker::start(&[]).await;
    let (mut kafka, value) = (broker.kafka("orders").await, "v".repeat(1_000));
    for _ in 0..4 {
        broker.call("POST /v1/topics/orders/records?key=same", &value).await;
    }
    let transaction = begin_transaction(&mut kafka).await;
    broker.call("POST /v1/pubsub/acks?topic=orders&as=early&number=1", "").await;
    broker.call("PUT /v1/files/photos/cat", &value.repeat(500)).await;
    let mut redis = RedisConnection::open(&broker.redis).await;
    let fill = format!("RPUSH list {}", "item ".repeat(2_000));
    for command in ["MSET a 1 b 2", "HSET hash a 1 b 2", "XADD stream * a 1", "XADD stream * a 2", &fill] {
        redis.call(command).await;
    }
    let lease = broker.cluster.client().await.lease(Duration::from_secs(600)).await.expect("a lease").id();

    let node = broker.cluster.node(1);
    node.kill().await;
    node.set("memory_bytes_max=4194304");
    node.start();
    until_some("the node refuses new data", async || {
        (broker.cluster.api(1).try_send("PUT /v1/kv/new", "data").await?.status == 507).then_some(())
    })
    .await;
    let (mut kafka, client) = (broker.kafka("orders").await, broker.cluster.client().await);
    for record in [batch(b"small", 1, 1), batch(&[0; 600_000], 1, 1)] {
        // The broker closes a connection after a batch that the store has failed.
        assert_eq!(broker.kafka("orders").await.produce("orders", &record).await.0, KAFKA_STORAGE_ERROR);
    }
    use_group(&mut kafka, "billing").await;
    assert!(kafka.call(26, 0, transaction.raw(&[0])).await.ends_with(&[0, 0]), "the abort fails");
    broker.call("PUT /v1/topics/orders/groups/shipping", r#"{"next": "0:2"}"#).await;
    broker.call("POST /v1/pubsub/acks?topic=orders&as=audit&number=2", "").await;
    let mut member = WebSocket::open(broker.address(), "/v1/pubsub/socket").await;
    member.send_json(json!({"sub": "orders", "group": "packing", "from": 1})).await;
    assert_eq!(member.json_with("data").await["number"], 1);
    drop(member);
    let deletion = EncodedFields::default().topic("orders", 1).i32(0).i64(1).i32(10_000);
    assert!(kafka.call(21, 0, deletion).await.ends_with(&[0, 0, 0, 1, 0, 0]), "DeleteRecords fails");

    // Compaction writes its segments as sealing does.
    let config =
        json!({"config": {"cleanup.policy": "compact", "segment.ms": "1", "retention.ms": "9000000"}});
    broker.call("PATCH /v1/topics/orders?confirm=true", &config.to_string()).await;
    until("the records have moved into a chunk", async || {
        let page = broker.call("GET /v1/topics/orders/records", "").await.json();
        page["records"][0]["offset"] == 3
    })
    .await;
    for line in ["DELETE /v1/topics/orders", "DELETE /v1/files/photos/cat", "DELETE /v1/files/photos"] {
        broker.call(line, "").await;
    }
    broker.call(&format!("POST /v1/leases/{}/revoke", lease.0), "").await;

    let mut redis = RedisConnection::open(&broker.redis).await;
    for (command, reply) in [
        ("EXPIRE a 1000", ":1"),
        ("DEL b", ":1"),
        ("LPOP list", "item"),
        ("LTRIM list 1000 -1", "+OK"),
        ("XTRIM stream MAXLEN 1", ":1"),
        ("HDEL hash a", ":1"),
        ("DEL hash list", ":2"),
    ] {
        assert_eq!(redis.call(command).await, reply, "{command}");
    }
    for command in ["SET new 1", "RPUSH list item", "XADD stream * a 3"] {
        assert!(redis.call(command).await.contains("OOM"), "{command}");
    }
    let refused = client.transaction().put("new", "data").delete("absent").commit().await;
    assert!(matches!(refused, Err(Error::Rejected { code: Code::InsufficientStorage, .. })), "{refused:?}");

    // As after the shutdown of the node that ran the task.
    let space = client.space("redis");
    space.delete("tasks/sweep").await.expect("deleted");
    let claim = async || Some(space.get("tasks/sweep").await.ok()??.revision);
    let first = until_some("the node claims the task that frees deleted values", claim).await;
    until("it renews its claim", async || claim().await > Some(first)).await;
}

/// Every consumer stops at a lost chunk and learns its offsets, or skips it and says so. Retention passes it.
#[tokio::test(flavor = "multi_thread")]
async fn consumers_report_a_lost_chunk() {
    let broker = Broker::start(&[]).await;
    let (mut kafka, client) = (broker.kafka("orders").await, broker.cluster.client().await);
    for value in [&b"before"[..], &[0; 600_000], b"after"] {
        assert_eq!(kafka.produce("orders", &batch(value, 1, 1)).await.0, 0);
    }
    let is_large = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() >= 600_000);
    chunks_of(&broker.cluster, 1)
        .into_iter()
        .filter(is_large)
        .try_for_each(std::fs::remove_file)
        .expect("removed");

    for (offset, expected) in [(0, Ok(vec![0])), (1, Err(CORRUPT_MESSAGE)), (2, Ok(vec![2]))] {
        let fetch = fetch_request("orders", [0, 1, i32::MAX], &[(offset, i32::MAX)]);
        assert_eq!(fetch_result(kafka.call(1, 4, fetch).await), [expected]);
    }
    let stopped = broker.cluster.cli().run("topic consume orders --follow").await;
    assert_eq!((&stopped.stdout[..], stopped.status.success()), (&b"before\n"[..], false));
    assert!(
        stopped.stderr.contains("offsets 1 to 1") && stopped.stderr.contains("at offset 2"),
        "{}",
        stopped.stderr
    );
    let skipped = broker.cluster.cli().run("topic consume orders --skip-damaged").await;
    assert_eq!((&skipped.stdout[..], skipped.code()), (&b"before\nafter\n"[..], Some(0)));
    assert!(skipped.stderr.contains("skipped offsets 1 to 1 of partition 0"), "{}", skipped.stderr);
    let (status, problem) =
        broker.cluster.api(1).send("GET /v1/topics/orders/records?from=1", "").await.status_and_text();
    assert!(status == 500 && problem.contains("damaged_records"), "{problem}");
    let mut socket =
        WebSocket::open(broker.address(), "/v1/topics/orders/socket?from=1&skip_damaged=true").await;
    let damaged = json!([{"partition": 0, "start_offset": 1, "end_offset": 2}]);
    assert_eq!(socket.json_with("damaged").await["damaged"], damaged);
    let mut subscriber = WebSocket::open(broker.address(), "/v1/pubsub/socket").await;
    subscriber.send_json(json!({"sub": "orders", "from": 1})).await;
    assert!(subscriber.json_with("ended").await.to_string().contains("offsets 1 to 1"));
    let topic = client.describe_topic("orders").await.expect("described");
    let read =
        client.read_topic(&topic).from("1".parse().expect("an offset")).next_page(Duration::ZERO).await;
    assert!(matches!(read, Err(Error::Rejected { code: Code::Internal, .. })), "{read:?}");

    let job = json!({"map": "lines", "input": ["topic://orders"], "output": "topic://orders"});
    broker.call("PUT /v1/mapreduce/jobs/copy", &job.to_string()).await;
    let mut worker = broker.cluster.cli().in_folder(broker.cluster.directory()).command("worker");
    let _worker = worker.stderr(Stdio::null()).spawn().expect("a worker");
    let failed = until_some("the job has failed", async || {
        Some(broker.call("GET /v1/mapreduce/jobs/copy", "").await.json())
            .filter(|job| job["state"] == "failed")
    });
    assert!(failed.await["why"].to_string().contains("offsets 1 to 1"));

    broker.cluster.api(1).call("PUT /v1/pubsub/settings/orders?confirm=true", json!({"bytes_max": 1})).await;
    until_some("pub/sub's retention has passed the lost chunk", async || {
        (client.describe_topic("orders").await.ok()?.partitions[0].start_offset == 3).then_some(())
    })
    .await;
}

/// Without their spaces, topics start anew, with no restart.
#[tokio::test(flavor = "multi_thread")]
async fn topics_work_after_their_spaces_are_removed() {
    let broker = Broker::start(&[]).await;
    let client = broker.cluster.client().await;
    for group in ["before", "after"] {
        let mut kafka = broker.kafka("orders").await;
        until("the new topic gets its first record", async || {
            broker.kafka("orders").await.produce("orders", &batch(b"first", 1, 1)).await == (0, 0)
        })
        .await;
        use_group(&mut kafka, group).await;
        let topic = client.describe_topic("orders").await.expect("described");
        let produce = client.transaction().produce(&topic, Record::new("second")).expect("a small record");
        produce.commit().await.expect("committed");
        until("the inbox is delivered", async || {
            broker.cluster.api(1).send("GET /v1/topics/orders/lines", "").await.body == "first\nsecond\n"
        })
        .await;
        let refused = broker.cluster.cli().run("space remove flotilla-kafka --yes").await;
        assert!(refused.stderr.contains("open Kafka transactions"), "{}", refused.stderr);
        for space in ["flotilla-log", SPACE] {
            broker.cluster.flotilla(0, &format!("space remove {space} --yes")).await;
        }
    }
}

/// Kafka's records are sealed although no other service that writes topics runs.
#[tokio::test(flavor = "multi_thread")]
async fn kafka_alone_maintains_its_topics() {
    let broker = Broker::start(&[
        "services.topics.enabled=false",
        "services.pubsub.enabled=false",
        "services.metrics.enabled=false",
    ])
    .await;
    let (mut kafka, log) =
        (broker.kafka("orders").await, broker.cluster.client().await.space("flotilla-log"));
    for _ in 0..3 {
        assert_eq!(kafka.produce("orders", &batch(&[0; 100_000], 1, 1)).await.0, 0);
    }
    until_some("the records have left the keys", async || {
        let keys = log.scan(Range::prefix("data/")).collect(usize::MAX).await.ok()?;
        keys.iter().all(|key| key.value.len() < 1_000).then_some(())
    })
    .await;
}
