//! Finds the consumer groups that lag: those whose next record in some partition is older than [`LAGGING_MS`].
//!
//! A count of records would suit no two topics, and would report a group that has only a transaction's marker left. Offsets come from
//! one scan and bounds from batched reads. Only a record's time needs a read of its own, a *probe*, and the node remembers each: a
//! stalled group needs no second one, and a group that keeps up needs one per partition in five minutes.

use crate::groups::offset_lag;
use crate::lookup::to_problem;
use client::Range;
use client::log::{CommittedOffset, OFFSETS_PREFIX, OffsetKey, SPACE};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use service_host::{Host, Problem};
use service_partitions::{Error, Log, Partition, PartitionBounds, Topic};
use service_recipes::missing_space_as_empty;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Kafka's default `max.poll.interval.ms`, after which a consumer counts as failed.
const LAGGING_MS: u64 = 300_000;

/// A scan reads no further page after this many offsets.
pub(crate) const SCANNED_OFFSETS_MAX: usize = 20_000;

/// All probes are forgotten when there are this many.
const PROBES_MAX: usize = 2 * SCANNED_OFFSETS_MAX;

/// A measurement starts probes for this long, and leaves the rest to the next one.
const PROBING_TIME: Duration = Duration::from_millis(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const CONCURRENT_PROBES_MAX: usize = 8;

/// A probe's reads, which may find only markers and aborted records.
const PROBE_READS_MAX: usize = 8;
const PROBE_BYTES: usize = 16 << 10;

/// A group's committed offset in a partition.
pub(crate) struct GroupPosition {
    pub(crate) group: String,
    pub(crate) partition: Partition,
    pub(crate) offset: u64,
}

/// How far a group is behind in a topic.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GroupLag {
    pub(crate) offsets: u64,
    /// The age of its oldest unread record, as far as probes have found it.
    pub(crate) age_ms: u64,
    /// Whether a partition did not answer.
    pub(crate) is_partial: bool,
}

/// By topic, then by group.
pub(crate) type LagByTopic = BTreeMap<String, BTreeMap<String, GroupLag>>;

/// The topic's id, the partition, and a hash of the group's name.
type ProbeKey = (u64, u32, u64);

#[derive(Default)]
struct ProbeCache(Mutex<HashMap<ProbeKey, Probe>>);

/// What a read from `offset` has found. Times are Unix times.
#[derive(Clone, Copy, Debug)]
struct Probe {
    offset: u64,
    probed_ms: u64,
    /// `None` if there was no record, or the read failed.
    record_ms: Option<u64>,
}

impl GroupLag {
    pub(crate) fn is_lagging(&self) -> bool {
        self.age_ms >= LAGGING_MS
    }
}

impl GroupPosition {
    fn probe_key(&self) -> ProbeKey {
        (
            self.partition.topic.id,
            self.partition.index,
            service_recipes::stable_hash(self.group.as_bytes(), 0),
        )
    }
}

impl Probe {
    /// Whether it still decides if a group at `offset` lags. A group that has advanced has a newer record before it.
    fn is_conclusive(&self, offset: u64, now_ms: u64) -> bool {
        self.record_ms.is_some_and(|record_ms| {
            offset == self.offset || (offset > self.offset && now_ms.saturating_sub(record_ms) < LAGGING_MS)
        })
    }

    /// A group that has moved keeps a recent verdict until its next probe.
    fn age_ms(&self, offset: u64, now_ms: u64) -> u64 {
        match self.record_ms {
            Some(record_ms) if offset == self.offset => now_ms.saturating_sub(record_ms),
            Some(record_ms) if now_ms < self.probed_ms + LAGGING_MS => self.probed_ms - record_ms,
            _ => 0,
        }
    }
}

/// The offsets of all groups in `topics`, and whether the scan stopped early.
pub(crate) async fn scan_positions(
    host: &Host,
    topics: &[Arc<Topic>],
) -> Result<(Vec<GroupPosition>, bool), Problem> {
    let by_name: HashMap<_, _> = topics.iter().map(|topic| (topic.name.as_str(), topic)).collect();
    let parse = |record: &client::Record| {
        let OffsetKey { group, topic, partition } = OffsetKey::parse(&record.key)?;
        let topic = *by_name.get(topic.as_str())?;
        let committed =
            CommittedOffset::decode(&record.value).ok().filter(|committed| committed.topic_id == topic.id)?;
        let partition = Partition::new(topic.clone(), partition).ok()?;
        Some(GroupPosition { group, partition, offset: committed.offset.try_into().ok()? })
    };
    let mut scan = host.client().space(SPACE).scan(Range::prefix(OFFSETS_PREFIX));
    let (mut positions, mut scanned) = (Vec::new(), 0);
    while let Some(page) = missing_space_as_empty(scan.next_page().await)? {
        if scanned >= SCANNED_OFFSETS_MAX {
            return Ok((positions, true));
        }
        scanned += page.records.len();
        positions.extend(page.records.iter().filter_map(parse));
    }
    Ok((positions, false))
}

/// The offsets of one group in a topic.
pub(crate) async fn read_positions(
    log: &Log,
    topic: &Arc<Topic>,
    group: &str,
) -> Result<Vec<GroupPosition>, Problem> {
    let offsets = log.groups().offsets(topic, group).await.map_err(to_problem)?;
    let positions = offsets.into_iter().filter_map(|(index, offset)| {
        Some(GroupPosition {
            group: group.to_owned(),
            partition: Partition::new(topic.clone(), index).ok()?,
            offset,
        })
    });
    Ok(positions.collect())
}

