//! Connections to a compared system, and the worker that uses them.

use super::etcd_client::EtcdClient;
use super::http::{HttpConnection, HttpEndpoint};
use super::redis_client::RedisClient;
use super::zookeeper_client::ZooKeeperSession;
use crate::keys::{KeyGenerator, random_value, shared_key};
use crate::measure::BenchWorker;
use crate::workload::stored_bytes;
use anyhow::{Context, Result, bail, ensure};
use client::Client;
use rand::SeedableRng;
use rand::rngs::StdRng;

/// How many connections a client of a single server spreads its operations over.
pub(super) const CONNECTIONS: usize = 16;

/// The clients of one system.
pub(super) struct SystemClients {
    /// Through its own client; workers are spread over these.
    pub(super) natives: Vec<NativeClient>,
    /// Over plain HTTP, where it speaks that.
    pub(super) http: Option<HttpEndpoint>,
    /// A description of the system.
    pub(super) about: String,
}

impl SystemClients {
    /// A worker's connection; `None` if the system lacks the protocol.
    pub(super) async fn connection_for_worker(
        &self,
        http: bool,
        worker: u32,
    ) -> Result<Option<StoreConnection>> {
        if !http {
            let index = usize::try_from(worker)? % self.natives.len();
            return Ok(Some(StoreConnection::Native(self.natives[index].clone())));
        }
        let Some(gateway) = &self.http else { return Ok(None) };
        Ok(Some(StoreConnection::Http(Box::new(gateway.connect().await?))))
    }
}

/// A system's own client, with everything that makes it fast. Clones share connections.
#[derive(Clone)]
pub(super) enum NativeClient {
    Flotilla(Client),
    Etcd(EtcdClient),
    Redis(RedisClient),
    ZooKeeper(ZooKeeperSession),
}

impl NativeClient {
    pub(super) async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        match self {
            Self::Flotilla(client) => Ok(client.put(key, value).await.map(drop)?),
            Self::Etcd(kv) => kv.put(key, value).await,
            Self::ZooKeeper(session) => session.put(key, value).await,
            Self::Redis(connection) => connection.call(&[b"SET", key.as_bytes(), value]).await.map(drop),
        }
    }

    /// Writes two keys in one transaction.
    pub(super) async fn put_both(&self, keys: &[String; 2]) -> Result<()> {
        match self {
            Self::Flotilla(client) => {
                let [one, other] = keys;
                let done = client.transaction().put(one, "x").put(other, "x").commit().await?;
                ensure!(done.held, "a transaction without conditions did not hold");
                Ok(())
            }
            Self::Etcd(kv) => kv.transact(keys).await,
            Self::Redis(_) | Self::ZooKeeper(_) => bail!("this system takes no part in this"),
        }
    }

    /// Whether the key is there.
    async fn get(&mut self, key: &str) -> Result<bool> {
        match self {
            Self::Flotilla(client) => Ok(client.get(key).await?.is_some()),
            Self::Etcd(kv) => Ok(kv.get(key).await?.is_some()),
            Self::ZooKeeper(session) => session.get(key).await,
            Self::Redis(connection) => Ok(connection.call(&[b"GET", key.as_bytes()]).await?.is_some()),
        }
    }
}

/// One worker's connection.
pub(super) enum StoreConnection {
    Native(NativeClient),
    Http(Box<HttpConnection>),
}

/// Puts or gets, one after the other.
pub(super) struct StoreWorker {
    store: StoreConnection,
    writes: bool,
    keys: KeyGenerator,
    value_bytes: usize,
    random: StdRng,
}

impl StoreWorker {
    pub(super) fn new(
        store: StoreConnection,
        writes: bool,
        keys: KeyGenerator,
        value_bytes: usize,
        seed: u32,
    ) -> Self {
        Self { store, writes, keys, value_bytes, random: StdRng::seed_from_u64(seed.into()) }
    }

    async fn put(&mut self, key: &str, value: Vec<u8>) -> Result<u64> {
        let stored_bytes = stored_bytes(key, &value);
        match &mut self.store {
            StoreConnection::Native(native) => native.put(key, &value).await?,
            StoreConnection::Http(connection) => connection.put(key, value).await?,
        }
        Ok(stored_bytes)
    }

    async fn get(&mut self, key: &str) -> Result<u64> {
        let found = match &mut self.store {
            StoreConnection::Native(native) => native.get(key).await?,
            StoreConnection::Http(connection) => connection.get(key).await?,
        };
        found.then_some(0).with_context(|| format!("key {key} is gone"))
    }
}

impl BenchWorker for StoreWorker {
    /// A key, and what to put there.
    type Operation = (String, Option<Vec<u8>>);

    fn next_operation(&mut self) -> Self::Operation {
        let key = shared_key(self.keys.sample_index(&mut self.random));
        (key, self.writes.then(|| random_value(&mut self.random, self.value_bytes)))
    }

    async fn execute(&mut self, (key, value): Self::Operation) -> Result<u64> {
        match value {
            Some(value) => self.put(&key, value).await,
            None => self.get(&key).await,
        }
    }
}
