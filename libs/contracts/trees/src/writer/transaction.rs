//! Runs a transaction in two passes: the first chooses the branches and checks everything, and the second cannot fail.

use super::TreeWriter;
use crate::command::{Comparison, Instruction};
use crate::entry::{HistoryPosition, KeyCounters};
use crate::key_range::KeyRange;
use crate::layout::VersionKey;
use crate::outcome::TreeRefusal;
use crate::store::TreeStore;

impl<S: TreeStore> TreeWriter<'_, S> {
    /// Returns whether its first condition held.
    pub(super) fn run_transaction(&mut self, program: &[Instruction<'_>]) -> Result<bool, TreeRefusal> {
        let (path, has_succeeded) = self.choose_path(program);
        path.iter().try_for_each(|at| self.check_keys_and_leases(&program[*at]))?;
        // etcd reports these last.
        for at in &path {
            if let Instruction::RequireRevision(revision) = program[*at] {
                self.state.check_revision(revision)?;
            }
        }
        for at in path {
            let step = u16::try_from(at + 1).expect("a program's length was checked");
            match program[at] {
                Instruction::Put { key, value, lease } => {
                    self.put(key, (value, None), lease, step);
                    self.copy_value(key, value, step);
                }
                Instruction::Delete(range) => self.delete(range, step),
                _ => {}
            }
        }
        Ok(has_succeeded)
    }

    /// The indexes of the instructions that run, and the result of the first condition.
    fn choose_path(&self, program: &[Instruction<'_>]) -> (Vec<usize>, bool) {
        let holds = |comparison: &Comparison<'_>| match comparison.range {
            KeyRange::Key(key) => comparison.holds_for(self.reader().current(key).into_iter()),
            range => comparison.holds_for(self.reader().current_keys(range).map(VersionKey::counters)),
        };
        let (mut path, mut first_result, mut at) = (Vec::new(), None, 0);
        while let Some(instruction) = program.get(at) {
            let skipped = match instruction {
                Instruction::If { all, else_skip } => {
                    let result = all.iter().all(holds);
                    first_result.get_or_insert(result);
                    if result { 0 } else { *else_skip }
                }
                Instruction::Skip(count) => *count,
                _ => {
                    path.push(at);
                    0
                }
            };
            at = (at + 1).saturating_add(skipped);
        }
        (path, first_result.unwrap_or(true))
    }

    fn check_keys_and_leases(&self, instruction: &Instruction<'_>) -> Result<(), TreeRefusal> {
        let tree = self.reader();
        match *instruction {
            Instruction::Put { lease: Some(lease), .. }
                if lease != 0 && tree.lease_ttl_ms(lease).is_none() =>
            {
                Err(TreeRefusal::LeaseNotFound)
            }
            Instruction::RequireKey(key) if tree.current(key).is_none() => Err(TreeRefusal::KeyNotFound),
            Instruction::RequireUnchanged { range, since } => {
                // A purged deletion leaves no trace.
                let is_known = self.state.check_unpurged(since).is_ok();
                let mut keys = tree.scan(self.root.version_range(range), HistoryPosition::end_of(since));
                if is_known && keys.all(|key| key.newest.0.position().revision <= since) {
                    Ok(())
                } else {
                    Err(TreeRefusal::Changed)
                }
            }
            _ => Ok(()),
        }
    }

    /// Without `attributes` or `lease`, the key keeps those that it has.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        (value, attributes): (&[u8], Option<&[u8]>),
        lease: Option<i64>,
        step: u16,
    ) {
        // Nothing would ever delete a key whose lease has already ended.
        debug_assert!(
            lease.is_none_or(|lease| lease == 0 || self.reader().lease_ttl_ms(lease).is_some()),
            "a put attaches its key only to a live lease: {lease:?}"
        );
        let (current, modified) = (self.reader().current_version(key), self.state.revision + 1);
        let old = current.map(VersionKey::counters);
        let attributes = attributes.or(current.map(VersionKey::attributes)).unwrap_or_default().to_vec();
        let base = old.unwrap_or(KeyCounters { created: modified, ..KeyCounters::default() });
        let new = KeyCounters { lease: lease.unwrap_or(base.lease), ..base.written_at(modified) };
        self.write_version(key, step, old, Some((new, &attributes, value)));
    }

    pub(super) fn delete(&mut self, range: KeyRange<&[u8]>, step: u16) {
        let keys = Vec::from_iter(
            self.reader().current_keys(range).map(|it| (it.key().into_owned(), it.counters())),
        );
        for (key, old) in keys {
            self.write_version(&key, step, Some(old), None);
        }
    }
}
