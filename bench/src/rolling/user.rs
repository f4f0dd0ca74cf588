//! A client that sequentially writes and reads its own keys through all stages.

use super::expected_value::{ExpectedValue, value_for_write};
use super::stage_stats::CurrentStage;
use crate::cluster::LocalCluster;
use anyhow::Result;
use client::{Client, Config, FailureOutcome};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use tokio::time::Instant;

/// How many keys each has.
pub(super) const KEYS: usize = 16;

/// A client that checks its reads against its own writes.
#[derive(Debug)]
pub(super) struct VerifyingClient {
    client: Client,
    random: StdRng,
    keys: Vec<(String, ExpectedValue)>,
    /// The number of its last write.
    write: u64,
}

impl VerifyingClient {
    /// Connects by itself, as a program of its own would, and writes each key for the first time.
    ///
    /// # Errors
    /// The first operation that failed: nothing has been done to the cluster yet.
    pub(super) async fn connect(cluster: &LocalCluster, number: u32) -> Result<Self> {
        let client = cluster.connect(Config::default()).await?;
        let (write, mut keys) = (1, Vec::new());
        for key in 0..KEYS {
            let key = format!("rolling/{number}/{key}");
            client.put(&key, value_for_write(write)).await?;
            keys.push((key, ExpectedValue::acknowledged(write)));
        }
        Ok(Self { client, random: StdRng::seed_from_u64(number.into()), keys, write })
    }

    /// Goes on until all stages are over, whatever fails; returns what it knows of its keys then.
    pub(super) async fn run(mut self, current: Arc<CurrentStage>) -> Result<Vec<(String, ExpectedValue)>> {
        while let Some(pass) = current.enter().await {
            let began = Instant::now();
            let done = self.run_operation().await;
            pass.record(began.elapsed(), done)?;
        }
        Ok(self.keys)
    }

    /// Writes or reads one of the keys.
    ///
    /// # Errors
    /// Why that failed, or what was found instead of what was acknowledged.
    async fn run_operation(&mut self) -> Result<(), String> {
        let (index, writes) = (self.random.random_range(0..self.keys.len()), self.random.random_bool(0.5));
        let (key, known) = &mut self.keys[index];
        if !writes {
            let found = self.client.get(&*key).await.map_err(|error| format!("get {key}: {error}"))?;
            let found = found.as_ref().map(|value| &value.bytes[..]);
            return known.check(found).map_err(|why| format!("get {key}: {why}"));
        }
        self.write += 1;
        match self.client.put(&*key, value_for_write(self.write)).await {
            Ok(_) => *known = ExpectedValue::acknowledged(self.write),
            Err(error) => {
                if error.outcome() == FailureOutcome::Unknown {
                    known.add_unsettled(self.write);
                }
                return Err(format!("put {key}: {error}"));
            }
        }
        Ok(())
    }
}
