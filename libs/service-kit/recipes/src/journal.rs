//! The keys that changed last in a [`Mirror`](crate::Mirror), for readers that update derived state key by key.

use std::collections::VecDeque;

/// The journal keeps this many changes. A reader that is further behind reads the whole mirror again.
const CHANGES_MAX: usize = 4_096;

/// A reader's position in the changes of one mirror. The default is the position before the first change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MirrorCursor(u64);

#[derive(Debug, Default)]
pub(crate) struct ChangedKeyJournal {
    /// The position after the last change; at least `keys.len()`.
    end: u64,
    keys: VecDeque<Vec<u8>>,
}

impl ChangedKeyJournal {
    pub(crate) fn record_changed_key(&mut self, key: &[u8]) {
        if self.keys.len() == CHANGES_MAX {
            self.keys.pop_front();
        }
        self.keys.push_back(key.to_vec());
        self.end += 1;
    }

    /// Records that any key may have changed.
    pub(crate) fn mark_all_keys_changed(&mut self) {
        self.keys.clear();
        self.end += 1;
    }

    /// The keys that changed after `cursor`, which moves to the end; `None` if the journal does not reach back that far.
    pub(crate) fn read_changed_keys(&self, cursor: &mut MirrorCursor) -> Option<Vec<Vec<u8>>> {
        let MirrorCursor(from) = std::mem::replace(cursor, MirrorCursor(self.end));
        let unread = usize::try_from(self.end.checked_sub(from)?).ok()?;
        let start = self.keys.len().checked_sub(unread)?;
        Some(self.keys.range(start..).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader gets each change once, and learns when it has missed some.
    #[test]
    fn readers_get_each_change_or_a_gap() {
        let (mut journal, mut cursor) = (ChangedKeyJournal::default(), MirrorCursor::default());
        journal.record_changed_key(b"a");
        journal.record_changed_key(b"b");
        assert_eq!(journal.read_changed_keys(&mut cursor), Some(vec![b"a".to_vec(), b"b".to_vec()]));
        assert_eq!(journal.read_changed_keys(&mut cursor), Some(Vec::new()));
        journal.mark_all_keys_changed();
        journal.record_changed_key(b"c");
        assert_eq!(journal.read_changed_keys(&mut cursor), None);
        (0..CHANGES_MAX).for_each(|_| journal.record_changed_key(b"d"));
        assert_eq!(journal.read_changed_keys(&mut cursor).map(|keys| keys.len()), Some(CHANGES_MAX));
        (0..=CHANGES_MAX).for_each(|_| journal.record_changed_key(b"e"));
        assert_eq!((journal.read_changed_keys(&mut cursor), journal.keys.len()), (None, CHANGES_MAX));
    }
}
