//! Redis strings and collections with a TTL, and a lock by `SET NX PX`.

use super::expiring::{Expiring, Renewable, run_renewed};
use crate::cluster::Port;
use crate::context::Context;
use crate::model::at_least;
use crate::model::locks::{self, Hold};
use crate::protocol::{RedisReply, unexpected};
use crate::report::Report;
use futures_util::future::{join, join_all};
use std::io;
use std::time::Duration;
use tokio::time::sleep;

const KEY_TTL: Duration = Duration::from_secs(3);

const LOCK: &str = "lock";
const LOCK_TTL: Duration = Duration::from_secs(2);
const LOCK_CLIENTS: usize = 2;

/// The usual release: deletes the lock only for its holder.
const RELEASE_SCRIPT: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

/// How to write and read one type of collection. The reads return the items, since a count can outlive them.
struct CollectionType {
    name: &'static str,
    write: &'static str,
    read: &'static str,
    /// The length of the reply to `read`.
    length: usize,
}

const COLLECTION_TYPES: [CollectionType; 4] = [
    CollectionType { name: "hash", write: "HSET {} a 1 b 2 c 3", read: "HGETALL {}", length: 6 },
    CollectionType { name: "list", write: "RPUSH {} a b c", read: "LRANGE {} 0 -1", length: 3 },
    CollectionType { name: "set", write: "SADD {} a b c", read: "SMEMBERS {}", length: 3 },
    CollectionType { name: "sorted", write: "ZADD {} 1 a 2 b 3 c", read: "ZRANGE {} 0 -1", length: 3 },
];

struct Strings<'a>(&'a Context);

struct Collections<'a>(&'a Context);

pub(super) async fn run_expiry(context: &Context) -> Report {
    let reports =
        join(run_renewed(context, &Strings(context)), run_renewed(context, &Collections(context))).await;
    Report::merge(<[Report; 2]>::from(reports))
}

pub(super) async fn run_locks(context: &Context) -> Report {
    let holds = join_all((0..LOCK_CLIENTS).map(|client| contend(context, client))).await;
    Report::of("Redis lock", locks::check(&holds.concat(), 1))
}

impl Expiring for Strings<'_> {
    const SUBJECT: &'static str = "Redis strings";
    const TTL: Duration = KEY_TTL;

    async fn create(&self, node: usize, number: usize) -> io::Result<String> {
        let key = format!("string:{number}");
        command(self.0, node, &format!("SET {key} value PX {}", KEY_TTL.as_millis())).await?;
        Ok(key)
    }

    async fn read(&self, node: usize, key: &str) -> io::Result<bool> {
        Ok(command(self.0, node, &format!("GET {key}")).await? == RedisReply::Text("value".to_owned()))
    }
}

impl Renewable for Strings<'_> {
    async fn renew(&self, node: usize, key: &str) -> io::Result<bool> {
        expire(self.0, node, key).await
    }
}

impl Expiring for Collections<'_> {
    const SUBJECT: &'static str = "Redis collections";
    const TTL: Duration = KEY_TTL;

    async fn create(&self, node: usize, number: usize) -> io::Result<String> {
        let collection = &COLLECTION_TYPES[number % COLLECTION_TYPES.len()];
        let key = format!("{}:{number}", collection.name);
        command(self.0, node, &collection.write.replace("{}", &key)).await?;
        // A key that is gone already fails its first read.
        expire(self.0, node, &key).await?;
        Ok(key)
    }

    async fn read(&self, node: usize, key: &str) -> io::Result<bool> {
        let collection = COLLECTION_TYPES.iter().find(|collection| key.starts_with(collection.name));
        let collection = collection.expect("each key begins with its type");
        match command(self.0, node, &collection.read.replace("{}", key)).await? {
            RedisReply::Array(items) => Ok(items.len() == collection.length),
            reply => Err(unexpected(reply)),
        }
    }
}

impl Renewable for Collections<'_> {
    async fn renew(&self, node: usize, key: &str) -> io::Result<bool> {
        expire(self.0, node, key).await
    }
}

async fn command(context: &Context, node: usize, command: &str) -> io::Result<RedisReply> {
    context.connect(node, Port::Redis).await?.redis(command).await
}

async fn expire(context: &Context, node: usize, key: &str) -> io::Result<bool> {
    Ok(command(context, node, &format!("PEXPIRE {key} {}", KEY_TTL.as_millis())).await?
        == RedisReply::Integer(1))
}

/// Takes the lock repeatedly. Half of the holds end with a release, the others with the TTL.
async fn contend(context: &Context, client: usize) -> Vec<Hold> {
    let (mut holds, mut attempt) = (Vec::new(), 0);
    while context.is_running() {
        context.sleep_ms(300..=1_000).await;
        attempt += 1;
        let (node, holder) = (context.pick_node(), format!("client-{client}-{attempt}"));
        let acquire = format!("SET {LOCK} {holder} NX PX {}", LOCK_TTL.as_millis());
        let (span, Some(RedisReply::Text(_))) = context.call(node, command(context, node, &acquire)).await
        else {
            continue;
        };
        let mut until = span.sent + at_least(LOCK_TTL);
        if context.chance(0.5) {
            sleep(LOCK_TTL.mul_f64(context.random(0.1..0.9))).await;
            let (node, arguments) = (context.pick_node(), ["EVAL", RELEASE_SCRIPT, "1", LOCK, &holder]);
            let release =
                async { context.connect(node, Port::Redis).await?.redis_arguments(&arguments).await };
            until = until.min(context.call(node, release).await.0.sent);
        }
        holds.push(Hold { lock: LOCK.to_owned(), holder, from: span.received, until, fencing_token: None });
    }
    holds
}
