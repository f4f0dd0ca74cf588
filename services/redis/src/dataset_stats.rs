//! The size of the databases, for `INFO`.
//!
//! Clients send `INFO` whenever they connect, so it must neither wait long for the cluster nor load it. One task measures on demand
//! for all callers, and rests after a costly measurement. A figure that it cannot measure is absent, never 0.

use client::Range;
use service_host::{Failure, Host};
use service_keyspace::{CommandEngine, DATABASES, DatabaseUsage, KeyCensus};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(20);

/// A group that takes longer to answer counts as lost.
const GROUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The task rests this many times as long as it has worked, but no longer than [`REST_MAX`].
const REST_FACTOR: u32 = 50;
const REST_MAX: Duration = Duration::from_secs(30);
const REST_AFTER_FAILURE: Duration = Duration::from_secs(5);

/// Up to this many records, a caller that [asks for the figures](StatsDemand::Explicit) gets a new measurement each time.
const SMALL_DATASET_RECORDS: u64 = 5_000;

/// Older figures are not reported.
const AGE_MAX: Duration = Duration::from_secs(120);

/// How much a caller needs the figures.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StatsDemand {
    /// `INFO` without arguments, which is part of some clients' handshake.
    Incidental,
    Explicit,
}

/// The figures of all databases.
#[derive(Clone, Debug, Default)]
pub(crate) struct DatasetStats {
    /// The bytes of keys and values in one replica.
    pub(crate) bytes: u64,
    /// The sum of the quotas; `None` if a database in use has none.
    pub(crate) bytes_max: Option<u64>,
    /// The databases that have keys.
    pub(crate) databases: Vec<(u16, KeyCensus)>,
    records: u64,
    /// By database.
    usages: Vec<DatabaseUsage>,
}

impl DatasetStats {
    pub(crate) fn retain_database(&mut self, db: u16) {
        let usage = &self.usages[usize::from(db)];
        (self.bytes, self.bytes_max) = (usage.bytes, usage.bytes_max);
        self.databases.retain(|(listed, _)| *listed == db);
    }
}

#[derive(Debug)]
struct Measurement {
    began_at: Instant,
    rest_until: Instant,
    /// `None` if it failed.
    stats: Option<DatasetStats>,
}

/// A node's latest [`DatasetStats`].
#[derive(Debug, Default)]
pub(crate) struct DatasetStatsCache {
    latest: watch::Sender<Option<Measurement>>,
    is_wanted: Notify,
}

impl DatasetStatsCache {
    pub(crate) async fn read(&self, demand: StatsDemand) -> Option<DatasetStats> {
        let (asked_at, is_explicit) = (Instant::now(), demand == StatsDemand::Explicit);
        let is_current = |latest: &Option<Measurement>| {
            latest.as_ref().is_some_and(|latest| {
                latest.began_at >= asked_at
                    || (asked_at < latest.rest_until && !(is_explicit && latest.is_cheap()))
            })
        };
        let mut latest = self.latest.subscribe();
        if !is_current(&latest.borrow()) {
            self.is_wanted.notify_one();
            let wait = Duration::from_millis(if is_explicit { 3_000 } else { 250 });
            if timeout(wait, latest.wait_for(is_current)).await.is_err() {
                tracing::debug!("INFO does not wait for the count of keys");
            }
        }
        latest.borrow().as_ref().filter(|latest| latest.began_at.elapsed() < AGE_MAX)?.stats.clone()
    }

    /// Measures whenever a caller needs it, until the node stops.
    pub(crate) async fn serve(&self, host: &Host, engine: &CommandEngine) -> Result<(), Failure> {
        loop {
            tokio::select! {
                biased;
                () = host.stopping() => return Ok(()),
                () = self.is_wanted.notified() => {}
            }
            let began_at = Instant::now();
            // The request arrived during the last measurement, which has answered it.
            if self
                .latest
                .borrow()
                .as_ref()
                .is_some_and(|last| began_at < last.rest_until && !last.is_cheap())
            {
                continue;
            }
            let stats = timeout(MEASUREMENT_TIMEOUT, measure(host, engine))
                .await
                .unwrap_or_else(|elapsed| Err(elapsed.into()))
                .inspect_err(|error| tracing::debug!(%error, "INFO omits keys and memory"))
                .ok();
            let rest = if stats.is_some() {
                REST_MAX.min(began_at.elapsed() * REST_FACTOR)
            } else {
                REST_AFTER_FAILURE
            };
            self.latest.send_replace(Some(Measurement {
                began_at,
                rest_until: Instant::now() + rest,
                stats,
            }));
        }
    }
}

impl Measurement {
    fn is_cheap(&self) -> bool {
        const BYTES_MAX: u64 = 1 << 20;
        self.stats
            .as_ref()
            .is_some_and(|stats| stats.records <= SMALL_DATASET_RECORDS && stats.bytes <= BYTES_MAX)
    }
}

async fn measure(host: &Host, engine: &CommandEngine) -> Result<DatasetStats, Failure> {
    // The usage does not tell whether a group is missing from its sums, but a scan needs every group.
    let mut scan = host.client().scan(Range { page_records: 1, ..Range::prefix([u8::MAX]) });
    timeout(GROUP_TIMEOUT, scan.next_page()).await??;
    let usages = engine.database_usage().await?;
    let mut stats = DatasetStats { bytes_max: Some(0), ..DatasetStats::default() };
    for ((db, client), usage) in (0..DATABASES).zip(engine.maintenance_clients(host)).zip(usages) {
        let mut census =
            if usage.keys == 0 { KeyCensus::default() } else { KeyCensus::take(&client).await? };
        if census.is_estimate {
            census.keys = census.keys.min(usage.keys);
            census.expiring_keys = census.expiring_keys.min(census.keys);
        }
        stats.records += usage.keys;
        stats.bytes += usage.bytes;
        if census.keys > 0 || usage.bytes_max.is_some() {
            stats.bytes_max =
                stats.bytes_max.zip(usage.bytes_max).map(|(sum, more)| sum.saturating_add(more));
        }
        stats.databases.extend((census.keys > 0).then_some((db, census)));
        stats.usages.push(usage);
    }
    Ok(stats)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::time::sleep;

    /// A costly measurement is reused. While the next one hangs, a handshake waits briefly, and old figures are left out.
    #[tokio::test(start_paused = true)]
    async fn callers_neither_load_nor_await_the_cluster() {
        let (cache, began_at) = (DatasetStatsCache::default(), Instant::now());
        let stats = Some(DatasetStats { records: 5_000_000, ..DatasetStats::default() });
        cache.latest.send_replace(Some(Measurement { began_at, rest_until: began_at + REST_MAX, stats }));
        sleep(REST_MAX / 2).await;
        assert!(cache.read(StatsDemand::Explicit).await.is_some());
        assert!(cache.is_wanted.notified().now_or_never().is_none());

        sleep(AGE_MAX).await;
        let asked_at = Instant::now();
        assert!(cache.read(StatsDemand::Incidental).await.is_none());
        assert_eq!(asked_at.elapsed(), Duration::from_millis(250));
        assert!(cache.is_wanted.notified().now_or_never().is_some());
    }
}
