//! What Kubernetes' API server asks of etcd's API.

use super::etcd_client::EtcdClient;
use super::store::NativeClient;
use crate::keys;
use crate::measure::BenchWorker;
use crate::workload::stored_bytes;
use anyhow::{Result, ensure};

/// The page size of kubectl and of client-go.
const PAGE_KEYS: i64 = 500;

pub(super) enum KubernetesWorker {
    /// Replaces its own key's value, on condition of the key's revision.
    Update { client: EtcdClient, key: String, value: Vec<u8>, revision: i64 },
    /// Lists all the benchmark's keys, of which there are this many.
    List(EtcdClient, u64),
}

pub(super) async fn update_workers(
    clients: &[EtcdClient],
    workers: u32,
    value: &[u8],
) -> Result<Vec<KubernetesWorker>> {
    let mut all = Vec::new();
    for (client, worker) in clients.iter().cycle().zip(0..workers) {
        let key = format!("peers-update/{worker}");
        let revision = client.get(&key).await?.unwrap_or(0);
        all.push(KubernetesWorker::Update { client: client.clone(), key, value: value.to_vec(), revision });
    }
    Ok(all)
}

pub(super) fn list_workers(clients: &[EtcdClient], workers: u32, keys: u64) -> Vec<KubernetesWorker> {
    clients
        .iter()
        .cycle()
        .zip(0..workers)
        .map(|(client, _)| KubernetesWorker::List(client.clone(), keys))
        .collect()
}

/// `None` unless the system is driven through etcd's API.
pub(super) fn etcd_clients(natives: &[NativeClient]) -> Option<Vec<EtcdClient>> {
    natives
        .iter()
        .map(|it| if let NativeClient::Etcd(client) = it { Some(client.clone()) } else { None })
        .collect()
}

impl BenchWorker for KubernetesWorker {
    type Operation = ();

    fn next_operation(&mut self) {}

    async fn execute(&mut self, (): ()) -> Result<u64> {
        match self {
            Self::Update { client, key, value, revision } => {
                *revision = client.update(key, value, *revision).await?;
                Ok(stored_bytes(key, value))
            }
            Self::List(client, expected) => {
                let listed = client.list(keys::PREFIX, PAGE_KEYS).await?;
                ensure!(listed as u64 == *expected, "a list has {listed} of {expected} keys");
                Ok(0)
            }
        }
    }
}
