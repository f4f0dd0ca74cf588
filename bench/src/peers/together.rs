//! Coordination workloads: transactions, lease renewals and watch fan-out.

use super::etcd_client;
use super::store::Native;
use crate::measure::Worker;
use anyhow::{Context, Result, bail};
use client::{Lease, WatchTarget};
use futures_util::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// The number of watchers of each change.
const WATCHERS: u32 = 100;

/// How long leases last that are kept alive.
const TTL: Duration = Duration::from_secs(60);

/// The prefix of the watched keys.
const PREFIX: &str = "peers-watch/";

/// Does one of these things, again and again.
pub(super) enum TogetherWorker {
    /// Writes two keys in one transaction, its own ones.
    Transact(Native, [String; 2]),
    KeepAlive(Kept),
    /// Changes its own key and waits until all watchers have received the change.
    Tell(Native, usize, Arc<Audience>),
}

/// Workers that write two keys each in transactions.
pub(super) fn transacting(natives: &[Native], workers: u32) -> Vec<TogetherWorker> {
    let keys = |worker| [0, 1].map(|half| format!("peers-txn/{worker}/{half}"));
    let pairs = natives.iter().cycle().zip(0..workers);
    pairs.map(|(native, worker)| TogetherWorker::Transact(native.clone(), keys(worker))).collect()
}

/// Workers that have a lease each.
pub(super) async fn keeping_alive(natives: &[Native], workers: u32) -> Result<Vec<TogetherWorker>> {
    let pairs = natives.iter().cycle().zip(0..workers);
    try_join_all(pairs.map(async |(native, _)| Ok(TogetherWorker::KeepAlive(Kept::grant(native).await?))))
        .await
}

/// Workers whose changes go to all watchers.
pub(super) async fn telling(natives: &[Native], workers: u32) -> Result<Vec<TogetherWorker>> {
    let audience = Audience::gather(natives, workers).await?;
    let pairs = natives.iter().cycle().zip(0..usize::try_from(workers)?);
    Ok(pairs.map(|(native, worker)| TogetherWorker::Tell(native.clone(), worker, audience.clone())).collect())
}

/// A lease, and the way to keep it alive.
pub(super) enum Kept {
    Flotilla(Lease),
    Etcd(etcd_client::Lease),
}

/// The watchers.
pub(super) struct Audience {
    /// Per worker, how many watchers have received its last change. Closed when a watch fails.
    heard: Arc<Vec<Semaphore>>,
    _listening: JoinSet<()>,
}

impl Kept {
    /// Grants a lease.
    async fn grant(native: &Native) -> Result<Self> {
        Ok(match native {
            Native::Flotilla(client) => Self::Flotilla(client.lease(TTL).await?),
            Native::Etcd(kv) => Self::Etcd(kv.grant(TTL).await?),
            Native::Redis(_) => bail!("Redis has no leases"),
        })
    }
}

impl Audience {
    /// Starts the watchers of the workers' keys, using the system's native clients.
    async fn gather(natives: &[Native], workers: u32) -> Result<Arc<Self>> {
        let heard: Arc<Vec<Semaphore>> = Arc::new((0..workers).map(|_| Semaphore::new(0)).collect());
        let mut listening = JoinSet::new();
        for native in natives.iter().cycle().take(usize::try_from(WATCHERS)?) {
            let heard = heard.clone();
            match native {
                Native::Flotilla(client) => {
                    let watch = client.watch(WatchTarget::prefix(PREFIX)).await?;
                    listening.spawn(async move { hear_flotilla(watch, &heard).await });
                }
                Native::Etcd(kv) => {
                    let watch = kv.watch(PREFIX).await?;
                    listening.spawn(async move { hear_etcd(watch, &heard).await });
                }
                Native::Redis(_) => bail!("Redis has no watches"),
            }
        }
        Ok(Arc::new(Self { heard, _listening: listening }))
    }
}

async fn hear_flotilla(mut watch: client::Watch, heard: &[Semaphore]) {
    while let Ok(told) = watch.next().await {
        told.changes.iter().for_each(|change| note(&change.key, heard));
    }
    heard.iter().for_each(Semaphore::close);
}

async fn hear_etcd(mut watch: etcd_client::Watch, heard: &[Semaphore]) {
    while let Ok(keys) = watch.next().await {
        keys.iter().for_each(|key| note(key, heard));
    }
    heard.iter().for_each(Semaphore::close);
}

/// Counts one delivery of a key's change.
fn note(key: &[u8], heard: &[Semaphore]) {
    let worker =
        std::str::from_utf8(key).ok().and_then(|key| key.strip_prefix(PREFIX)?.parse::<usize>().ok());
    if let Some(heard) = worker.and_then(|worker| heard.get(worker)) {
        heard.add_permits(1);
    }
}

impl Worker for TogetherWorker {
    type Operation = ();

    fn draw(&mut self) {}

    async fn carry_out(&mut self, (): ()) -> Result<u64> {
        match self {
            Self::Transact(native, keys) => native.put_both(keys).await?,
            Self::KeepAlive(Kept::Flotilla(lease)) => lease.keep_alive().await?,
            Self::KeepAlive(Kept::Etcd(lease)) => lease.keep_alive().await?,
            Self::Tell(native, worker, audience) => {
                native.put(&format!("{PREFIX}{worker}"), b"x").await?;
                let heard = &audience.heard[*worker];
                heard.acquire_many(WATCHERS).await.context("a watch has failed")?.forget();
            }
        }
        Ok(0)
    }
}
