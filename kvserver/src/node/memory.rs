//! The node's memory limit: the container's, the machine's or the configured one. Near that limit the kernel kills a process
//! without warning, so the node moves values to disk first, and stops accepting new data once only keys are left.
//!
//! This module tracks the limit, the usage and the reserve. It does not decide where writes are rejected, or that deletes
//! and reads continue.

mod cgroup;
mod pressure;
mod requests;
mod value_budget;

pub(super) use requests::write_request_metrics;

use crate::config::NodeConfig;
use crate::replica::local::LocalReplicas;
use access::RequestMemory;
use cgroup::Cgroup;
use kvserver_http::json_bytes_max;
use pressure::{LimitSource, MemoryHeadroom, MemoryLimitUsage, MemoryPressureTracker};
use raftstore::{Host, ScarceResourceKind, sleep_aligned};
use requests::RequestUsageEstimator;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, mem};
use tokio::time::Instant;
use value_budget::{RecentEvictionTracker, ValueMemoryBudget};

/// Each queue and cache may use the memory limit divided by this.
const SHARES: u64 = 32;

/// Smaller parts of a snapshot save no memory worth a file of their own.
const SNAPSHOT_PART_BYTES_MIN: usize = 4 << 20;

/// Smaller log segments would roll over too often.
const SEGMENT_BYTES_MIN: u64 = 4 << 20;

/// An upper bound on the ingest rate, in bytes per second; it sets the poll interval.
const GROWTH_BYTES_PER_SECOND: u64 = 512 << 20;

/// The shortest and longest poll interval.
const POLL_INTERVAL_RANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The memory limit in bytes of a node started like this process, and its source: `container`, `machine` or
/// `memory_bytes_max`. `told` is the configured limit, 0 for none. `None` if the system reports no limit.
pub fn memory_bound(configured_limit: u64) -> Option<(u64, &'static str)> {
    MemoryMonitor::for_process(configured_limit)
        .smallest_limit()
        .map(|(limit, source)| (limit, source.name()))
}

/// Whether a container or the setting imposes the [`memory_bound`], rather than the machine.
#[doc(hidden)]
pub fn has_own_memory_limit(configured_limit: u64) -> bool {
    let smallest = MemoryMonitor::for_process(configured_limit).smallest_limit();
    smallest.is_some_and(|(_, source)| source != LimitSource::Machine)
}

/// Reads a process's memory limits and usage.
pub(crate) struct MemoryMonitor {
    /// The configured limit in bytes; 0 for none.
    configured_limit: u64,
    groups: Vec<Cgroup>,
    root: PathBuf,
}

impl MemoryMonitor {
    /// Creates a monitor for this process's limits; `told` is the configured limit.
    pub(crate) fn for_process(configured_limit: u64) -> Self {
        Self::with_filesystem_root(Path::new("/"), configured_limit)
    }

    fn with_filesystem_root(root: &Path, configured: u64) -> Self {
        Self { configured_limit: configured, groups: Cgroup::find_for_process(root), root: root.to_owned() }
    }

    /// The limit with the least headroom; `None` if the system reports no limit.
    fn least_headroom_limit(&self) -> Option<MemoryLimitUsage> {
        self.read_limits()
            .min_by_key(|bound| i128::from(bound.free_bytes()) - i128::from(bound.headroom_bytes()))
    }

    fn read_limits(&self) -> impl Iterator<Item = MemoryLimitUsage> {
        self.groups
            .iter()
            .filter_map(Cgroup::read_limit_and_usage)
            .chain(self.machine_memory_usage())
            .chain(self.configured_limit_usage())
    }

    fn smallest_limit(&self) -> Option<(u64, LimitSource)> {
        self.read_limits().map(|bound| (bound.limit, bound.source)).min()
    }

    /// A new budget for requests that fits the limit.
    pub(crate) fn request_budget(&self) -> RequestMemory {
        RequestMemory::for_limit(self.smallest_limit().map_or(u64::MAX, |(limit, _)| limit))
    }

    /// Caps each queue and cache in `config` at a share of the limit, leaving the rest for data, but never below the largest
    /// item that must fit.
    pub(crate) fn cap_config_to_limit(&self, mut config: NodeConfig) -> NodeConfig {
        let Some((limit, _)) = self.smallest_limit() else { return config };
        let share = usize::try_from(limit / SHARES).unwrap_or(usize::MAX);
        let body_bytes_max = json_bytes_max(&config.limits);
        let NodeConfig { storage, transport, http, .. } = &mut config;
        for (bytes, least) in [
            (&mut storage.tail_bytes_max, 0),
            (&mut storage.queue_bytes_max, storage.record_bytes_max),
            (&mut storage.snapshot_part_bytes, SNAPSHOT_PART_BYTES_MIN),
            (&mut transport.queue_bytes_max, transport.request_frame_bytes_max),
            (&mut http.body_bytes_in_flight_max, body_bytes_max),
        ] {
            *bytes = (*bytes).min(share.max(least));
        }
        // sled keeps the contents of an open segment in memory.
        let share = (limit / SHARES).max(SEGMENT_BYTES_MIN);
        storage.segment_bytes = storage.segment_bytes.min(share);
        config
    }

