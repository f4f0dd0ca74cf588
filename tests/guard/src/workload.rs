//! What is counted: one kind of operation, so many at a time, through the client and all that is behind it.

use crate::etcd::EtcdConnection;
use crate::fleet::{ClientProtocol, Fleet};
use crate::redis::RedisConnection;
use anyhow::{Context, Result, ensure};
use client::{Client, Operation, WritePrecondition};
use common::task::SpawnBoxed;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How many keys there are, all of which are written before the first operation that counts: each put replaces a value.
const KEYS: u64 = 1_024;

/// What each key holds.
const VALUE: [u8; 256] = [b'v'; 256];

/// The calls that each etcd connection has in flight, as in the benchmark.
const CALLS_PER_CONNECTION: u64 = 4;

/// One kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Put,
    Get,
    /// Two puts in a transaction.
    Transaction,
    Increment,
    RedisSet,
    RedisGet,
    RedisIncr,
    RedisLpush,
    RedisHset,
    EtcdPut,
    EtcdGet,
    /// A put with a condition.
    EtcdUpdate,
}

/// What one worker sends its operations through.
enum WorkloadClient {
    Native(Client),
    Redis(RedisConnection),
    Etcd(EtcdConnection),
}

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    /// Its name on the command line and in the file of counts.
    pub name: &'static str,
    kind: Kind,
    /// The number of operations in flight.
    in_flight: u64,
    /// How many operations the shorter of two runs does: as many as make what an operation takes plain beside what
    /// the start takes, within seconds.
    pub operations: u64,
}

/// What became of a run. Two of the same are the same run.
#[derive(Debug)]
pub struct Ran {
    operations: u64,
    took: Duration,
    writes: u64,
    bytes: u64,
}

impl fmt::Display for Ran {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operations, took, writes, bytes } = self;
        let ms = took.as_millis();
        write!(f, "{operations} operations, {ms} ms by the simulated clock, {writes} writes of {bytes} bytes")
    }
}

impl Workload {
    /// All of them.
    pub const ALL: [Self; 15] = [
        Self { name: "put-1", kind: Kind::Put, in_flight: 1, operations: 500 },
        Self { name: "put-64", kind: Kind::Put, in_flight: 64, operations: 4_096 },
        Self { name: "get-1", kind: Kind::Get, in_flight: 1, operations: 500 },
        Self { name: "get-64", kind: Kind::Get, in_flight: 64, operations: 8_192 },
        Self { name: "txn-64", kind: Kind::Transaction, in_flight: 64, operations: 4_096 },
        Self { name: "increment-64", kind: Kind::Increment, in_flight: 64, operations: 4_096 },
        Self { name: "redis-set-64", kind: Kind::RedisSet, in_flight: 64, operations: 4_096 },
        Self { name: "redis-get-64", kind: Kind::RedisGet, in_flight: 64, operations: 8_192 },
        Self { name: "redis-incr-64", kind: Kind::RedisIncr, in_flight: 64, operations: 4_096 },
        Self { name: "redis-lpush-64", kind: Kind::RedisLpush, in_flight: 64, operations: 4_096 },
        Self { name: "redis-hset-64", kind: Kind::RedisHset, in_flight: 64, operations: 4_096 },
        Self { name: "etcd-put-1", kind: Kind::EtcdPut, in_flight: 1, operations: 500 },
        Self { name: "etcd-put-64", kind: Kind::EtcdPut, in_flight: 64, operations: 4_096 },
        Self { name: "etcd-get-64", kind: Kind::EtcdGet, in_flight: 64, operations: 4_096 },
        Self { name: "etcd-txn-64", kind: Kind::EtcdUpdate, in_flight: 64, operations: 4_096 },
    ];

    /// The one of that name.
    ///
    /// # Errors
    /// Names those that there are.
    pub fn named(name: &str) -> Result<Self, String> {
        let names = || Self::ALL.map(|workload| workload.name).join(", ");
        let named = Self::ALL.into_iter().find(|workload| workload.name == name);
        named.ok_or_else(|| format!("must be one of {}", names()))
    }

    /// Starts nodes and a client, and does so many operations, all in this thread.
    ///
    /// # Errors
    /// Where one fails: there are no faults that could excuse it.
    pub fn run(self, operations: u64, seed: u64) -> Result<Ran> {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        runtime.block_on(self.simulate(operations, seed))
    }

    async fn simulate(self, operations: u64, seed: u64) -> Result<Ran> {
        raftstore::seed(seed);
        let began = Instant::now();
        let fleet = Fleet::start(self.kind.protocol()).await?;
        let callers = match self.kind.protocol() {
            ClientProtocol::Native => self.prepare_native(fleet.connect(seed).await?).await?,
            ClientProtocol::Redis => self.prepare_redis(&fleet).await?,
            ClientProtocol::Etcd => self.prepare_etcd(&fleet).await?,
        };
        self.work(callers, operations).await?;
        if matches!(self.kind, Kind::RedisIncr | Kind::RedisLpush | Kind::RedisHset) {
            // The first commands find the lane idle, and are a transaction.
            let typed = RedisConnection::new(fleet.connect_to_endpoint().await?).count_typed_writes().await?;
            ensure!(typed + 2 * self.in_flight >= operations, "only {typed} commands were typed writes");
        }
        let (writes, bytes) = fleet.sent();
        Ok(Ran { operations, took: began.elapsed(), writes, bytes })
    }