/// The lag of the groups at these positions.
pub(crate) async fn measure_lag(
    host: &Host,
    mut positions: Vec<GroupPosition>,
) -> Result<LagByTopic, Problem> {
    let (log, cache) = (Log::of(host), host.shared::<ProbeCache>());
    let now_ms = host.cluster_time().await?.agreed_unix_ms();
    let bounds = read_position_bounds(&log, &positions).await;
    let mut behind = Vec::new();
    for (position, bounds) in positions.iter_mut().zip(&bounds) {
        let Some(bounds) = bounds else { continue };
        position.offset = position.offset.max(bounds.start_offset);
        if position.offset < bounds.stable_offset {
            behind.push(&*position);
        }
    }
    cache.refresh(&log, behind, now_ms).await;
    let (probes, mut topics) = (cache.0.lock(), LagByTopic::new());
    for (position, bounds) in positions.into_iter().zip(bounds) {
        let probe = probes.get(&position.probe_key());
        let lag = topics
            .entry(position.partition.topic.name.clone())
            .or_default()
            .entry(position.group)
            .or_default();
        lag.is_partial |= bounds.is_none();
        let Some(bounds) = bounds else { continue };
        lag.offsets += offset_lag(position.offset, &bounds);
        if let Some(probe) = probe.filter(|_| position.offset < bounds.stable_offset) {
            lag.age_ms = lag.age_ms.max(probe.age_ms(position.offset, now_ms));
        }
    }
    Ok(topics)
}

/// Reads a partition once, however many groups it has.
async fn read_position_bounds(log: &Log, positions: &[GroupPosition]) -> Vec<Option<PartitionBounds>> {
    let (mut partitions, mut places) = (Vec::new(), HashMap::new());
    let places = Vec::from_iter(positions.iter().map(|GroupPosition { partition, .. }| {
        *places.entry((partition.topic.id, partition.index)).or_insert_with(|| {
            partitions.push(partition.clone());
            partitions.len() - 1
        })
    }));
    let bounds = log.available_bounds_of(&partitions).await;
    places.into_iter().map(|place| bounds[place].as_ref().ok().copied()).collect()
}

impl ProbeCache {
    /// Repeats inconclusive probes, the oldest first, so that none starves.
    async fn refresh(&self, log: &Log, mut behind: Vec<&GroupPosition>, now_ms: u64) {
        {
            let mut probes = self.0.lock();
            if probes.len() >= PROBES_MAX {
                probes.clear();
            }
            behind.retain(|at| {
                !probes.get(&at.probe_key()).is_some_and(|probe| probe.is_conclusive(at.offset, now_ms))
            });
            behind.sort_by_cached_key(|at| probes.get(&at.probe_key()).map(|probe| probe.probed_ms));
        }
        let due = stream::iter(0..behind.len()).take_until(sleep(PROBING_TIME));
        due.for_each_concurrent(CONCURRENT_PROBES_MAX, |index| self.probe(log, behind[index], now_ms)).await;
    }

    async fn probe(&self, log: &Log, position: &GroupPosition, now_ms: u64) {
        let record_ms = timeout(PROBE_TIMEOUT, read_next_timestamp(log, position)).await.ok().flatten();
        // A record without a plausible timestamp has waited since it was first seen.
        let record_ms = record_ms.map(|ms| u64::try_from(ms).map_or(now_ms, |ms| ms.min(now_ms)));
        self.0
            .lock()
            .insert(position.probe_key(), Probe { offset: position.offset, probed_ms: now_ms, record_ms });
    }
}

/// The timestamp of a group's next record; -1 if there is something to read whose time is unknown.
async fn read_next_timestamp(log: &Log, position: &GroupPosition) -> Option<i64> {
    let mut offset = position.offset;
    for _ in 0..PROBE_READS_MAX {
        let page = match log.read(&position.partition, offset, 1, PROBE_BYTES).await {
            Err(Error::DamagedRecords { .. }) => break,
            page => page
                .inspect_err(|error| tracing::debug!(%error, "a group's next record was not read"))
                .ok()?,
        };
        match page.records.first() {
            Some((_, record)) => return Some(record.timestamp_ms),
            None if page.next_offset >= page.bounds.stable_offset => return None,
            None => offset = page.next_offset,
        }
    }
    Some(-1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROBE: Probe = Probe { offset: 5, probed_ms: 1_000, record_ms: Some(900) };

    /// A stalled group begins to lag without another read.
    #[test]
    fn a_stalled_group_needs_one_probe() {
        assert!(PROBE.is_conclusive(5, 900 + LAGGING_MS));
        assert_eq!(PROBE.age_ms(5, 900 + LAGGING_MS), LAGGING_MS);
    }

    /// An old probe never makes a group lag that has advanced, and a rewound group is probed at once.
    #[test]
    fn a_moving_group_is_probed_again() {
        assert!(PROBE.is_conclusive(6, 2_000) && !PROBE.is_conclusive(4, 2_000));
        assert!(!PROBE.is_conclusive(6, 900 + LAGGING_MS));
        assert_eq!([900, 1_000].map(|ms| PROBE.age_ms(6, ms + LAGGING_MS)), [100, 0]);
    }
}