    /// Polls memory, pauses or resumes the intake of new data, and tells values, followers and requests how much they may take.
    pub(crate) async fn run(self, host: Arc<Host>, replicas: Arc<LocalReplicas>, requests: RequestMemory) {
        let (mut estimator, mut evicted) =
            (RequestUsageEstimator::default(), RecentEvictionTracker::default());
        let (measured, of_values, intake) = (replicas.clone(), host.clone(), host.intake());
        let looking = Arc::new(move || {
            let deletion_bytes = measured.tree_deletion_bytes();
            let data = measured.data_memory_bytes().saturating_sub(deletion_bytes);
            (self.least_headroom_limit(), data, deletion_bytes, of_values.value_stats())
        });
        let (mut value_budget, mut sampled_at) = (ValueMemoryBudget::default(), Instant::now());
        let (mut stand, mut room) = (MemoryPressureTracker::default(), MemoryHeadroom::default());
        loop {
            let (look, are_opened) = (looking.clone(), replicas.are_opened());
            let is_recovering =
                !are_opened || replicas.all().iter().any(|replica| !replica.group.has_recovered());
            // Summing a cgroup's pages can be slow. An error means that the node is stopping.
            let Ok((bound, data, deletion_bytes, values)) =
                common::task::spawn_blocking(move || look()).await
            else {
                return;
            };
            let Some(bound) = bound else {
                sleep_aligned(POLL_INTERVAL_RANGE.1).await;
                continue;
            };
            intake.set_free_memory(bound.free_bytes());
            let reserved = requests.take_peak_bytes() as u64;
            stand.request_bytes =
                estimator.update(Instant::now(), bound.taken.saturating_sub(data), reserved);
            // Snapshots in transfer count as if they were loaded; raftstore deducts them from what is spare itself.
            let promised = intake.promised_memory();
            let (bound, data) =
                (MemoryLimitUsage { taken: bound.taken + promised, ..bound }, data + promised);
            let value_bytes = if values.is_enabled { values.memory_bytes } else { 0 };
            let (key_bytes, elapsed) =
                (data.saturating_sub(value_bytes), mem::replace(&mut sampled_at, Instant::now()).elapsed());
            stand.deletion_bytes = deletion_bytes;
            let after_deletions =
                MemoryLimitUsage { taken: bound.taken.saturating_add(deletion_bytes), ..bound };
            host.set_value_memory_budget(value_budget.update(
                &after_deletions,
                key_bytes,
                value_bytes,
                elapsed,
            ));
            stand.evictable_bytes = value_bytes.saturating_sub(value_budget::least_bytes(&bound));
            stand.evicted_bytes = evicted.update(key_bytes, value_bytes, elapsed);
            let before = mem::replace(&mut room, stand.update_headroom(&bound, data, is_recovering));
            requests.fit_into(stand.usable_bytes(&bound, data));
            // A replica that catches up must not take the memory of one that is still on disk.
            intake.set_spare_memory(if are_opened {
                stand.follower_spare_bytes(&bound, data) + promised
            } else {
                0
            });
            match room {
                MemoryHeadroom::None => intake.refuse(
                    ScarceResourceKind::Memory,
                    describe_shortage(&bound, key_bytes, deletion_bytes, values.is_enabled),
                ),
                MemoryHeadroom::Scarce | MemoryHeadroom::Plenty => intake.resume(ScarceResourceKind::Memory),
            }
            if (before, room) == (MemoryHeadroom::Plenty, MemoryHeadroom::Scarce) {
                tracing::warn!(%bound, deletion_bytes, "memory is running low: new data will be refused once a quarter is left");
            }
            match poll_interval(&after_deletions) {
                _ if !are_opened => tokio::time::sleep(POLL_INTERVAL_RANGE.0).await,
                pause if pause == POLL_INTERVAL_RANGE.1 => sleep_aligned(pause).await,
                pause => tokio::time::sleep(pause).await,
            }
        }
    }

    fn configured_limit_usage(&self) -> Option<MemoryLimitUsage> {
        let page = (self.configured_limit > 0).then(|| self.read_proc_file("proc/self/status"))??;
        let taken = parse_proc_bytes(&page, "RssAnon")?;
        Some(MemoryLimitUsage { source: LimitSource::Setting, limit: self.configured_limit, taken })
    }

