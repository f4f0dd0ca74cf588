//! How a tree begins and ends. Clients never see a part of a load, and a load never mixes with what was there.
//!
//! ```text
//!   any phase ── BeginLoad ──▶ Clearing ──▶ Loading ── FinishLoad ──▶ Serving
//!             ── Delete ─────▶ Deleting ──▶ gone
//! ```

use super::{REMOVED_PER_STEP_MAX, Timer, TreeWriter};
use crate::command::LoadedItem;
use crate::entry::{HistoryPosition, KeyCounters};
use crate::key_range::KeyRange;
use crate::layout::{RootRecord, VersionKey};
use crate::outcome::TreeRefusal;
use crate::state::{TreePhase, TreeState};
use crate::store::TreeStore;

impl<S: TreeStore> TreeWriter<'_, S> {
    /// Creates the state. The tree has records already if its shard was given up and filled from a backup.
    pub(super) fn open(&mut self) {
        let tree = self.reader();
        if let Some(found) =
            tree.record(self.root.key()).and_then(|record| RootRecord::decode(record.short_value))
        {
            self.state = TreeState {
                phase: if found.is_complete { TreePhase::Serving } else { TreePhase::Loading },
                keys: tree.current_keys(KeyRange::ALL).count() as u64,
                deletion_bytes: tree.total_deletion_bytes(),
                leases: tree.leases().count() as u64,
                write_blocks: tree.records_under(self.root.write_block_prefix()).count() as u64,
                bytes: tree
                    .records_under(self.root.key().to_vec())
                    .map(|it| (it.key.len() + it.value_bytes) as u64)
                    .sum(),
                retention_ms: found.retention_ms,
                ..self.state
            };
        }
        self.begin_incarnation();
        self.write_root_record();
    }

    pub(super) fn begin_load(&mut self, load: u64, replaces: bool) -> Result<(), TreeRefusal> {
        if load != self.state.load {
            if !replaces && self.state.phase == TreePhase::Serving && self.state.keys > 0 {
                return Err(TreeRefusal::NotEmpty);
            }
            self.begin_clearing(TreePhase::Clearing);
            self.state.load = load;
        }
        self.check_loading(load)
    }

    pub(super) fn load(&mut self, load: u64, items: &[LoadedItem<'_>]) -> Result<(), TreeRefusal> {
        self.check_loading(load)?;
        for item in items {
            match *item {
                LoadedItem::Key { key, value, counters, attributes } => {
                    self.load_key(key, value, counters, attributes)
                }
                LoadedItem::Lease { lease, ttl_ms } => self.write_lease(lease, ttl_ms),
            }
        }
        Ok(())
    }

    pub(super) fn finish_load(
        &mut self,
        load: u64,
        revision: u64,
        retention_ms: Option<u64>,
    ) -> Result<(), TreeRefusal> {
        self.check_loading(load)?;
        self.state.phase = TreePhase::Serving;
        self.state.retention_ms = retention_ms.unwrap_or(self.state.retention_ms);
        // Above every loaded version, so the next write to a key becomes its newest.
        self.continue_at(revision.max(self.state.revision + 1));
        self.write_root_record();
        Ok(())
    }

    pub(super) fn begin_clearing(&mut self, phase: TreePhase) {
        if self.store.floor(self.root.key()).is_some() {
            self.record_floor(0);
        }
        let (TreeState { bytes, retention_ms, .. }, incarnation) =
            (self.state, self.store.shard_revision() + 1);
        self.state = TreeState { phase, incarnation, bytes, retention_ms, ..TreeState::default() };
        self.set_timer(Timer::Age, None);
        self.write_root_record();
        self.clear_step();
    }

    pub(super) fn clear_step(&mut self) {
        debug_assert!(
            matches!(self.state.phase, TreePhase::Clearing | TreePhase::Deleting),
            "only a tree that takes neither writes nor loads is cleared"
        );
        // The root's record goes last: until then it tells a backup that the rest is incomplete.
        let records =
            self.reader().records_under(self.root.key().to_vec()).skip(1).take(REMOVED_PER_STEP_MAX);
        let doomed = Vec::from_iter(
            records.map(|it| (it.key.to_vec(), self.root.parse_lease(it.key, it.short_value))),
        );
        for (key, lease) in &doomed {
            self.set_record(key, None);
            self.stop_znode_timer(key);
            lease.inspect(|(lease, _)| self.set_timer(Timer::Lease(*lease), None));
        }
        let has_more = doomed.len() == REMOVED_PER_STEP_MAX;
        debug_assert!(
            has_more || self.reader().records_under(self.root.key().to_vec()).nth(1).is_none(),
            "a cleared tree has only its root's record, so a load mixes with nothing"
        );
        self.set_timer(Timer::Purge, has_more.then_some(0));
        match self.state.phase {
            _ if has_more => {}
            TreePhase::Clearing => self.state.phase = TreePhase::Loading,
            _ => drop(self.set_record(self.root.key(), None)),
        }
    }

    /// The history before `revision` is incomplete, so not even a request that is under way may read it.
    pub(super) fn continue_at(&mut self, revision: u64) {
        self.skip_to(revision);
        (self.state.purged, self.state.purge_target) = (revision, revision);
        self.set_timer(Timer::Purge, Some(0));
        self.renew_all_leases();
        self.restart_znode_timers();
    }

    fn check_loading(&self, load: u64) -> Result<(), TreeRefusal> {
        match self.state.phase {
            _ if load != self.state.load || load == 0 => Err(TreeRefusal::Superseded),
            TreePhase::Loading => Ok(()),
            TreePhase::Serving => Err(TreeRefusal::Loaded),
            TreePhase::Clearing | TreePhase::Deleting => Err(TreeRefusal::NotServing),
        }
    }

    fn load_key(&mut self, key: &[u8], value: &[u8], counters: KeyCounters, attributes: &[u8]) {
        // This replaces a version and leaves no history, which is safe only while nobody reads or watches.
        debug_assert_eq!(self.state.phase, TreePhase::Loading, "keys are loaded only into a loading tree");
        let record = |counters: KeyCounters, attributes| {
            let at = HistoryPosition { revision: counters.modified, step: 1 };
            self.root.version_key(key, at, Some((counters, attributes)))
        };
        let (current, new) = (self.reader().current_version(key), Some(counters).filter(|it| it.version > 0));
        let old = current.map(VersionKey::counters);
        let records = [
            (current.map(|it| record(it.counters(), it.attributes())), None),
            (new.map(|new| record(new, attributes)), Some(value)),
        ];
        self.update_key_indexes(key, old, new.map(|new| (new, attributes)));
        for (record, value) in records {
            if let Some(record) = record {
                self.set_record(&record, value);
            }
        }
        self.state.revision = self.state.revision.max(counters.modified);
    }
}
