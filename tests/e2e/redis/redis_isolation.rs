//! Tokens that are confined to one database, and the idle timeout.

use crate::support::{ClusterExt, RedisConnection, SecuredCluster, ShapeExt, one_node, start_redis};
use serde_json::json;

/// `CONNECTION COMMAND => REPLY`, where the reply is a glob pattern that `!` negates. A line without a command reads a message.
/// The first letter of a connection names its token: `shop` has database 1, `blog` has 2, and `admin` has all.
const STEPS: &str = r##"
a CONFIG SET slowlog-log-slower-than 0 => +OK
a SET k shared => +OK
b SET k blog-secret => +OK
s SET k shop => +OK
s SELECT 1 => +OK
s SELECT 2 => -NOPERM the token shop may not use the database 2: */1
s MOVE k 2 => -NOPERM*
s COPY k k DB 0 REPLACE => -NOPERM*
s EVAL "return redis.pcall('select', 2)" 0 => -NOPERM*
s EVAL "return redis.pcall('copy', 'k', 'l', 'db', 2)" 0 => -NOPERM*
s MULTI => +OK
s SELECT 2 => -NOPERM*
s GET k => +QUEUED
s EXEC => -EXECABORT*
s EVAL "return redis.call('info', 'keyspace'):match('db[02]') or 'none'" 0 => none
s FLUSHALL => +OK
s DBSIZE => :0
s EVAL "return redis.call('flushall')" 0 => +OK
a GET k => shared
b GET k => blog-secret

s SWAPDB 1 2 => -ERR unknown*
s MONITOR => -ERR unknown*
s CLIENT PAUSE 1 => -NOPERM*
s CONFIG RESETSTAT => -NOPERM*
s CONFIG SET slowlog-max-len 0 => -NOPERM*
s SENTINEL FAILOVER mymaster => -NOPERM*
s CLIENT KILL TYPE normal => :0
s SLOWLOG GET -1 => !*blog-secret*
s SLOWLOG RESET => +OK
b SLOWLOG GET -1 => *blog-secret*
s CONFIG SET maxmemory-policy allkeys-lru => +OK
b CONFIG GET maxmemory-policy => * noeviction
s CONFIG GET timeout => timeout 0

b SCRIPT LOAD "return 1" => e0e1f9fabfc9d4800c877a703b823ac0578ff8db
s EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0 => -NOSCRIPT*
s SCRIPT FLUSH => +OK
b EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0 => :1
b FUNCTION LOAD "#!lua name=lib\nredis.register_function('f', function() return 2 end)" => lib
s FUNCTION LOAD "#!lua name=lib\nredis.register_function('f', function() return 1 end)" => lib
s FCALL f 0 => :1
a FCALL f 0 => -ERR Function not found
s FUNCTION FLUSH => +OK
b FCALL f 0 => :2

a2 PSUBSCRIBE * => * :1
b2 PSUBSCRIBE * => * :1
s2 SUBSCRIBE jobs => subscribe jobs :1
s2 SSUBSCRIBE jobs => ssubscribe jobs :1
s PUBSUB CHANNELS => jobs
s PUBSUB NUMPAT => :0
a PUBSUB NUMPAT => :1
b PUBSUB NUMSUB jobs => jobs :0
s PUBLISH jobs one => :1
s2 => message jobs one
s EVAL "return redis.call('spublish', 'jobs', 'two')" 0 => :1
s2 => smessage jobs two
s CONFIG SET notify-keyspace-events E$ => +OK
s2 SUBSCRIBE __keyevent@1__:set => * :2
b SET quiet 1 => +OK
s SET loud 1 => +OK
s2 => message __keyevent@1__:set loud
b SPUBLISH jobs three => :0
b PUBLISH jobs four => :1
b2 => pmessage \* jobs four
a PUBLISH jobs five => :1
a2 => pmessage \* jobs five

s RESET => +RESET
s GET k => -NOAUTH*
"##;

/// Two applications use the same names for keys, scripts, functions and channels, and neither sees or changes the other's.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_stays_in_its_database() {
    let mut secured = SecuredCluster::prepare(&one_node()).await;
    let ports = secured.cluster.enable("redis");
    secured.start_all().await;
    let shop =
        secured.create_token(json!({"name": "shop", "scopes": ["redis:write:1", "cluster:read"]})).await;
    let blog =
        secured.create_token(json!({"name": "blog", "scopes": ["redis:write:2", "cluster:read"]})).await;
    let open = async |name: &str| {
        let token = match &name[..1] {
            "s" => &shop,
            "b" => &blog,
            _ => &secured.admin,
        };
        let mut connection = RedisConnection::open(&ports.address(0)).await;
        assert_eq!(connection.call(&format!("AUTH {token}")).await, "+OK");
        connection
    };
    let mut connections = std::collections::BTreeMap::new();
    for (step, expected) in STEPS.lines().filter_map(|line| line.split_once(" => ")) {
        let (name, command) = step.split_once(' ').unwrap_or((step, ""));
        let mut connection = match connections.remove(name) {
            Some(connection) => connection,
            None => open(name).await,
        };
        let reply =
            if command.is_empty() { connection.reply().await } else { connection.call(command).await };
        let is_match =
            common::pattern::matches(expected.trim_start_matches('!').as_bytes(), reply.as_bytes());
        assert_ne!(is_match, expected.starts_with('!'), "{step}: {reply}");
        connections.insert(name, connection);
    }

    // Neither a subscription nor a watch outlasts a change of the database.
    for command in ["PSUBSCRIBE *", "WATCH k", "GET k"] {
        let mut changing = open("blog").await;
        changing.send(&format!("HELLO 3\n{command}\nAUTH {shop}\nSTRLEN loud\nQUIT")).await;
        let is_served = changing.0.rest().await.ends_with("+OK\r\n:1\r\n+OK\r\n");
        assert_eq!(is_served, command == "GET k", "{command}");
    }
    for (line, body) in [
        ("POST /v1/redis/delete-key", json!({"db": 2, "key": "k"})),
        ("POST /v1/redis/clients", json!({})),
        ("POST /v1/redis/restored-keys", json!({"db": 2, "keys": []})),
    ] {
        assert_eq!(secured.api_as(1, &shop).send(line, body).await.status, 403, "{line}");
    }
}

/// `CONFIG GET` reports the idle timeout, which closes neither subscribers nor blocked clients.
#[tokio::test(flavor = "multi_thread")]
async fn the_idle_timeout_spares_waiting_clients() {
    let (_cluster, ports) = start_redis(one_node().with(&["services.redis.idle_timeout_ms=1000"])).await;
    let open = async || RedisConnection::open(&ports.address(0)).await;
    let (mut subscriber, mut blocked, mut idle) = (open().await, open().await, open().await);
    subscriber.call("SUBSCRIBE news").await;
    blocked.send("BLPOP jobs 0").await;
    assert_eq!(idle.call("CONFIG GET timeout").await, "timeout 1");
    assert_eq!(idle.try_reply().await, None);
    let mut sender = open().await;
    sender.send("PUBLISH news one\nRPUSH jobs two").await;
    assert_eq!(subscriber.reply().await, "message news one");
    assert_eq!(blocked.reply().await, "jobs two");
}