    /// Writes the keys, and returns a caller for each operation in flight.
    async fn prepare_native(self, client: Client) -> Result<Vec<WorkloadClient>> {
        let puts = (0..KEYS)
            .map(|number| Operation::put(key(number), self.kind.first_value(), WritePrecondition::Any));
        for written in client.batch(puts).await {
            written.context("a key cannot be written")?;
        }
        Ok(Vec::from_iter((0..self.in_flight).map(|_| WorkloadClient::Native(client.clone()))))
    }

    /// The same with a Redis connection for each caller.
    async fn prepare_redis(self, fleet: &Fleet) -> Result<Vec<WorkloadClient>> {
        let value = self.kind.first_value();
        let keys = Vec::from_iter((0..KEYS).map(key));
        let pairs = keys.iter().flat_map(|key| [key.as_bytes(), value]);
        let connect = async || fleet.connect_to_endpoint().await.map(RedisConnection::new);
        connect().await?.call(&Vec::from_iter([&b"MSET"[..]].into_iter().chain(pairs))).await?;
        let mut callers = Vec::new();
        for _ in 0..self.in_flight {
            callers.push(WorkloadClient::Redis(connect().await?));
        }
        Ok(callers)
    }

    /// The same with etcd connections, which the callers share.
    async fn prepare_etcd(self, fleet: &Fleet) -> Result<Vec<WorkloadClient>> {
        let mut connections = Vec::new();
        for _ in 0..self.in_flight.div_ceil(CALLS_PER_CONNECTION) {
            connections.push(EtcdConnection::open(fleet.connect_to_endpoint().await?).await?);
        }
        let callers =
            |count| Vec::from_iter(connections.iter().cycle().take(count).cloned().map(WorkloadClient::Etcd));
        Self { kind: Kind::EtcdPut, ..self }.work(callers(64), KEYS).await?;
        Ok(callers(self.in_flight as usize))
    }

    /// Does the operations, each worker the next one when its last is answered.
    async fn work(self, callers: Vec<WorkloadClient>, operations: u64) -> Result<()> {
        let next = Arc::new(AtomicU64::new(0));
        let mut workers = JoinSet::new();
        for mut caller in callers {
            let next = next.clone();
            workers.spawn_boxed(async move {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= operations {
                        return anyhow::Ok(());
                    }
                    self.kind.execute(&mut caller, number).await?;
                }
            });
        }
        while let Some(ended) = workers.join_next().await {
            ended.context("a worker did not end")?.with_context(|| self.name)?;
        }
        Ok(())
    }
}

impl Kind {
    fn protocol(self) -> ClientProtocol {
        match self {
            Self::Put | Self::Get | Self::Transaction | Self::Increment => ClientProtocol::Native,
            Self::RedisSet | Self::RedisGet | Self::RedisIncr | Self::RedisLpush | Self::RedisHset => {
                ClientProtocol::Redis
            }
            Self::EtcdPut | Self::EtcdGet | Self::EtcdUpdate => ClientProtocol::Etcd,
        }
    }

    /// What each key holds before the first operation.
    fn first_value(self) -> &'static [u8] {
        if matches!(self, Self::Increment | Self::RedisIncr) { b"0" } else { &VALUE }
    }

    async fn execute(self, caller: &mut WorkloadClient, number: u64) -> Result<()> {
        let (key, other) = (key(number), || key(number + KEYS / 2));
        let is_expected = match (self, caller) {
            (Self::Put, WorkloadClient::Native(client)) => client.put(&key, VALUE).await.map(|_| true)?,
            (Self::Get, WorkloadClient::Native(client)) => {
                client.get(&key).await?.is_some_and(|value| *value.bytes == VALUE)
            }
            (Self::Transaction, WorkloadClient::Native(client)) => {
                client.transaction().put(&key, VALUE).put(other(), VALUE).commit().await?.held
            }
            (Self::Increment, WorkloadClient::Native(client)) => {
                client.increment(&key, 1).await?.value == (number / KEYS + 1).cast_signed()
            }
            (Self::RedisSet, WorkloadClient::Redis(redis)) => {
                redis.call(&[b"SET", key.as_bytes(), &VALUE]).await? == "+OK"
            }
            (Self::RedisGet, WorkloadClient::Redis(redis)) => {
                redis.call(&[b"GET", key.as_bytes()]).await?.as_bytes() == VALUE
            }
            (Self::RedisIncr, WorkloadClient::Redis(redis)) => {
                redis.call(&[b"INCR", key.as_bytes()]).await? == format!(":{}", number / KEYS + 1)
            }
            (Self::RedisLpush, WorkloadClient::Redis(redis)) => {
                redis.call(&[b"LPUSH", b"list", &VALUE]).await?.starts_with(':')
            }
            (Self::RedisHset, WorkloadClient::Redis(redis)) => {
                let added = if number < KEYS { ":1" } else { ":0" };
                redis.call(&[b"HSET", b"hash", key.as_bytes(), &VALUE]).await? == added
            }
            (Self::EtcdPut, WorkloadClient::Etcd(etcd)) => etcd.put(&key, &VALUE).await.map(|()| true)?,
            (Self::EtcdGet, WorkloadClient::Etcd(etcd)) => etcd.get(&key).await? == VALUE,
            (Self::EtcdUpdate, WorkloadClient::Etcd(etcd)) => etcd.update(&key, &VALUE).await?,
            _ => false,
        };
        ensure!(is_expected, "{self:?} of {key} had an unexpected result");
        Ok(())
    }
}

/// The key of an operation: one after the other, round and round.
fn key(number: u64) -> String {
    format!("key{:05}", number % KEYS)
}
