//! Losing leaders, for real: SIGKILL under load, over and over.

use common::btree::CollectBTree;
use common::sort::SortIndirect;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tests::{Appenders, Cluster, Node, Shape, eventually};
use tokio::time::Instant;

/// How often the leader is killed while one client measures.
const KILLS_MEASURED: usize = 20;

/// The median time from the kill to the next acknowledged write: less than followers take if they wait for their timeouts,
/// and plenty for a slow machine if they notice the crash.
const MEDIAN_MAX: Duration = Duration::from_secs(1);

/// The failover measurement: its kills, its data groups, its keys (enough to reach every group), and its target.
const FAILOVER_KILLS: usize = 10;
const FAILOVER_GROUPS: u32 = 4;
const FAILOVER_KEYS: usize = 32;
const FAILOVER_MEDIAN_MAX: Duration = Duration::from_millis(300);

/// How often the leader is killed while clients append, how many append, and how many appends of theirs are
/// acknowledged before each kill.
const KILLS_UNDER_APPENDS: usize = 10;
const CLIENTS: u64 = 5;
const APPENDS_BETWEEN: usize = 50;

/// When the leader dies, writes go on within a second in the median of twenty deaths, and nothing is lost.
#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_after_a_leader_dies() {
    let mut cluster = Cluster::start(Shape::default()).await;
    let client = cluster.connect().await;
    let mut pauses = Vec::new();
    for round in 0..KILLS_MEASURED {
        client.put("warm", round.to_string()).await.expect("a cluster that is ready takes writes");
        let killed = cluster.kill_leader(1).await;
        let began = Instant::now();
        client.put(format!("after/{round}"), "kept").await.expect("two of three nodes go on");
        pauses.push(began.elapsed());
        println!("kill {round:2} of n{killed}: writes went on after {:?}", pauses[round]);
        cluster.start_all().await;
    }
    pauses.sort();
    let median = pauses[pauses.len() / 2];
    println!("median {median:?}, longest {:?}", pauses[pauses.len() - 1]);
    for round in 0..KILLS_MEASURED {
        let value = client.get(format!("after/{round}")).await.expect("a cluster that is ready answers");
        assert_eq!(value.expect("an acknowledged write is kept").bytes, "kept");
    }
    assert!(median <= MEDIAN_MAX, "median {median:?} exceeds {MEDIAN_MAX:?}: {pauses:?}");
}

