//! The operations of each workload and their execution.

use crate::cleanup::{GatedClient, OperationGate};
use crate::keys::{KeyGenerator, random_value};
use crate::measure::BenchWorker;
use crate::tasks::lock;
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use client::{Client, Error, Operation, PAGE_RECORDS, Range, Version, WritePrecondition};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};

/// How many keys a page of a scan has.
const SCANNED_KEYS: u32 = 100;

/// How many puts are in one call.
const BATCH_PUTS: usize = 64;

/// A value longer than this many appends is emptied, which bounds memory use.
const APPENDED_VALUES: u64 = 16;

/// The operation that a benchmark repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// Replaces values.
    Put,
    /// Reads values, linearizably.
    Get,
    /// As many gets as puts.
    #[value(name = "mixed-50")]
    Mixed50,
    /// 95 gets for 5 puts.
    #[value(name = "mixed-95")]
    Mixed95,
    /// Adds to values; one of more than 16 times --value-bytes is emptied.
    Append,
    /// Replaces values if their version is unchanged; a conflict also counts as an operation.
    CompareAndSet,
    /// Lists 100 keys with their values.
    Scan,
    /// 64 puts in one call, which counts as one operation.
    Batch,
}

impl Workload {
    /// Whether the keys must be there.
    pub(crate) fn reads(self) -> bool {
        !matches!(self, Self::Put | Self::Append | Self::Batch)
    }
}

/// One generated operation.
pub(crate) enum LoadOperation {
    Put { key: String, value: Vec<u8> },
    Get { key: String },
    Append { key: String, value: Vec<u8> },
    CompareAndSet { number: u64, value: Vec<u8> },
    Scan { start: String },
    Batch(Vec<(String, Vec<u8>)>),
}

/// Which operations are drawn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OperationMix {
    pub(crate) workload: Workload,
    pub(crate) keys: KeyGenerator,
    pub(crate) value_bytes: usize,
}

impl OperationMix {
    fn next_operation(&self, random: &mut StdRng) -> LoadOperation {
        match self.workload {
            Workload::Put => self.put(random),
            Workload::Get => self.get(random),
            Workload::Mixed50 if random.random_ratio(1, 2) => self.get(random),
            Workload::Mixed95 if random.random_ratio(95, 100) => self.get(random),
            Workload::Mixed50 | Workload::Mixed95 => self.put(random),
            Workload::Append => {
                let key = self.keys.append_key(self.keys.sample_index(random));
                LoadOperation::Append { key, value: random_value(random, self.value_bytes) }
            }
            Workload::CompareAndSet => {
                let number = self.keys.sample_index(random);
                LoadOperation::CompareAndSet { number, value: random_value(random, self.value_bytes) }
            }
            Workload::Scan => LoadOperation::Scan { start: self.keys.key(self.keys.sample_index(random)) },
            Workload::Batch => {
                LoadOperation::Batch((0..BATCH_PUTS).map(|_| self.random_record(random)).collect())
            }
        }
    }

    fn random_record(&self, random: &mut StdRng) -> (String, Vec<u8>) {
        (self.keys.key(self.keys.sample_index(random)), random_value(random, self.value_bytes))
    }

    fn put(&self, random: &mut StdRng) -> LoadOperation {
        let (key, value) = self.random_record(random);
        LoadOperation::Put { key, value }
    }

    fn get(&self, random: &mut StdRng) -> LoadOperation {
        LoadOperation::Get { key: self.keys.key(self.keys.sample_index(random)) }
    }
}

/// What the load's workers share.
#[derive(Clone)]
pub(crate) struct LoadGenerator {
    client: Client,
    gate: OperationGate,
    mix: OperationMix,
    /// The versions of keys as last seen, for compare-and-set.
    versions: Arc<Mutex<HashMap<u64, Version>>>,
}

impl LoadGenerator {
    /// Reads the keys' versions if the workload needs them.
    ///
    /// # Errors
    /// The keys that it needs are not there, or the cluster does not say.
    pub(crate) async fn new(GatedClient { client, gate }: &GatedClient, mix: OperationMix) -> Result<Self> {
        let mut versions = HashMap::new();
        if mix.workload == Workload::CompareAndSet {
            let mut scan = client.scan(Range::prefix(mix.keys.prefix()));
            while let Some(page) = scan.next_page().await? {
                let known = page.records.iter();
                versions.extend(
                    known.filter_map(|record| Some((mix.keys.parse_index(&record.key)?, record.version))),
                );
            }
        }
        if mix.workload.reads() {
            let first = client.get(mix.keys.key(0)).await?;
            first.context("there are no keys: write all of them with --fill first")?;
        }
        Ok(Self { client: client.clone(), gate: gate.clone(), mix, versions: Arc::new(Mutex::new(versions)) })
    }

    /// Creates `count` workers with different random seeds.
    pub(crate) fn workers(&self, count: u32) -> Vec<LoadWorker> {
        let worker =
            |seed: u32| LoadWorker { load: self.clone(), random: StdRng::seed_from_u64(seed.into()) };
        (0..count).map(worker).collect()
    }

