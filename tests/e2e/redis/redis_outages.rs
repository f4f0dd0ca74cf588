//! The Redis port while one group has no quorum, or links are slow.

use crate::redis::redis_transactions::{key_in_group, topology};
use crate::support::{ClusterExt, RedisConnection, start_redis};
use client::{Client, TopologyGroup};
use futures_util::future::join_all;
use std::time::Duration;
use tests::{Cluster, ProxiedPeerNetwork, Shape};
use tokio::time::{sleep, timeout};

/// While clients try the keys of a group without a quorum, which also keeps the cluster time, commands on other keys succeed
/// before those clients get their errors.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_without_a_quorum_fails_only_its_own_keys() {
    let (mut cluster, ports) = start_redis(Shape { nodes: 5, groups: 5, ..Shape::default() }).await;
    let topology = topology(&cluster).await;
    let lost = topology.group(topology.group_of(topology.shard_of("clock"))).expect("a group");
    let survives =
        |group: &&TopologyGroup, victims: &[_]| !victims.iter().all(|node| group.replicas.contains(node));
    let pairs = [[0, 1], [0, 2], [1, 2]].map(|pair| pair.map(|index| lost.replicas[index]));
    let survivors =
        |victims: &[_]| Vec::from_iter(topology.groups.iter().filter(|group| survives(group, victims)));
    let victims = pairs.into_iter().max_by_key(|victims| survivors(victims).len()).expect("a pair");
    let healthy = survivors(&victims);
    let [a, b, dead] = [healthy[0], healthy[1], lost].map(|group| key_in_group(&topology, group.id.0));
    let node =
        (0..5).find(|index| victims.iter().all(|victim| victim.0 != u64::from(*index) + 1)).expect("a node");
    let open = async || RedisConnection::open(&ports.address(node)).await;
    let mut redis = open().await;
    redis.call_until(&format!("SET {dead} 1 EX 100"), "+OK").await;
    let store = Client::connect([cluster.seeds()[usize::from(node)].clone()]).await.expect("a client");

    for victim in victims {
        cluster.node(victim.0).kill().await;
    }
    for key in [&a, &b] {
        redis.call_until(&format!("SET {key} 0"), "+OK").await;
    }
    // The last shard decides a transaction.
    let keys = || (0..10_000).map(|n| format!("t{n}"));
    let in_group =
        |key: &String, group: &TopologyGroup| topology.group_of(topology.shard_of(key)) == group.id;
    let decider =
        keys().filter(|key| in_group(key, lost)).max_by_key(|key| topology.shard_of(key)).expect("a key");
    let prepared = keys().filter(|key| healthy.iter().any(|group| in_group(key, group)));
    let prepared = prepared.min_by_key(|key| topology.shard_of(key)).expect("a key");

    let mut waiter = open().await;
    waiter.send(&format!("BLPOP {{{a}}}list {{{b}}}list 0")).await;
    let mut pipeline = open().await;
    pipeline.send(&format!("INCR {{{a}}}p\r\nINCR {dead}\r\nINCR {{{a}}}p")).await;
    let doomed = [
        format!("INCR {dead}"),
        format!("MSET {a} 7 {dead} 7"),
        format!("EVAL \"redis.call('incr', KEYS[1]) return redis.call('incr', '{dead}')\" 1 {a}"),
        format!("BLPOP {{{dead}}}list 0"),
    ];
    let fail = async |command: &String| {
        let reply = open().await.call(command).await;
        assert!(reply.starts_with("-CLUSTERDOWN") || reply.starts_with("-UNCERTAIN"), "{command}: {reply}");
    };
    let failures = join_all(doomed.iter().map(fail));
    let transaction = store.transaction().put(&prepared, "1").put(&decider, "1").commit();
    let successes = async {
        sleep(Duration::from_millis(300)).await;
        assert_eq!(redis.call(&format!("INCR {a}")).await, ":1");
        assert_eq!(redis.call(&format!("MSET {a} 2 {b} 2")).await, "+OK");
        // The scripts are stored in various groups.
        let script = async |n| {
            open().await.call(&format!("EVAL \"return redis.call('get', KEYS[1]) + {n}\" 1 {b}")).await
        };
        assert_eq!(join_all((0..20).map(script)).await, Vec::from_iter((2..22).map(|n| format!(":{n}"))));
        assert_eq!(store.get(&prepared).await, Ok(None));
    };
    let (mut failures, mut transaction) = (Box::pin(failures), Box::pin(transaction));
    tokio::select! {
        () = successes => {}
        _ = &mut failures => panic!("the other groups' keys have waited for the lost group"),
        ended = &mut transaction => panic!("the other groups' keys have waited for a transaction: {ended:?}"),
    }
    failures.await;
    // By now the node's last reading of the cluster time is too old, and no watch of the database starts.
    assert_eq!(redis.call(&format!("RPUSH {{{b}}}list job")).await, ":1");
    assert_eq!(timeout(Duration::from_secs(5), waiter.reply()).await, Ok(format!("{{{b}}}list job")));
    assert_eq!(pipeline.reply().await, ":1");
    assert!(pipeline.reply().await.starts_with("-CLUSTERDOWN"));
    assert_eq!(pipeline.reply().await, ":2");
    // `INFO` answers, without the sums that lack a group. Its text arrives line by line.
    redis.send("INFO ALL\r\nQUIT").await;
    let mut info = String::new();
    while let Some(line) = redis.0.try_line().await {
        info += &line;
    }
    assert!(
        info.contains("role:master") && !info.contains("used_memory:") && !info.contains("db0"),
        "{info}"
    );
}