/// Measures the time from SIGKILL of a node that leads all groups until each has acknowledged a write: through the Rust
/// client, through plain HTTP at a surviving node, and for the controller.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: it needs an optimised binary and an idle machine"]
async fn failover_meets_its_target() {
    let mut cluster = Cluster::start(Shape { groups: FAILOVER_GROUPS, ..Shape::default() }).await;
    let client = cluster.connect().await;
    let put_all = || join_all((0..FAILOVER_KEYS).map(|key| client.put(format!("client/{key}"), "value")));
    let mut pauses = Vec::new();
    for _ in 0..FAILOVER_KILLS {
        let victim = gather_leaders(&cluster).await;
        client.cluster().await.expect("a cluster that is ready answers");
        assert!(put_all().await.iter().all(Result::is_ok));
        let survivor = cluster.node(victim % 3 + 1).http().to_owned();
        let began = Instant::now();
        cluster.node(victim).begin_kill();
        let rust = async {
            assert!(put_all().await.iter().all(Result::is_ok));
            began.elapsed()
        };
        let http = async {
            let put = |key| put_until_acknowledged(format!("http://{survivor}/v1/kv/http/{key}"), "value");
            join_all((0..FAILOVER_KEYS).map(put)).await;
            began.elapsed()
        };
        let controller = async {
            let url = format!("http://{survivor}/v1/cluster/nodes");
            put_until_acknowledged(url, r#"{"dead_after_ms":60000}"#).await;
            began.elapsed()
        };
        let pause: [Duration; 3] = tokio::join!(rust, http, controller).into();
        println!("kill of n{victim}: client, HTTP, controller {:?} ms", pause.map(|it| it.as_millis()));
        pauses.push(pause);
        cluster.node(victim).ended().await;
        cluster.start_all().await;
    }
    let medians = [0, 1, 2].map(|path| {
        pauses.sort_indirect_by_key(|pause| pause[path]);
        pauses[FAILOVER_KILLS / 2][path]
    });
    println!("medians: client, HTTP, controller {:?} ms", medians.map(|it| it.as_millis()));
    assert!(medians.iter().all(|median| *median <= FAILOVER_MEDIAN_MAX));
}

/// Makes the controller's leader lead all data groups too, and returns it.
async fn gather_leaders(cluster: &Cluster) -> u64 {
    let (node, seeds) = (cluster.leader(0).await, cluster.seeds().join(","));
    for group in 1..=u64::from(FAILOVER_GROUPS) {
        let command = format!("group lead {group} {node} --nodes {seeds}");
        eventually(&format!("n{node} leads g{group}"), || async {
            let has_succeeded = tests::run(command.split(' ')).await.status.success();
            (has_succeeded && cluster.leader(group).await == node).then_some(())
        })
        .await;
    }
    node
}

async fn put_until_acknowledged(url: String, body: &'static str) {
    eventually(&format!("PUT {url} succeeds"), || async {
        tests::http().put(&url).body(body).send().await.ok()?.error_for_status().ok().map(drop)
    })
    .await;
}

/// Five clients append without a pause while the leader is killed ten times, each time in the middle of some appends:
/// all take effect exactly once each, in each client's order.
#[tokio::test(flavor = "multi_thread")]
async fn appends_take_effect_once_across_leaders() {
    let mut cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    let key = |client, round, _| format!("client/{client}/{round}");
    let appenders = Appenders::start(&cluster, CLIENTS, key, false).await;
    let mut interrupted = 0;
    for kill in 0..KILLS_UNDER_APPENDS {
        appenders.begin_round(kill, Duration::ZERO);
        appenders.served(APPENDS_BETWEEN).await;
        let leader = cluster.leader(1).await;
        let (open_before, node) = (appenders.in_flight(), cluster.node(leader));
        node.begin_kill();
        let open = appenders.in_flight();
        let across = open.iter().zip(&open_before).filter(|(now, then)| now.is_some() && now == then).count();
        node.ended().await;
        assert!(open_before.iter().any(Option::is_some), "no append was open when n{leader} was killed");
        println!("kill {kill} of n{leader}: {across} of {CLIENTS} clients had an append open");
        interrupted += across;
        cluster.start_all().await;
    }
    assert!(interrupted >= KILLS_UNDER_APPENDS, "too few appends were open at a kill: {interrupted}");
    appenders.finish(cluster.connect().await).await;
}

/// A node that was away while thousands of writes were made catches up, and serves them when it is the only
/// one to ask.
#[tokio::test(flavor = "multi_thread")]
async fn a_returning_node_catches_up() {
    let mut cluster = Cluster::start(Shape::default()).await;
    let client = cluster.connect().await;
    let leader = cluster.leader(1).await;
    let away = (1..=3).find(|node| *node != leader).expect("two followers");
    cluster.node(away).kill().await;
    let written: BTreeMap<String, String> =
        (0..2_000).map(|number| (format!("k{number:04}"), format!("v{number}"))).collect_map();
    let puts =
        written.iter().map(|(key, value)| client::Operation::put(key, value, client::WritePrecondition::Any));
    for answer in client.batch(puts).await {
        answer.expect("two of three nodes take writes");
    }
    cluster.node(away).start();
    cluster.node(away).ready().await;
    let node = &cluster.nodes()[away as usize - 1];
    eventually("the returned node shows every write from its own memory", || async {
        (own_keys(node).await? == written).then_some(())
    })
    .await;
}

/// All keys that start with k, with their values, as the node itself holds them. Each page starts with the last key
/// of the one before.
async fn own_keys(node: &Node) -> Option<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    let mut start = "k".to_owned();
    loop {
        let path = format!("/v1/kv?prefix=k&limit=1000&consistency=stale&start={start}");
        let page = node.get_json(&path).await?;
        let records = page["keys"].as_array()?;
        for record in records {
            found.insert(record["key"].as_str()?.to_owned(), record["value"].as_str()?.to_owned());
        }
        if page["cursor"].is_null() {
            return Some(found);
        }
        start = found.last_key_value()?.0.clone();
    }
}
