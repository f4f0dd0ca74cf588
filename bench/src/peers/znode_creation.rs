//! The workload that creates znodes.

use super::store::NativeClient;
use super::zookeeper_client::ZooKeeperSession;
use crate::keys::random_value;
use crate::measure::BenchWorker;
use crate::workload::stored_bytes;
use anyhow::Result;
use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;
use zookeeper_wire::{Response, create_mode};

/// Creates persistent znodes with new names. All workers use one parent.
pub(super) struct ZnodeCreateWorker {
    session: ZooKeeperSession,
    prefix: String,
    created: u64,
    value_bytes: usize,
    random: StdRng,
}

/// `None` unless the system is driven through ZooKeeper's protocol.
pub(super) async fn create_workers(
    natives: &[NativeClient],
    workers: u32,
    value_bytes: usize,
) -> Result<Option<Vec<ZnodeCreateWorker>>> {
    let sessions =
        natives.iter().filter_map(|it| if let NativeClient::ZooKeeper(it) = it { Some(it) } else { None });
    let Some(first) = sessions.clone().next() else { return Ok(None) };
    let Response::Path(parent) =
        first.create("/round-".into(), Bytes::new(), create_mode::PERSISTENT_SEQUENTIAL).await?
    else {
        anyhow::bail!("a creation returned no path");
    };
    let workers = sessions.cycle().zip(0..workers).map(|(session, worker)| ZnodeCreateWorker {
        session: session.clone(),
        prefix: format!("{parent}/{worker}-"),
        created: 0,
        value_bytes,
        random: StdRng::seed_from_u64(worker.into()),
    });
    Ok(Some(workers.collect()))
}

impl BenchWorker for ZnodeCreateWorker {
    type Operation = (String, Vec<u8>);

    fn next_operation(&mut self) -> Self::Operation {
        self.created += 1;
        (format!("{}{}", self.prefix, self.created), random_value(&mut self.random, self.value_bytes))
    }

    async fn execute(&mut self, (path, value): Self::Operation) -> Result<u64> {
        let bytes = stored_bytes(&path, &value);
        self.session.create(path, value.into(), create_mode::PERSISTENT).await.map(|_| bytes)
    }
}
