//! Counters, pushes and fields that the state machine evaluates itself, under faults and beside transactions.

use crate::redis::redis_faults::{FaultyRedisCluster, statistic};
use crate::redis::redis_histories::exchange;
use crate::support::{Api, ClusterExt, RedisConnection, Reply, in_time, one_node, start_redis, until};
use futures_util::future::{join, join_all};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tests::{Shape, rounds};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::sleep;

const TYPED_WRITES: &str = "typed_writes_processed:";

/// Between the attempts of a client whose node may be down.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The history of a key that each write lengthens or counts up by one.
#[derive(Default)]
struct GrowingKeyHistory {
    /// How many writes have begun. Each has its position among them as its id.
    writes: Cell<usize>,
    /// The id of the write that got each size as its reply.
    replies: RefCell<BTreeMap<usize, usize>>,
}

impl GrowingKeyHistory {
    /// Runs a write, which returns `None` if its outcome is unknown. Its reply must be new, above all that preceded the write, and
    /// explained by the writes that have begun.
    async fn record(&self, write: impl AsyncFnOnce(usize) -> Option<usize>) {
        let floor = self.replies.borrow().keys().next_back().copied().unwrap_or(0);
        let id = self.writes.replace(self.writes.get() + 1);
        let Some(size) = write(id).await else { return };
        assert!(floor < size && size <= self.writes.get(), "{size} after {floor}");
        assert_eq!(self.replies.borrow_mut().insert(size, id), None, "two writes got {size}");
    }

    fn check_size(&self, size: usize) {
        let highest = *self.replies.borrow().keys().next_back().expect("a write has succeeded");
        assert!((highest..=self.writes.get()).contains(&size), "{size} after {highest}");
    }

    /// `ids` are a list's elements, oldest first.
    fn check_elements(&self, ids: &[usize]) {
        self.check_size(ids.len());
        assert_eq!(BTreeSet::from_iter(ids).len(), ids.len(), "an element was pushed twice");
        self.replies.borrow().iter().for_each(|(size, id)| assert_eq!(ids[size - 1], *id, "at {size}"));
    }
}

#[derive(Default)]
struct TypedWriteWorkload {
    /// The store's own counter, and that of `INCR`.
    counter: GrowingKeyHistory,
    number: GrowingKeyHistory,
    /// The lists of `LPUSH` and `RPUSH`.
    left: GrowingKeyHistory,
    right: GrowingKeyHistory,
    /// For each field of the hash, whether its write was acknowledged.
    fields: RefCell<Vec<bool>>,
    is_over: Cell<bool>,
}

impl TypedWriteWorkload {
    /// The commands of a pipeline are evaluated in transactions.
    async fn run_redis_client(&self, address: String, has_pipelines: bool) {
        let mut kept = None;
        for turn in (0..).take_while(|_| !self.is_over.get()) {
            let Some(mut connection) = kept.take() else {
                sleep(RETRY_PAUSE).await;
                kept = TcpStream::connect(&address).await.ok().map(BufReader::new);
                continue;
            };
            let send = async |command: String| {
                let pipelined = (has_pipelines && turn % 8 < 4).then(|| "SET other v".to_owned());
                let replies =
                    exchange(&mut connection, &Vec::from_iter([command].into_iter().chain(pipelined))).await;
                kept = (!replies.contains(&None)).then_some(connection);
                replies[0].as_ref().map(|reply| reply[1..].parse().expect("an integer"))
            };
            match turn % 4 {
                0 => self.number.record(async |_| send("INCR n".into()).await).await,
                1 => self.left.record(async |id| send(format!("LPUSH left {id}")).await).await,
                2 => self.right.record(async |id| send(format!("RPUSH right {id}")).await).await,
                _ => {
                    let id = self.fields.borrow().len();
                    self.fields.borrow_mut().push(false);
                    let added = send(format!("HSET hash {id} {id}")).await;
                    assert!(added.is_none_or(|added| added == 1), "the field {id} was set twice");
                    self.fields.borrow_mut()[id] = added.is_some();
                }
            }
        }
    }

