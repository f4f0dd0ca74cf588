//! A client that sequentially writes and reads its own keys through all stages.

use super::known::{Known, value};
use super::seen::Current;
use crate::cluster::Cluster;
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
pub(super) struct User {
    client: Client,
    random: StdRng,
    keys: Vec<(String, Known)>,
    /// The number of its last write.
    write: u64,
}

impl User {
    /// Connects by itself, as a program of its own would, and writes each key for the first time.
    ///
    /// # Errors
    /// The first operation that failed: nothing has been done to the cluster yet.
    pub(super) async fn begin(cluster: &Cluster, number: u32) -> Result<Self> {
        let config = Config { credentials: cluster.credentials.clone(), ..Config::default() };
        let seeds = cluster.http.iter().map(String::as_str);
        let client = Client::builder().config(config).seeds(seeds).connect().await?;
        let (write, mut keys) = (1, Vec::new());
        for key in 0..KEYS {
            let key = format!("rolling/{number}/{key}");
            client.put(&key, value(write)).await?;
            keys.push((key, Known::acknowledged(write)));
        }
        Ok(Self { client, random: StdRng::seed_from_u64(number.into()), keys, write })
    }

    /// Goes on until all stages are over, whatever fails; returns what it knows of its keys then.
    pub(super) async fn work(mut self, current: Arc<Current>) -> Result<Vec<(String, Known)>> {
        while let Some(pass) = current.pass().await {
            let began = Instant::now();
            let done = self.operate().await;
            pass.note(began.elapsed(), done)?;
        }
        Ok(self.keys)
    }

    /// Writes or reads one of the keys.
    ///
    /// # Errors
    /// Why that failed, or what was found instead of what was acknowledged.
    async fn operate(&mut self) -> Result<(), String> {
        let (index, writes) = (self.random.random_range(0..self.keys.len()), self.random.random_bool(0.5));
        let (key, known) = &mut self.keys[index];
        if !writes {
            let found = self.client.get(&*key).await.map_err(|error| format!("get {key}: {error}"))?;
            let found = found.as_ref().map(|value| &value.bytes[..]);
            return known.check(found).map_err(|why| format!("get {key}: {why}"));
        }
        self.write += 1;
        match self.client.put(&*key, value(self.write)).await {
            Ok(_) => *known = Known::acknowledged(self.write),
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
