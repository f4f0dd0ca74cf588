//! Reads a tree's changes from its history. A watch only adds the waiting, so no failure can make it skip or repeat one.

use super::error::TreeError;
use super::handle::{PAGE_BYTES, Tree};
use super::range::RangeOptions;
use crate::{Watch, WatchTarget};
use bytes::Bytes;
use trees::{KeyRange, QueryKind, TreeChange, TreeQuery, TreeRefusal, TreeState};

/// The changes of whole revisions.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// The tree when they were read.
    pub state: TreeState,
    /// In the order in which they were made.
    pub changes: Vec<TreeChange>,
    /// Where the next read starts. It has more to return at once if this is at most the tree's revision.
    pub next_revision: u64,
}

/// How much of a change is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeDetail {
    /// The new version, without its value.
    Key,
    /// The new version.
    Value,
    /// That, and the version that it replaced.
    PreviousValue,
}

/// Each change of some keys, once and in order, with the version that it replaced.
#[derive(Debug)]
pub struct TreeWatch {
    tree: Tree,
    range: KeyRange<Bytes>,
    next_revision: u64,
    incarnation: u64,
    wakeups: Watch,
}

impl Tree {
    /// About a page of the changes from revision `from` on, without waiting. Compacted ones are returned until they are purged.
    pub async fn changes(
        &self,
        range: KeyRange<&[u8]>,
        from: u64,
        detail: ChangeDetail,
    ) -> Result<ChangeBatch, TreeError> {
        let (has_values, has_previous) = (detail != ChangeDetail::Key, detail == ChangeDetail::PreviousValue);
        let (tree, kind) = (self.monotonic(), QueryKind::Changes { range, from, has_previous });
        let (mut changes, mut cursor, mut incarnation) = (Vec::new(), None::<Bytes>, None);
        loop {
            let page = tree
                .query(&TreeQuery { kind: kind.clone(), has_values, cursor: cursor.as_deref() }, PAGE_BYTES)
                .await?;
            if *incarnation.get_or_insert(page.state.incarnation) != page.state.incarnation {
                return Err(TreeRefusal::Compacted.into());
            }
            let next_revision = from.max(page.complete_revision() + 1);
            changes.extend(page.rows);
            cursor = page.cursor;
            if cursor.is_none() || next_revision > from {
                changes.retain(|change| change.revision() < next_revision);
                tree.read_omitted_values(&mut changes).await?;
                return Ok(ChangeBatch { state: page.state, changes, next_revision });
            }
        }
    }

    /// Watches from revision `from` on, which may be in the future, but not compacted.
    pub async fn watch(&self, range: KeyRange<&[u8]>, from: u64) -> Result<TreeWatch, TreeError> {
        let state = self.monotonic().state().await?;
        state.check_serving()?;
        state.check_revision(from.min(state.revision))?;
        let (range, wakeups) = (range.map(Bytes::copy_from_slice), self.wakeups().await?);
        Ok(TreeWatch {
            tree: self.clone(),
            range,
            next_revision: from,
            incarnation: state.incarnation,
            wakeups,
        })
    }

    /// A watch that reports something after each later revision, for callers that read the [changes](Self::changes) themselves.
    pub async fn wakeups(&self) -> Result<Watch, TreeError> {
        Ok(self.client.watch(WatchTarget::key(&self.root)).await?)
    }

    pub(super) async fn read_omitted_values(&self, changes: &mut [TreeChange]) -> Result<(), TreeError> {
        for TreeChange { entry, previous, .. } in changes {
            if previous.as_ref().is_some_and(|previous| previous.value.len() < previous.value_bytes) {
                let before = RangeOptions::default().at_position(entry.position().previous());
                *previous = self.range(KeyRange::Key(&entry.key), before).await?.entries.pop();
            }
        }
        Ok(())
    }
}

impl TreeWatch {
    /// The revision from which another watch would continue this one.
    pub fn next_revision(&self) -> u64 {
        self.next_revision
    }

    /// Waits for the changes of one or more revisions. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`TreeRefusal::Compacted`] if the watch has fallen behind the history, or the tree was replaced. After others it can continue.
    pub async fn next(&mut self) -> Result<Vec<TreeChange>, TreeError> {
        loop {
            let batch = self
                .tree
                .changes(self.range.borrowed(), self.next_revision, ChangeDetail::PreviousValue)
                .await?;
            if batch.state.incarnation != self.incarnation {
                return Err(TreeRefusal::Compacted.into());
            }
            self.next_revision = batch.next_revision;
            if !batch.changes.is_empty() {
                return Ok(batch.changes);
            }
            if batch.next_revision > batch.state.revision {
                self.wakeups.next().await?;
            }
        }
    }
}