    async fn run_counter_client(&self, add: impl AsyncFn(usize) -> Option<usize>) {
        while !self.is_over.get() {
            self.counter.record(&add).await;
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn check_redis_keys(&self, mut redis: RedisConnection) {
        self.number.check_size(redis.integer("INCRBY n 0").await as usize);
        let mut read = async |command| {
            Vec::from_iter(redis.call(command).await.split(' ').map(|id| id.parse::<usize>().expect(id)))
        };
        self.left.check_elements(&Vec::from_iter(read("LRANGE left 0 -1").await.into_iter().rev()));
        self.right.check_elements(&read("LRANGE right 0 -1").await);
        let pairs = read("HGETALL hash").await;
        let hash = BTreeMap::from_iter(pairs.as_chunks().0.iter().map(|&[field, value]| (field, value)));
        let length = redis.integer("HLEN hash").await as usize;
        assert!((hash.len()..=self.fields.borrow().len()).contains(&length), "{length} for {}", hash.len());
        for (id, is_acknowledged) in self.fields.borrow().iter().enumerate() {
            assert!(hash.get(&id).map_or(!is_acknowledged, |value| *value == id), "the field {id}");
        }
    }
}

/// Tries the nodes in turn with one idempotency key, until one answers. An unknown outcome could hide a repeated addition.
async fn add_by_http(nodes: &[Api], id: usize) -> Option<usize> {
    for node in nodes.iter().cycle().skip(id % nodes.len()) {
        let request = node.request("POST /v1/counters/n").header("idempotency-key", format!("addition-{id}"));
        match Reply::try_fetch(request.timeout(Duration::from_secs(2))).await {
            Ok(reply) if reply.is_success() => return reply.json()["value"].as_u64().map(|sum| sum as usize),
            _ => sleep(RETRY_PAUSE).await,
        }
    }
    None
}

/// Under slow links, kills and pauses, no addition, push or field is lost or applied twice, and each element is where its reply said.
#[tokio::test(flavor = "multi_thread")]
async fn counters_are_exact_under_faults() {
    let (mut faulty, ports) = FaultyRedisCluster::start(Shape::default()).await;
    let (client, nodes) = (faulty.cluster.patient_client().await, [1, 2, 3].map(|id| faulty.cluster.api(id)));
    let load = TypedWriteWorkload::default();
    let faults = async {
        let successes = || load.number.replies.borrow().len();
        faulty.inflict_faults((&ports, TYPED_WRITES), rounds(250, 25), successes).await;
        load.is_over.set(true);
    };
    tokio::join!(
        faults,
        join_all((0..12).map(|client| load.run_redis_client(ports.address(client % 3), client == 0))),
        load.run_counter_client(async |_| Some(client.increment("n", 1).await.ok()?.value as usize)),
        load.run_counter_client(async |id| in_time(add_by_http(&nodes, id)).await),
    );
    load.counter.check_size(client.increment("n", 0).await.unwrap().value as usize);
    load.check_redis_keys(RedisConnection::open(&ports.address(0)).await).await;
}

/// A space without room for a reservation takes no typed writes, which would starve other nodes' transactions. Counters still count.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_space_takes_no_typed_writes() {
    let (cluster, ports) = start_redis(one_node()).await;
    let open = async || RedisConnection::open(&ports.address(0)).await;
    let count = async |db: u16| {
        let mut redis = open().await;
        assert_eq!(redis.call(&format!("SELECT {db}")).await, "+OK");
        for _ in 0..50 {
            redis.integer("INCR n").await;
        }
        statistic(redis, TYPED_WRITES).await
    };
    cluster.flotilla(0, "space create redis.1 --keys-max 1").await;
    cluster.flotilla(0, "space create redis.2 --keys-max 10").await;
    // The first may have been one, while the space was empty.
    assert!(count(1).await <= 1);
    until("a space with room takes them", async || count(2).await > 1).await;
}

/// A consumer at one node keeps getting the items in order, while producers at another push without pause. Their typed writes never
/// lose a race, so it must reserve the list.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_is_not_starved_by_typed_writes() {
    let (_cluster, ports) = start_redis(Shape::default()).await;
    let (items, is_over) = (RefCell::new(BTreeMap::new()), Cell::new(false));
    let produce = async |producer: usize| {
        let mut redis = RedisConnection::open(&ports.address(0)).await;
        redis.call_until("SET warm up", "+OK").await;
        for number in (0_usize..).take_while(|_| !is_over.get()) {
            redis.integer(&format!("RPUSH queue {producer}:{number}")).await;
        }
    };
    let consume = async {
        let mut redis = RedisConnection::open(&ports.address(1)).await;
        let has_typed_writes =
            async || statistic(RedisConnection::open(&ports.address(0)).await, TYPED_WRITES).await > 0;
        until("the producers are busy", has_typed_writes).await;
        for _ in 0..rounds(100, 20) {
            let item = redis.call("LPOP queue").await;
            let Some((producer, number)) = item.split_once(':') else {
                assert_eq!(item, "$-1");
                continue;
            };
            let last = items.borrow_mut().insert(producer.to_owned(), number.parse::<usize>().unwrap());
            assert_eq!(number, last.map_or(0, |last| last + 1).to_string());
        }
        is_over.set(true);
    };
    join(consume, join_all((0..8).map(produce))).await;
    assert!(!items.borrow().is_empty());
}

