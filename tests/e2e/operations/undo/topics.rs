//! A topic goes back while a Kafka consumer or a stream job reads it.

use crate::support::kafka::{EncodedFields, RawClient, take_string};
use crate::support::{
    Cli, ClusterExt, NodeExt, RunExt, ScratchDir, SecuredCluster, Shell, one_node, until_some,
};
use bytes::Buf;
use serde_json::{Value, json};

const UNKNOWN_MEMBER_ID: i16 = 25;
const NOT_COORDINATOR: i16 = 16;

/// Records in chunks and in keys return with the group's offset. The member must join again, and another topic keeps its later state.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_comes_back_with_its_offsets() {
    let mut node = SecuredCluster::prepare(&one_node().with_fast_elections()).await;
    let address = node.cluster.node(1).enable("kafka");
    node.start_all().await;
    let (api, cli, backup) = (node.api(1), node.cli(), node.cluster.path("backup"));
    let append = async |value: &str, next: u64| {
        for topic in ["orders", "other"] {
            api.call(&format!("POST /v1/topics/{topic}/records"), value).await;
            api.call(&format!("PUT /v1/topics/{topic}/groups/g"), &format!(r#"{{"next":"0:{next}"}}"#)).await;
        }
    };
    let read = async |topic: &str| {
        let lines = api.call(&format!("GET /v1/topics/{topic}/lines"), "").await.text();
        let group = node.admin_json(1, &format!("GET /v1/topics/{topic}/groups/g"), "").await;
        (Vec::from_iter(lines.lines().map(str::len)), group["offsets"][0]["offset"].as_u64())
    };
    for topic in ["orders", "other"] {
        cli.expect(0, &["topic", "create", topic]).await;
    }
    append(&"x".repeat(600_000), 0).await;
    append("two", 1).await;
    cli.expect(0, &["backup", &backup]).await;
    append("later", 3).await;
    let printed = Cli::offline()
        .expect(0, &["inspect-backup", "get", &backup, "--topic", "orders", "--key", "0"])
        .await;
    assert!(printed.text().lines().nth(1).is_some_and(|line| line.contains(r#""value":"two""#)));

    let group = || EncodedFields::default().string("g");
    let call = async |key: i16, body: EncodedFields| {
        RawClient::try_connect(&address).await?;
        RawClient::authenticate(&address, &node.admin)
            .await
            .ok()?
            .try_call(key, 2, body)
            .await
            .map(|mut it| it.split_off(4))
    };
    let (generation, member) = until_some("the consumer joins", async || {
        let subscription = EncodedFields::default().i16(0).i32(1).string("orders").i32(-1);
        let join = group().i32(600_000).i32(600_000).string("").string("consumer").i32(1).string("range");
        let mut response = call(11, join.bytes(&subscription.0)).await?;
        let (code, generation) = (response.get_i16(), response.get_i32());
        let [_, _, member] = (code == 0).then(|| [(); 3].map(|()| take_string(&mut response)))?;
        Some((generation, member))
    })
    .await;
    for (flags, is_evicted) in [(["--as", "copy"], false), (["--replace", "--yes"], true)] {
        cli.expect(0, &["restore", &backup, "--topic", "orders", flags[0], flags[1]]).await;
        let heartbeat = until_some("the coordinator answers", async || {
            let code = call(12, group().i32(generation).string(&member)).await?.get_i16();
            (code != NOT_COORDINATOR).then_some(code)
        });
        assert_eq!(heartbeat.await == UNKNOWN_MEMBER_ID, is_evicted, "{flags:?}");
    }
    assert_eq!(read("orders").await, (vec![600_000, 3], Some(1)));
    assert_eq!(read("other").await, (vec![600_000, 3, 5], Some(3)));

    api.call("DELETE /v1/topics/orders", "").await;
    cli.expect(0, &["restore", &backup, "--topic", "orders"]).await;
    assert_eq!(read("orders").await, (vec![600_000, 3], Some(1)));
}

/// Running jobs on the log and on a subscription count a record that takes a discarded one's offset, and count none twice.
#[tokio::test(flavor = "multi_thread")]
async fn stream_jobs_follow_their_topic_back() {
    let mut node = SecuredCluster::prepare(&one_node().with_fast_elections()).await;
    node.cluster.node(1).enable("pubsub");
    node.start_all().await;
    let (api, cli, backup, folder) =
        (node.api(1), node.cli(), node.cluster.path("backup"), ScratchDir::new());
    let shell = Shell::new(folder.root(), &node.cluster.seeds().join(","))
        .with_variable("FLOTILLA_TOKEN", &node.admin);
    let _worker = shell.spawn("exec flotilla worker --slots 2 2>worker.log");
    let publish = async |amount: u64| {
        cli.expect(0, &["pub", "orders", &json!({"shop": "a", "amount": amount}).to_string()]).await;
    };
    let jobs = [("log", "topic://orders"), ("subscription", "orders")];
    let expect_totals = async |expected: u64| {
        for (name, _) in jobs {
            let total = until_some("the job counts the record", async || {
                let printed = shell.text(&format!("flotilla kv get {name}/a || true")).await;
                serde_json::from_str::<Value>(&printed).ok()?["total"]
                    .as_u64()
                    .filter(|total| *total >= expected)
            });
            assert_eq!(total.await, expected, "{name}");
        }
    };
    api.call("PUT /v1/pubsub/settings/orders", json!({})).await;
    publish(1).await;
    for (name, topic) in jobs {
        let job = json!({
            "name": name, "key": "shop", "source": {"topic": topic},
            "aggregate": {"total": "sum amount"}, "sink": {"keys": format!("{name}/")},
        });
        node.admin_json(1, "POST /v1/stream/jobs", &job.to_string()).await;
    }
    cli.expect(0, &["backup", &backup]).await;
    publish(10).await;
    expect_totals(11).await;
    cli.expect(0, &["restore", &backup, "--topic", "orders", "--replace", "--yes"]).await;
    publish(100).await;
    expect_totals(111).await;
}
