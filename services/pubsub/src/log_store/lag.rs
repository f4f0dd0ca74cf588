//! How far named subscribers and groups are behind. One is *lagging* if its oldest unacknowledged message is older than
//! [`LAGGING_MS`]. The node remembers the times of those messages, so a stalled consumer costs one read.

use super::backlog::StoredConsumer;
use super::{LogStore, message_bounds};
use futures_util::future::join_all;
use parking_lot::Mutex;
use service_host::Problem;
use service_partitions::Partition;
use service_recipes::stable_hash;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::timeout;

/// As for the consumer groups of the Topics page.
const LAGGING_MS: u64 = 300_000;

/// The most lookups in one measurement. It leaves the rest to later ones.
const LOOKUPS_MAX: usize = 32;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// A lookup's reads, which may find only transaction markers and aborted records.
const LOOKUP_READS_MAX: usize = 8;
const LOOKUP_BYTES: usize = 16 << 10;

/// All times are forgotten when there are this many.
const CACHED_TIMES_MAX: usize = 20_000;

/// What a consumer has yet to acknowledge.
#[derive(Clone, Copy)]
pub(crate) struct ConsumerLag {
    pub(crate) messages: u64,
    /// The age of the oldest; 0 while it is unknown.
    pub(crate) age_ms: u64,
    /// The offset of the oldest.
    offset: u64,
}

/// The topic's id, the partition and the offset.
type MessageKey = (u64, u32, u64);

/// The Unix time of the first message from an offset on.
#[derive(Default)]
struct MessageTimeCache(Mutex<HashMap<MessageKey, u64>>);

impl ConsumerLag {
    pub(crate) fn is_lagging(&self) -> bool {
        self.messages > 0 && self.age_ms >= LAGGING_MS
    }
}

impl LogStore {
    /// The lag of each consumer; `None` if its partition did not answer.
    pub(crate) async fn measure_lag(
        &self,
        consumers: &[StoredConsumer],
    ) -> Result<Vec<Option<ConsumerLag>>, Problem> {
        let mut lags = self.count_unacknowledged(consumers).await;
        if lags.iter().flatten().all(|lag| lag.messages == 0) {
            return Ok(lags);
        }
        let now_ms = self.host.cluster_time().await?.agreed_unix_ms();
        let cache = self.host.shared::<MessageTimeCache>();
        let mut lookups = Vec::new();
        for (partition, lag) in cache.choose_lookups(consumers, &lags, now_ms) {
            lookups.push(self.look_up_time(&cache, partition, lag.offset, now_ms));
        }
        join_all(lookups).await;
        let times = cache.0.lock();
        for (consumer, lag) in consumers.iter().zip(&mut lags) {
            let Some(lag) = lag else { continue };
            let time = times.get(&message_key(&consumer.partition, lag.offset));
            lag.age_ms = time.map_or(0, |ms| now_ms.saturating_sub(*ms));
        }
        Ok(lags)
    }

    /// Reads a partition's bounds once for all its consumers, which are listed together.
    async fn count_unacknowledged(&self, consumers: &[StoredConsumer]) -> Vec<Option<ConsumerLag>> {
        let runs: Vec<&[StoredConsumer]> = consumers.chunk_by(share_partition).collect();
        let partitions: Vec<Partition> = runs.iter().map(|run| run[0].partition.clone()).collect();
        let all_bounds = self.log.available_bounds_of(&partitions).await;
        let mut lags = Vec::new();
        for (run, bounds) in runs.into_iter().zip(all_bounds) {
            let bounds = bounds.ok().map(message_bounds);
            for consumer in run {
                let oldest =
                    consumer.first_pending.map_or(consumer.position, |number| number.saturating_sub(1));
                lags.push(bounds.as_ref().map(|bounds| ConsumerLag {
                    messages: bounds.last.saturating_sub(consumer.position.max(bounds.removed))
                        + consumer.pending,
                    age_ms: 0,
                    offset: oldest.max(bounds.removed),
                }));
            }
        }
        lags
    }

    async fn look_up_time(&self, cache: &MessageTimeCache, partition: &Partition, offset: u64, now_ms: u64) {
        if let Ok(Some(ms)) = timeout(LOOKUP_TIMEOUT, self.read_timestamp(partition, offset)).await {
            // A message without a plausible timestamp has waited since it was first seen.
            let ms = u64::try_from(ms).map_or(now_ms, |ms| ms.min(now_ms));
            cache.0.lock().insert(message_key(partition, offset), ms);
        }
    }

    /// The timestamp of the first message from `offset` on; -1 if there is something to read whose time is unknown.
    async fn read_timestamp(&self, partition: &Partition, mut offset: u64) -> Option<i64> {
        for _ in 0..LOOKUP_READS_MAX {
            let Ok(page) = self.log.read(partition, offset, 1, LOOKUP_BYTES).await else { break };
            match page.records.first() {
                Some((_, record)) => return Some(record.timestamp_ms),
                None if page.next_offset >= page.bounds.stable_offset => return None,
                None => offset = page.next_offset,
            }
        }
        Some(-1)
    }
}

impl MessageTimeCache {
    /// Half of the lookups go to the highest lags, and half to others that vary with the time, so that none starves.
    fn choose_lookups<'a>(
        &self,
        consumers: &'a [StoredConsumer],
        lags: &[Option<ConsumerLag>],
        now_ms: u64,
    ) -> Vec<(&'a Partition, ConsumerLag)> {
        let mut times = self.0.lock();
        if times.len() >= CACHED_TIMES_MAX {
            times.clear();
        }
        let mut due: Vec<(&Partition, ConsumerLag)> = consumers
            .iter()
            .zip(lags)
            .filter_map(|(consumer, lag)| lag.map(|lag| (&consumer.partition, lag)))
            .collect();
        due.retain(|(partition, lag)| {
            lag.messages > 0 && !times.contains_key(&message_key(partition, lag.offset))
        });
        due.sort_by_key(|(_, lag)| Reverse(lag.messages));
        if let Some(rest) = due.get_mut(LOOKUPS_MAX / 2..) {
            rest.sort_by_key(|(partition, lag)| {
                let (id, index, offset) = message_key(partition, lag.offset);
                stable_hash([id, u64::from(index), offset, now_ms].map(u64::to_le_bytes).as_flattened(), 0)
            });
        }
        due.truncate(LOOKUPS_MAX);
        due
    }
}

fn message_key(partition: &Partition, offset: u64) -> MessageKey {
    (partition.topic.id, partition.index, offset)
}

fn share_partition(a: &StoredConsumer, b: &StoredConsumer) -> bool {
    a.partition.topic.id == b.partition.topic.id && a.partition.index == b.partition.index
}