    /// The machine's memory, including swap.
    fn machine_memory_usage(&self) -> Option<MemoryLimitUsage> {
        let page = self.read_proc_file("proc/meminfo")?;
        let bytes = |name| parse_proc_bytes(&page, name);
        let limit = bytes("MemTotal")? + bytes("SwapTotal")?;
        let left = bytes("MemAvailable")? + bytes("SwapFree")?;
        Some(MemoryLimitUsage { source: LimitSource::Machine, limit, taken: limit.saturating_sub(left) })
    }

    fn read_proc_file(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.root.join(path)).ok()
    }
}

/// Why new data is refused, and what would help.
fn describe_shortage(
    bound: &MemoryLimitUsage,
    key_bytes: u64,
    deletion_bytes: u64,
    has_value_files: bool,
) -> String {
    let reserved = match deletion_bytes >> 20 {
        0 => String::new(),
        mebibytes => format!("; {mebibytes} MiB more are reserved for deleting the keys of trees"),
    };
    match has_value_files {
        true => format!("{bound}, {} MiB by keys, which cannot move to disk{reserved}", key_bytes >> 20),
        false => format!("{bound}, and values move to disk only after `flotilla upgrade finish`"),
    }
}

/// The field `name` of a proc file, such as `MemTotal:  8192 kB`.
fn parse_proc_bytes(page: &str, name: &str) -> Option<u64> {
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

/// The time until the next poll: less than new data needs to fill the headroom.
fn poll_interval(bound: &MemoryLimitUsage) -> Duration {
    let free = bound.free_bytes().saturating_sub(bound.headroom_bytes());
    Duration::from_millis(free.saturating_mul(1_000) / GROWTH_BYTES_PER_SECOND)
        .clamp(POLL_INTERVAL_RANGE.0, POLL_INTERVAL_RANGE.1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::NodeId;
    use raftstore::RaftMemberAddresses;
    use std::collections::BTreeMap;

    const MIB: u64 = 1 << 20;

    /// The less headroom is left, the more often a node polls.
    #[test]
    fn memory_is_looked_at_in_time() {
        let at = |limit: u64, taken: u64| {
            poll_interval(&MemoryLimitUsage {
                source: LimitSource::Setting,
                limit: limit * MIB,
                taken: taken * MIB,
            })
        };
        assert_eq!(
            [at(64 << 10, 0), at(256, 0), at(256, 250)],
            [POLL_INTERVAL_RANGE.1, Duration::from_millis(375), POLL_INTERVAL_RANGE.0]
        );
    }

    /// The machine's memory includes swap, and a smaller limit takes precedence.
    #[test]
    fn the_nearest_bound_counts() {
        let root = tempfile::tempdir().unwrap();
        let page = "MemTotal: 8192 kB\nMemFree: 9 kB\nMemAvailable: 4096 kB\nSwapTotal: 2048 kB\nSwapFree: 1024 kB\n";
        fs::create_dir_all(root.path().join("proc/self")).unwrap();
        fs::write(root.path().join("proc/self/status"), "VmRSS:\t 9000 kB\nRssAnon:\t   2048 kB\n").unwrap();
        fs::write(root.path().join("proc/meminfo"), page).unwrap();
        let machine = MemoryMonitor::with_filesystem_root(root.path(), 0).least_headroom_limit().unwrap();
        assert_eq!((machine.source.name(), machine.limit, machine.taken), ("machine", 10 * MIB, 5 * MIB));
        let configured =
            MemoryMonitor::with_filesystem_root(root.path(), MIB).least_headroom_limit().unwrap();
        assert_eq!(
            (configured.source.name(), configured.limit, configured.taken),
            ("memory_bytes_max", MIB, 2 * MIB)
        );
        let smallest =
            |configured| MemoryMonitor::with_filesystem_root(root.path(), configured).smallest_limit();
        assert_eq!(
            (smallest(0), smallest(MIB)),
            (Some((10 * MIB, LimitSource::Machine)), Some((MIB, LimitSource::Setting)))
        );
    }

    /// The fitted configuration is valid however little memory there is, and unchanged if there is plenty.
    #[test]
    fn every_bound_makes_a_configuration() {
        let address = RaftMemberAddresses { peer: "a:1".into(), http: "a:2".into() };
        let config = NodeConfig::founder("test", NodeId(1), BTreeMap::from([(NodeId(1), address)]));
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("proc/self")).unwrap();
        fs::write(root.path().join("proc/self/status"), "RssAnon:\t   2048 kB\n").unwrap();
        let fit = |mib: u64| {
            MemoryMonitor::with_filesystem_root(root.path(), mib * MIB).cap_config_to_limit(config.clone())
        };
        for mib in [1, 64, 256, 1 << 10] {
            assert_eq!(fit(mib).validate(), Ok(()), "{mib} MiB");
        }
        assert_eq!(fit(256).storage.tail_bytes_max, 8 << 20);
        assert_eq!(fit(256).storage.segment_bytes, 8 << 20);
        assert_eq!(fit(8 << 10), config);
        assert_eq!(fit(0), config);
    }
}
