//! Coordination workloads: transactions, lease renewals and watch fan-out.

use super::etcd_client::streams::{EtcdLease, EtcdWatch};
use super::store::NativeClient;
use crate::measure::BenchWorker;
use anyhow::{Context, Result, bail};
use client::{Lease, WatchTarget};
use common::task::SpawnBoxed;
use futures_util::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// How long leases last that are kept alive.
const TTL: Duration = Duration::from_secs(60);

/// The prefix of the watched keys.
const PREFIX: &str = "peers-watch/";

/// Does one of these things, again and again.
pub(super) enum CoordinationWorker {
    /// Writes two keys in one transaction, its own ones.
    Transact(NativeClient, [String; 2]),
    KeepAlive(GrantedLease),
    /// Changes its own key and waits until all watchers have received the change.
    Notify(NativeClient, usize, Arc<WatcherGroup>),
}

/// Workers that write two keys each in transactions.
pub(super) fn transaction_workers(natives: &[NativeClient], workers: u32) -> Vec<CoordinationWorker> {
    let keys = |worker| [0, 1].map(|half| format!("peers-txn/{worker}/{half}"));
    let pairs = natives.iter().cycle().zip(0..workers);
    pairs.map(|(native, worker)| CoordinationWorker::Transact(native.clone(), keys(worker))).collect()
}

/// Workers that have a lease each.
pub(super) async fn lease_renewal_workers(
    natives: &[NativeClient],
    workers: u32,
) -> Result<Vec<CoordinationWorker>> {
    let pairs = natives.iter().cycle().zip(0..workers);
    try_join_all(
        pairs.map(async |(native, _)| Ok(CoordinationWorker::KeepAlive(GrantedLease::grant(native).await?))),
    )
    .await
}

/// Workers whose changes go to all watchers.
pub(super) async fn watch_workers(
    natives: &[NativeClient],
    workers: u32,
    watchers: u32,
) -> Result<Vec<CoordinationWorker>> {
    let audience = WatcherGroup::start(natives, workers, watchers).await?;
    let pairs = natives.iter().cycle().zip(0..usize::try_from(workers)?);
    Ok(pairs
        .map(|(native, worker)| CoordinationWorker::Notify(native.clone(), worker, audience.clone()))
        .collect())
}

/// A lease, and the way to keep it alive.
pub(super) enum GrantedLease {
    Flotilla(Lease),
    Etcd(EtcdLease),
}

/// The watchers.
pub(super) struct WatcherGroup {
    /// Per worker, how many watchers have received its last change. Closed when a watch fails.
    received: Arc<Vec<Semaphore>>,
    watchers: u32,
    _listening: JoinSet<()>,
}

impl GrantedLease {
    /// Grants a lease.
    async fn grant(native: &NativeClient) -> Result<Self> {
        Ok(match native {
            NativeClient::Flotilla(client) => Self::Flotilla(client.lease(TTL).await?),
            NativeClient::Etcd(kv) => Self::Etcd(kv.grant(TTL).await?),
            NativeClient::Redis(_) | NativeClient::ZooKeeper(_) => bail!("this system has no leases"),
        })
    }
}

impl WatcherGroup {
    /// Starts the watchers of the workers' keys, using the system's native clients.
    async fn start(natives: &[NativeClient], workers: u32, watchers: u32) -> Result<Arc<Self>> {
        let deliveries: Arc<Vec<Semaphore>> = Arc::new((0..workers).map(|_| Semaphore::new(0)).collect());
        let mut listening = JoinSet::new();
        for native in natives.iter().cycle().take(usize::try_from(watchers)?) {
            let deliveries = deliveries.clone();
            match native {
                NativeClient::Flotilla(client) => {
                    let watch = client.watch(WatchTarget::prefix(PREFIX)).await?;
                    listening.spawn_boxed(async move { consume_flotilla_watch(watch, &deliveries).await });
                }
                NativeClient::Etcd(kv) => {
                    let watch = kv.watch(PREFIX).await?;
                    listening.spawn_boxed(async move { consume_etcd_watch(watch, &deliveries).await });
                }
                NativeClient::Redis(_) | NativeClient::ZooKeeper(_) => {
                    bail!("this system has no such watches")
                }
            }
        }
        Ok(Arc::new(Self { received: deliveries, watchers, _listening: listening }))
    }
}

async fn consume_flotilla_watch(mut watch: client::Watch, received: &[Semaphore]) {
    while let Ok(response) = watch.next().await {
        response.changes.iter().for_each(|change| record_delivery(&change.key, received));
    }
    received.iter().for_each(Semaphore::close);
}

async fn consume_etcd_watch(mut watch: EtcdWatch, received: &[Semaphore]) {
    while let Ok(keys) = watch.next().await {
        keys.iter().for_each(|key| record_delivery(key, received));
    }
    received.iter().for_each(Semaphore::close);
}

/// Counts one delivery of a key's change.
fn record_delivery(key: &[u8], received: &[Semaphore]) {
    let worker =
        std::str::from_utf8(key).ok().and_then(|key| key.strip_prefix(PREFIX)?.parse::<usize>().ok());
    if let Some(received) = worker.and_then(|worker| received.get(worker)) {
        received.add_permits(1);
    }
}

impl BenchWorker for CoordinationWorker {
    type Operation = ();

    fn next_operation(&mut self) {}

    async fn execute(&mut self, (): ()) -> Result<u64> {
        match self {
            Self::Transact(native, keys) => native.put_both(keys).await?,
            Self::KeepAlive(GrantedLease::Flotilla(lease)) => lease.keep_alive().await?,
            Self::KeepAlive(GrantedLease::Etcd(lease)) => lease.keep_alive().await?,
            Self::Notify(native, worker, audience) => {
                native.put(&format!("{PREFIX}{worker}"), b"x").await?;
                let received = &audience.received[*worker];
                received.acquire_many(audience.watchers).await.context("a watch has failed")?.forget();
            }
        }
        Ok(0)
    }
}
