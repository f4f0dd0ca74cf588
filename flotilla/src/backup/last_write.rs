//! When a backup's shards were last written.
//!
//! A backup's own date does not say how much it has of one group: a node runs on after its replica has fallen behind or lost its
//! quorum. The group's replicated time does, and orders all copies of the group whatever the machines' clocks say.

use super::manifest::BackupManifest;
use super::retention::format_utc;
use proto::ShardSet;
use std::collections::BTreeMap;

/// [`BackupManifest::last_writes_ms`], from each shard's index into `group_times_ms`.
pub(super) fn by_first_shard(owners: &[Option<usize>], group_times_ms: &[u64]) -> BTreeMap<u32, u64> {
    let (mut runs, mut previous) = (BTreeMap::new(), None);
    for (shard, owner) in (0..).zip(owners) {
        let time_ms = owner.map_or(0, |group| group_times_ms[group]);
        if previous.replace(time_ms) != Some(time_ms) {
            runs.insert(shard, time_ms);
        }
    }
    runs
}

impl BackupManifest {
    /// The time up to which it has the writes of all `shards` that it holds; `None` in a backup of an earlier release.
    pub(crate) fn last_write(&self, shards: &ShardSet) -> Option<String> {
        let runs = shards.iter().filter_map(|shard| self.last_writes_ms.range(..=shard.0).next_back());
        let time_ms = runs.map(|(_, time_ms)| *time_ms).filter(|time_ms| *time_ms > 0).min()?;
        format_utc(time_ms, "%Y-%m-%dT%H:%M:%SZ").ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::ShardId;

    /// Shards are dated by their own group, however long the node and its other groups ran on.
    #[test]
    fn a_stale_group_keeps_its_own_time() {
        let last_writes_ms = by_first_shard(&[Some(0), Some(1), Some(1), None], &[59_000, 7_000]);
        assert_eq!(serde_json::to_string(&last_writes_ms).unwrap(), r#"{"0":59000,"1":7000,"3":0}"#);
        let manifest = BackupManifest { last_writes_ms, taken_ms: 60_000, ..BackupManifest::default() };
        let of = |shards: &[u32]| manifest.last_write(&shards.iter().copied().map(ShardId).collect());
        assert_eq!(of(&[2, 3]).as_deref(), Some("1970-01-01T00:00:07Z"));
        assert_eq!(of(&[0]).as_deref(), Some("1970-01-01T00:00:59Z"));
        assert_eq!(of(&[3]), None);
    }
}
