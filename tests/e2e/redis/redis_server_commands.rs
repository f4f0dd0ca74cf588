//! `CLIENT REPLY`, `CLIENT UNBLOCK`, `COMMAND INFO`, `HELP` and `SENTINEL`. tests/clients/sentinel has the failovers.

use crate::support::{ClusterExt, RedisConnection, one_node, start_redis, until};

/// `SKIP` omits exactly one reply, even in a batch, and `OFF` omits errors too. The commands still run.
#[tokio::test(flavor = "multi_thread")]
async fn replies_can_be_switched_off() {
    let (_cluster, ports) = start_redis(one_node()).await;
    let mut redis = RedisConnection::open(&ports.address(0)).await;
    assert_eq!(redis.call("CLIENT REPLY SKIP\nINCR n\nINCR n").await, ":2");
    let silent = "CLIENT REPLY OFF\nINCR n\nNOSUCH\nCLIENT REPLY SKIP\nBLPOP queue 0.01\nINCR n";
    assert_eq!(redis.call(&format!("{silent}\nCLIENT REPLY ON")).await, "+OK");
    assert_eq!(redis.call("CLIENT REPLY OFF\nRESET").await, "+RESET");
    assert_eq!(redis.call("INCR n").await, ":5");
}

/// `CLIENT UNBLOCK` ends one wait and has no effect on the next.
#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_client_can_be_released() {
    let (_cluster, ports) = start_redis(one_node()).await;
    let mut worker = RedisConnection::open(&ports.address(0)).await;
    let mut admin = RedisConnection::open(&ports.address(0)).await;
    let (id, nil) = (worker.integer("CLIENT ID").await, worker.call("BLPOP queue 0.01").await);
    for (reason, reply) in [("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"), ("TIMEOUT", &nil)] {
        assert_eq!(admin.call(&format!("CLIENT UNBLOCK {id} ERROR")).await, ":0");
        worker.send("BLPOP queue 0").await;
        admin.call_until(&format!("CLIENT UNBLOCK {id} {reason}"), ":1").await;
        assert_eq!(worker.reply().await, reply);
    }
}

/// `PFCOUNT` caches its count and keeps the TTL, but also answers where nothing may be written.
#[tokio::test(flavor = "multi_thread")]
async fn pfcount_caches_its_count_if_it_may() {
    let (cluster, ports) = start_redis(one_node()).await;
    let mut redis = RedisConnection::open(&ports.address(0)).await;
    let is_stale = "GETBIT visitors 120";
    assert_eq!(redis.call("PFADD visitors a b").await, ":1");
    assert_eq!(redis.call("EXPIRE visitors 9000").await, ":1");
    assert_eq!(redis.call("EVAL_RO return(redis.call('pfcount','visitors')) 0").await, ":2");
    for setting in ["--access read-only", "--access full --bytes-max 1"] {
        cluster.flotilla(0, &format!("space set redis {setting}")).await;
        assert_eq!(redis.call("PFCOUNT visitors").await, ":2", "{setting}");
    }
    cluster.flotilla(0, "space set redis --bytes-max none").await;
    redis.call_until("PFADD visitors c", ":1").await;
    assert_eq!(redis.call(is_stale).await, ":1");
    until("the count is cached", || async {
        let mut redis = RedisConnection::open(&ports.address(0)).await;
        assert_eq!(redis.call("PFCOUNT visitors").await, ":3");
        redis.call(is_stale).await == ":0"
    })
    .await;
    assert!(redis.integer("TTL visitors").await > 0);
}

/// Each `HELP` that an error recommends exists, and a single node is its own Sentinel master.
#[tokio::test(flavor = "multi_thread")]
async fn the_server_describes_itself() {
    let (_cluster, ports) = start_redis(one_node()).await;
    let mut redis = RedisConnection::open(&ports.address(0)).await;
    for command in
        "CLIENT COMMAND CONFIG MEMORY OBJECT PUBSUB SCRIPT SENTINEL SLOWLOG XGROUP XINFO".split(' ')
    {
        assert!(redis.call(&format!("{command} HELP")).await.starts_with('+'), "{command}");
    }
    assert!(redis.call("COMMAND INFO EVALSHA").await.starts_with("evalsha :-3"));
    redis.call_until("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &ports.address(0).replace(':', " ")).await;
    assert!(redis.call("SENTINEL MASTER other").await.starts_with("-ERR No such master"));
    assert!(redis.call("SENTINEL FAILOVER mymaster").await.starts_with("-NOGOODSLAVE"));
}
