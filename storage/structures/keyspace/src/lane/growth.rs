//! What a lane tells [eviction](crate::eviction): which keys its units use, and how much room they need.

use super::evaluation::UncommittedBatch;
use crate::eviction::EVICTION_ROUNDS_MAX;
use crate::gc_marker::decode_marker_entry;
use crate::key_monitor::KeyMonitor;
use crate::quota::StoredSize;
use crate::read_cache::StoreKey;
use crate::receipts::record::RECEIPT_PREFIX;
use crate::settings::KeyspaceSettings;
use crate::unit::{AtomicWriteRequest, ValidatedCommand};
use common::btree::CollectBTree;

/// Call it before the commit, so that no node finds a new key unused.
pub(super) fn record_uses(units: &[AtomicWriteRequest], settings: &KeyspaceSettings, monitor: &KeyMonitor) {
    if !settings.policies.iter().any(|policy| policy.tracks_usage()) {
        return;
    }
    for unit in units.iter().filter(|unit| unit.commands.requests.iter().any(ValidatedCommand::uses_keys)) {
        let tracked =
            unit.commands.footprint.heads.iter().filter(|(db, _)| settings.policy(*db).tracks_usage());
        tracked.for_each(|(db, place)| monitor.record_use(*db, place));
    }
}

/// After a quota has refused a batch, notes the growth of the units that should wait for eviction, and returns their indexes.
///
/// A unit that has waited twice does so again only once it is refused alone, because the batch may never fit.
pub(super) fn mark_growing_units(
    units: &mut [AtomicWriteRequest],
    tried: &UncommittedBatch,
    settings: &KeyspaceSettings,
) -> Vec<usize> {
    let rounds_max = if units.len() == 1 { EVICTION_ROUNDS_MAX } else { 2 };
    for (unit, changes) in units.iter_mut().zip(tried.changes_by_unit()) {
        if unit.commands.eviction_rounds >= rounds_max {
            continue;
        }
        // A pop does without its receipt rather than evict.
        let may_evict = |at: &&StoreKey| settings.policy(at.0).evicts() && !at.1.starts_with(RECEIPT_PREFIX);
        let keys = changes.iter().map(|(at, _)| at).filter(may_evict).collect_set();
        for at in keys {
            let Some(value) = tried.effects.changes.get(at).and_then(|change| change.value.as_ref()) else {
                continue;
            };
            if decode_marker_entry(&at.1, value).is_some_and(|(_, head, _)| head.starts_with(RECEIPT_PREFIX))
            {
                continue;
            }
            let before =
                tried.cache.cached_value(at).flatten().map(|old| StoredSize::of_record(&at.1, &old.bytes));
            let growth = StoredSize::of_record(&at.1, value).saturating_sub(before.unwrap_or_default());
            if !growth.is_zero() {
                *unit.commands.refused_growth.entry(at.0).or_default() += growth;
            }
        }
    }
    (0..units.len()).filter(|index| !units[*index].commands.refused_growth.is_empty()).collect()
}