/// The same for a transaction on two keys, in a space that has room for only one reservation.
#[tokio::test(flavor = "multi_thread")]
async fn a_nearly_full_space_starves_no_transaction() {
    let (cluster, ports) = start_redis(Shape::default()).await;
    let open = async |node| {
        let mut redis = RedisConnection::open(&ports.address(node)).await;
        assert_eq!(redis.call("SELECT 1").await, "+OK");
        redis
    };
    cluster.flotilla(0, "space create redis.1 --keys-max 3").await;
    let (mut redis, is_over) = (open(1).await, Cell::new(false));
    redis.call_until("MSET {n}a 0 {n}b 0", "+OK").await;
    let count = async |_| {
        let mut redis = open(0).await;
        while !is_over.get() {
            redis.integer("INCR {n}a").await;
        }
    };
    let transact = async {
        until("the counters are busy", async || statistic(open(0).await, TYPED_WRITES).await > 0).await;
        for round in 1..=rounds(100, 10) {
            assert_eq!(redis.call("MULTI").await, "+OK");
            assert_eq!([redis.call("INCR {n}a").await, redis.call("INCR {n}b").await], ["+QUEUED"; 2]);
            let sums = redis.call("EXEC").await;
            assert!(sums.ends_with(&format!(" :{round}")), "{sums}");
        }
        is_over.set(true);
    };
    join(transact, join_all((0..8).map(count))).await;
}

/// A client whose every command is declined does not take typed writes away from the others.
#[tokio::test(flavor = "multi_thread")]
async fn declined_commands_leave_typed_writes_on() {
    let (_cluster, ports) = start_redis(one_node()).await;
    let open = async || RedisConnection::open(&ports.address(0)).await;
    open().await.call_until("SET text v", "+OK").await;
    let count = async |(key, reply_start): (&str, &str)| {
        let mut redis = open().await;
        for _ in 0..40 {
            let reply = redis.call(&format!("INCR {key}")).await;
            assert!(reply.starts_with(reply_start), "{reply}");
        }
    };
    until("most of the others' commands are typed writes", async || {
        let before = statistic(open().await, TYPED_WRITES).await;
        join(count(("text", "-ERR")), join_all([("n", ":"); 8].map(count))).await;
        statistic(open().await, TYPED_WRITES).await - before > 8 * 40 / 2
    })
    .await;
}
