//! Limits the series that a sender may create at this node, so that a program which puts an id into a name harms no other.
//!
//! A series is **active** while it had a sample within the last hour. Active series are always admitted.

use crate::config::SeriesStoreConfig;
use crate::labels::key_value;
use foldhash::HashMap;
use foldhash::quality::RandomState;
use service_host::RequestMemory;
use std::hash::BuildHasher;

const ACTIVE_MINUTES: u32 = 60;
const SWEEP_MINUTES: u32 = 10;

/// What the table needs for a series, with its spare room.
const SERIES_BYTES: usize = 64;

/// The table may be as large as this many caches: a million series on a node of 1 GiB.
const TABLE_CACHES: usize = 4;

/// The active series, by hashes: a collision only admits one series too many.
pub(crate) struct SeriesLimiter {
    /// How many the node has memory for.
    capacity: usize,
    hasher: RandomState,
    active: HashMap<u64, ActiveSeries>,
    /// How many of them each sender and each program has created.
    counts: HashMap<u64, usize>,
    swept_minute: u32,
}

struct ActiveSeries {
    last_minute: u32,
    /// Its sender's and its program's key in `counts`.
    owners: [u64; 2],
}

/// The limit that a new series would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SeriesLimit {
    Program,
    Sender,
    Node,
    /// With the number of series that fit.
    Memory(usize),
}

impl SeriesLimit {
    pub(crate) fn describe(self, config: &SeriesStoreConfig) -> String {
        let (owner, count, setting) = match self {
            Self::Program => ("its program", config.sender_series_max, "sender_series_max"),
            Self::Sender => ("the sender", config.sender_series_max.saturating_mul(2), "sender_series_max"),
            Self::Node => ("this node", config.series_max, "series_max"),
            Self::Memory(count) => {
                return format!("this node already has {count} active series; raise its memory limit");
            }
        };
        format!("{owner} already has {count} active series; see services.metrics.{setting}")
    }
}

impl SeriesLimiter {
    pub(crate) fn new(memory: &RequestMemory) -> Self {
        let capacity = memory.cache_bytes(usize::MAX) / SERIES_BYTES * TABLE_CACHES;
        let (hasher, active, counts) = Default::default();
        Self { capacity, hasher, active, counts, swept_minute: 0 }
    }

    pub(crate) fn admit(
        &mut self,
        config: &SeriesStoreConfig,
        sender: &str,
        key: &str,
        now_ms: u64,
    ) -> Result<(), SeriesLimit> {
        let minute = (now_ms / 60_000) as u32;
        if minute.abs_diff(self.swept_minute) >= SWEEP_MINUTES {
            self.sweep(minute);
        }
        let id = self.hasher.hash_one(key);
        if let Some(series) = self.active.get_mut(&id) {
            series.last_minute = minute;
            return Ok(());
        }
        let owners = [None, Some(program_of(key))].map(|program| self.hasher.hash_one((sender, program)));
        let [of_sender, of_program] = owners.map(|owner| self.counts.get(&owner).copied().unwrap_or(0));
        if of_program >= config.sender_series_max {
            return Err(SeriesLimit::Program);
        }
        if of_sender >= config.sender_series_max.saturating_mul(2) {
            return Err(SeriesLimit::Sender);
        }
        if self.active.len() >= config.series_max {
            return Err(SeriesLimit::Node);
        }
        if self.active.len() >= self.capacity {
            return Err(SeriesLimit::Memory(self.capacity));
        }
        owners.into_iter().for_each(|owner| *self.counts.entry(owner).or_default() += 1);
        self.active.insert(id, ActiveSeries { last_minute: minute, owners });
        Ok(())
    }

    fn sweep(&mut self, minute: u32) {
        self.swept_minute = minute;
        for (_, series) in
            self.active.extract_if(|_, series| minute.abs_diff(series.last_minute) > ACTIVE_MINUTES)
        {
            series.owners.into_iter().for_each(|owner| *self.counts.entry(owner).or_insert(1) -= 1);
        }
        self.counts.retain(|_, count| *count > 0);
        self.active.shrink_to(2 * self.active.len());
    }
}

/// Tells apart the programs behind one address or token: by the label `job`, or else by the first word of the metric's name.
pub(crate) fn program_of(key: &str) -> &str {
    key_value(key, "job").or_else(|| key.split(['.', '_', '\0']).next()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_at_its_limit_stops_neither_its_active_series_nor_others() {
        let config =
            SeriesStoreConfig { sender_series_max: 2, series_max: 5, ..SeriesStoreConfig::default() };
        let mut limiter = SeriesLimiter::new(&RequestMemory::default());
        let mut admit = |sender, key, minute: u64| limiter.admit(&config, sender, key, minute * 60_000).err();
        assert_eq!(
            ["bug.1\0", "bug.2\0", "bug.3\0"].map(|key| admit("a", key, 0)),
            [None, None, Some(SeriesLimit::Program)]
        );
        assert_eq!(
            ["x_1\0", "bug.3\0job\0y\0", "z\0"].map(|key| admit("a", key, 0)),
            [None, None, Some(SeriesLimit::Sender)]
        );
        assert_eq!(["bug.3\0", "bug.4\0"].map(|key| admit("b", key, 0)), [None, Some(SeriesLimit::Node)]);
        assert_eq!(admit("a", "bug.1\0", 30), None);
        assert_eq!(["bug.4\0", "bug.5\0"].map(|key| admit("a", key, 70)), [None, Some(SeriesLimit::Program)]);
    }

    /// A node admits one series for each KiB of its memory limit, and keeps those.
    #[test]
    fn the_table_follows_the_memory_limit() {
        let mut limiter = SeriesLimiter::new(&RequestMemory::for_limit(8 << 10));
        let mut admit =
            |key: usize| limiter.admit(&SeriesStoreConfig::default(), "a", &format!("{key}\0"), 0);
        (0..8).try_for_each(&mut admit).unwrap();
        assert_eq!([8, 0].map(admit), [Err(SeriesLimit::Memory(8)), Ok(())]);
    }
}