    async fn execute(&self, operation: LoadOperation) -> Result<u64> {
        let _pass = self.gate.acquire_permit().await;
        match operation {
            LoadOperation::Put { key, value } => {
                self.client.put(&key, &value).await?;
                Ok(stored_bytes(&key, &value))
            }
            LoadOperation::Get { key } => {
                let found = self.client.get(&key).await?;
                found.with_context(|| format!("no key {key}: write all of them with --fill first"))?;
                Ok(0)
            }
            LoadOperation::Append { key, value } => self.append(&key, &value).await,
            LoadOperation::CompareAndSet { number, value } => self.compare_and_set(number, &value).await,
            LoadOperation::Scan { start } => self.scan(start).await,
            LoadOperation::Batch(puts) => self.batch(&puts).await,
        }
    }

    async fn append(&self, key: &str, value: &[u8]) -> Result<u64> {
        let written = self.client.append(key, value).await?;
        if written.length > APPENDED_VALUES * value.len() as u64 {
            self.client.put(key, "").await?;
        }
        Ok(stored_bytes(key, value))
    }

    /// Does not retry a conflict: on a hot key, all workers but one would only retry.
    async fn compare_and_set(&self, number: u64, value: &[u8]) -> Result<u64> {
        let key = self.mix.keys.key(number);
        let version = lock(&self.versions).get(&number).copied().unwrap_or(Version(0));
        match self.client.compare_and_set(&key, version, value).await {
            Ok(written) => {
                self.record_version(number, written.version);
                Ok(stored_bytes(&key, value))
            }
            Err(Error::VersionMismatch { current }) => {
                self.record_version(number, current);
                Ok(0)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Keeps the higher version, so that a late reply cannot overwrite a newer one.
    fn record_version(&self, number: u64, version: Version) {
        let mut versions = lock(&self.versions);
        let known = versions.entry(number).or_insert(version);
        *known = version.max(*known);
    }

    async fn scan(&self, start: String) -> Result<u64> {
        const { assert!(SCANNED_KEYS <= PAGE_RECORDS) };
        let range = Range {
            start: start.into(),
            page_records: SCANNED_KEYS,
            ..Range::prefix(self.mix.keys.prefix())
        };
        let page = self.client.scan(range).next_page().await?;
        let found = page.is_some_and(|page| !page.records.is_empty());
        ensure!(found, "a scan found no keys: write all of them with --fill first");
        Ok(0)
    }

    async fn batch(&self, puts: &[(String, Vec<u8>)]) -> Result<u64> {
        put_batch(&self.client, puts.iter().map(|(key, value)| (key, value))).await?;
        Ok(puts.iter().map(|(key, value)| stored_bytes(key, value)).sum())
    }
}

/// Writes all records in one call.
pub(crate) async fn put_batch(
    client: &Client,
    records: impl Iterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
) -> Result<()> {
    for reply in
        client.batch(records.map(|(key, value)| Operation::put(key, value, WritePrecondition::Any))).await
    {
        reply?;
    }
    Ok(())
}

/// What a write adds to [`LatencyStats::stored_bytes`](crate::tally::LatencyStats::stored_bytes).
pub(crate) fn stored_bytes(key: &str, value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}

/// Executes a load's operations sequentially.
pub(crate) struct LoadWorker {
    load: LoadGenerator,
    random: StdRng,
}

impl BenchWorker for LoadWorker {
    type Operation = LoadOperation;

    fn next_operation(&mut self) -> LoadOperation {
        self.load.mix.next_operation(&mut self.random)
    }

    async fn execute(&mut self, operation: LoadOperation) -> Result<u64> {
        self.load.execute(operation).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::KeyDistribution;

    fn keys() -> KeyGenerator {
        KeyGenerator::new(100, KeyDistribution::Uniform).expect("a distribution")
    }

    fn drawn(workload: Workload) -> Vec<LoadOperation> {
        let mix = OperationMix { workload, keys: keys(), value_bytes: 9 };
        let mut random = StdRng::seed_from_u64(7);
        (0..10_000).map(|_| mix.next_operation(&mut random)).collect()
    }

    /// Mixed workloads have the share of gets that their names say.
    #[test]
    fn mixes() {
        for (workload, share) in
            [(Workload::Put, 0), (Workload::Mixed50, 50), (Workload::Mixed95, 95), (Workload::Get, 100)]
        {
            let operations = drawn(workload);
            let gets = operations.iter().filter(|of| matches!(of, LoadOperation::Get { .. })).count();
            assert!(gets.abs_diff(share * 100) < 150, "{workload:?}: {gets}");
        }
    }

    /// A batch has the configured number of puts, values have the configured size, and appends use separate keys.
    #[test]
    fn operations() {
        for operation in drawn(Workload::Batch) {
            let LoadOperation::Batch(puts) = operation else { panic!("a batch") };
            assert!(puts.len() == 64 && puts.iter().all(|(_, value)| value.len() == 9));
        }
        for operation in drawn(Workload::Append) {
            let LoadOperation::Append { key, value } = operation else { panic!("an append") };
            assert!(keys().parse_index(key.as_bytes()).is_none() && value.len() == 9);
        }
    }

    /// What is read must be there first.
    #[test]
    fn who_reads() {
        let reading = Workload::value_variants().iter().filter(|workload| workload.reads());
        let names: Vec<String> = reading.copied().map(crate::output::value_name).collect();
        assert_eq!(names, ["get", "mixed-50", "mixed-95", "compare-and-set", "scan"]);
    }
}
