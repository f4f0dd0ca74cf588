//! Tells a tree's history from its current records. Every restored tree begins without history, so backups leave it out.

use key_files::backup_entry::EntrySortKey;
use std::collections::BTreeSet;
use trees::layout::TreeRoot;

/// Takes the records of the trees' space in order.
#[derive(Default)]
pub(crate) struct TreeHistoryFilter {
    /// The root and key of the last version. Further versions of that key are older.
    last_key: Vec<u8>,
    /// Whether that version is history, and so are the tails of its value.
    is_last_history: bool,
}

impl TreeHistoryFilter {
    /// Whether the next record is a change, a replaced version or a deletion.
    pub(crate) fn is_history(&mut self, record: &[u8]) -> bool {
        let Some((root, _)) = TreeRoot::split(record) else { return false };
        if root.tail_owner(record).is_some() {
            return self.is_last_history;
        }
        let Some(version) = root.parse_version(record) else { return root.parse_change(record).is_some() };
        let previous = std::mem::replace(&mut self.last_key, [root.key(), &version.key()[..]].concat());
        self.is_last_history = previous == self.last_key || version.is_deletion();
        self.is_last_history
    }
}

/// Whether a record is of a version that has a `lost` part, or of an older one, which would then pass for the current one.
pub(crate) fn follows_lost_version(place: &EntrySortKey, lost: &BTreeSet<EntrySortKey>) -> bool {
    let Some((root, _)) = TreeRoot::split(&place.key).filter(|_| !lost.is_empty()) else { return false };
    let Some(version) = root.parse_version_or_tail(&place.key) else { return false };
    let at = |key| EntrySortKey { key, ..*place };
    let last_tail = [root.tail_owner(&place.key).unwrap_or(&place.key), &[u8::MAX]].concat();
    lost.range(at(root.versions_of_key(&version.key()))..at(last_tail)).next().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use key_files::backup_entry::KeyOrSequenceKind;

    /// A key whose newest version has a lost part is left out whole. Lost history, and the neighbours' losses, leave it in.
    #[test]
    fn no_older_version_replaces_a_lost_one() {
        let record = |name: &str, age: u8, tail: &[u8]| {
            let key = [b"{t}k", name.as_bytes(), &[0, 0], &[age; 10], &[1, 1, 0, 0, 3], tail].concat();
            EntrySortKey { kind: KeyOrSequenceKind::Key, shard: 1, space: 2, key }
        };
        let records =
            [("a", 1, &[][..]), ("b", 1, &[]), ("b", 1, &[0, 255, 255]), ("b", 2, &[]), ("bb", 1, &[])];
        let records = records.map(|(name, age, tail)| record(name, age, tail));
        for (lost, left_out) in [(0, &[0][..]), (1, &[1, 2, 3]), (2, &[1, 2, 3]), (3, &[3]), (4, &[4])] {
            let lost = BTreeSet::from([records[lost].clone()]);
            assert_eq!(
                Vec::from_iter((0..5).filter(|at| follows_lost_version(&records[*at], &lost))),
                left_out
            );
        }
    }
}