/// On slow links, a consumer at a follower gets its turn within a few commits of a producer at the leader that never pauses.
#[tokio::test(flavor = "multi_thread")]
async fn a_distant_writer_is_not_starved() {
    const PUSHES_MAX: u32 = 24;
    let mut cluster = Cluster::prepare(&Shape::default());
    let (network, ports) = (ProxiedPeerNetwork::interpose(&mut cluster).await, cluster.enable("redis"));
    cluster.start_all().await;
    let leader = cluster.leaders().await[&1] as u16;
    let mut producer = RedisConnection::open(&ports.address(leader - 1)).await;
    let mut consumer = RedisConnection::open(&ports.address(leader % 3)).await;
    producer.call_until("SET warm up", "+OK").await;
    assert_eq!(consumer.call("RPUSH jobs first").await, ":1");
    network.slow_down(Duration::from_millis(300));
    let produce = async {
        for _ in 0..PUSHES_MAX {
            producer.integer("RPUSH jobs later").await;
        }
    };
    tokio::select! {
        popped = consumer.call("BLPOP jobs 0") => assert_eq!(popped, "jobs first"),
        () = produce => panic!("the consumer still waits after {PUSHES_MAX} pushes"),
    }
}

/// A writer that loses its reservation while it still conflicts reserves the key again.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_reservation_is_taken_again() {
    const RESERVATION: &str = "lane/reserved/acc910{user:7}";
    let mut cluster = Cluster::prepare(&Shape::default());
    let (network, ports) = (ProxiedPeerNetwork::interpose(&mut cluster).await, cluster.enable("redis"));
    cluster.start_all().await;
    let leader = cluster.leaders().await[&1] as u16;
    let mut near = RedisConnection::open(&ports.address(leader - 1)).await;
    let mut distant = RedisConnection::open(&ports.address(leader % 3)).await;
    near.call_until("SET user:7 0", "+OK").await;
    let store = Client::connect(cluster.seeds()).await.expect("a client").space("redis");
    network.slow_down(Duration::from_millis(200));
    // A plain `SET` ignores reservations, so the conflicts go on.
    let overwrite = async { while near.call("SET user:7 0").await == "+OK" {} };
    let increment = async { while distant.call("INCR user:7").await.starts_with(':') {} };
    let lose_twice = async {
        for _ in 0..2 {
            while store.get(RESERVATION).await.expect("the node answers").is_none() {
                sleep(Duration::from_millis(20)).await;
            }
            assert!(matches!(store.delete(RESERVATION).await, Ok(_) | Err(client::Error::NotFound)));
        }
    };
    tokio::select! {
        () = lose_twice => {}
        () = overwrite => panic!("a SET has failed"),
        () = increment => panic!("the writer has given up without reserving the key again"),
    }
}
