//! Tells a tree's history from its current records. Every restored tree begins without history, so backups leave it out.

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
