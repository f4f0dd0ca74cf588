//! Hides old history, by request or by age, and purges it later in small steps.

use super::{REMOVED_PER_STEP_MAX, Timer, TreeWriter};
use crate::PURGE_DELAY_MS;
use crate::entry::HistoryPosition;
use crate::outcome::TreeRefusal;
use crate::state::AGE_MARKS;
use crate::store::TreeStore;

impl<S: TreeStore> TreeWriter<'_, S> {
    pub(super) fn compact(&mut self, revision: u64) -> Result<(), TreeRefusal> {
        if revision == self.state.compacted {
            return Err(TreeRefusal::Compacted);
        }
        self.state.check_revision(revision).map(|()| self.raise_compacted(revision))
    }

    /// Continues at a revision without changes, and compacts all before it.
    pub(super) fn skip_to(&mut self, revision: u64) {
        (self.state.revision, self.has_written) = (revision, true);
        self.raise_compacted(revision);
    }

    pub(super) fn set_retention(&mut self, retention_ms: u64) {
        if retention_ms != self.state.retention_ms {
            (self.state.retention_ms, self.state.age_marks) = (retention_ms, None);
            self.set_timer(Timer::Age, None);
            self.start_age_timer();
            self.write_root_record();
        }
    }

    pub(super) fn start_age_timer(&mut self) {
        if self.state.age_marks.is_none() && self.state.retention_ms > 0 {
            self.state.age_marks = Some([0; AGE_MARKS]);
            self.compact_by_age();
        }
    }

    /// The timer stops once no history is left, so that an idle tree writes nothing.
    pub(super) fn compact_by_age(&mut self) {
        let Some(mut marks) = self.state.age_marks.take() else { return };
        self.raise_compacted(marks[0]);
        if self.state.compacted < self.state.revision {
            marks[0] = self.state.revision;
            marks.rotate_left(1);
            self.state.age_marks = Some(marks);
            self.set_timer(Timer::Age, Some(self.state.retention_ms.div_ceil(AGE_MARKS as u64)));
        }
    }

    /// Each change before the target takes the version that it replaced with it, and a deletion also itself. So the changes
    /// that can still be watched keep their previous values.
    pub(super) fn purge_step(&mut self) {
        if self.pinned_revision().is_some_and(|pinned| pinned < self.state.purge_target) {
            self.set_timer(Timer::Purge, Some(PURGE_DELAY_MS));
            return;
        }
        // Raised before the first record goes, so a read between two steps fails instead of seeing half a history.
        self.state.purged = self.state.purge_target;
        let (tree, mut doomed) = (self.reader(), Vec::new());
        let changes = tree.changes_from(&self.root.change_key(HistoryPosition::start_of(0), &[]));
        for ((at, key), change) in
            changes.take_while(|((at, _), _)| at.revision < self.state.purged).take(REMOVED_PER_STEP_MAX)
        {
            debug_assert!(at.revision < self.state.compacted, "a change that can be watched is not purged");
            let versions = tree
                .versions_of(key, at)
                .take(2)
                .filter(|(version, _)| version.position() < at || version.is_deletion());
            doomed.extend(versions.map(|(_, record)| record.key).chain([change]).map(<[u8]>::to_vec));
        }
        for key in &doomed {
            self.set_record(key, None);
        }
        if doomed.len() >= REMOVED_PER_STEP_MAX {
            self.set_timer(Timer::Purge, Some(0))
        } else {
            self.schedule_purge()
        }
    }

    fn raise_compacted(&mut self, revision: u64) {
        self.state.compacted = self.state.compacted.max(revision);
        self.schedule_purge();
    }

    /// A purge that waits or runs keeps its target: a later compaction must have its own delay.
    fn schedule_purge(&mut self) {
        if self.state.purge_target < self.state.compacted && self.timer_left_ms(Timer::Purge).is_none() {
            self.state.purge_target = self.state.compacted;
            self.set_timer(Timer::Purge, Some(PURGE_DELAY_MS));
        }
    }
}
