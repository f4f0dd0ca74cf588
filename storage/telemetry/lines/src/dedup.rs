//! Hides resent lines when the journal is read or sealed. Appends stay free of coordination.
//!
//! Whether a line is a resend depends only on the visible numbered lines before it (`identity.rs`). Every node therefore comes
//! to the same verdict, whenever it looks. A node judges each entry once, in order, and only when a reader meets a numbered line.

use crate::block::LineBlock;
use crate::catalog::LogView;
use crate::identity::{IdentityWindow, identity_of};
use bytes::Bytes;
use proto::Error;
use service_segments::{SegmentStore, run_blocking};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The verdicts on this many sealed entries are kept for readers with an older view.
const SEALED_VERDICTS_MAX: u64 = 2_048;

#[derive(Default)]
pub(crate) struct Deduplicator {
    judge: Arc<Mutex<DuplicateDetector>>,
    /// Held by the one reader that may build a second window.
    rebuild: Arc<Mutex<()>>,
}

impl Deduplicator {
    /// Removes the resent lines from entries of `view`, which are complete and in order.
    pub(crate) async fn remove_resends(
        &self,
        segments: &SegmentStore,
        view: &Arc<LogView>,
        mut entries: Vec<LineBlock>,
    ) -> Result<Vec<LineBlock>, Error> {
        let Some(first) = entries.iter().find_map(sequence_if_numbered) else { return Ok(entries) };
        let mut judge = self.judge.clone().lock_owned().await;
        let mut rebuild = None;
        if first < judge.first_sequence {
            // The view is older than this node's verdicts, so its reader starts from nothing.
            judge = Arc::<Mutex<DuplicateDetector>>::default().lock_owned().await;
            rebuild = Some(self.rebuild.clone().lock_owned().await);
        }
        let mut sealed = Vec::new();
        if judge.next_sequence < view.journal_start() {
            judge.forget_unless_sealed(view);
            let needed = view.catalog.split_identities().1.iter();
            for segment in needed.filter(|segment| segment.extent.last.sequence >= judge.next_sequence) {
                match segments.read_unless_lost(&segment.stored).await? {
                    Some(identities) => sealed.push(identities),
                    None => tracing::warn!(
                        lines = segment.extent.lines,
                        "the hashes of recent log lines are lost, so a line that is sent again may show twice"
                    ),
                }
            }
        }
        let view = view.clone();
        // The lock moves along, so a reader that gives up cannot leave the judge half updated.
        run_blocking(move || {
            let _rebuild = rebuild;
            judge.skip_sealed(&view, &sealed)?;
            entries.iter_mut().try_for_each(|entry| judge.remove_resends(&view, entry))?;
            Ok(entries)
        })
        .await?
    }
}

fn sequence_if_numbered(entry: &LineBlock) -> Option<u64> {
    entry.lines.iter().find(|line| line.is_numbered()).map(|line| line.position.sequence)
}

#[derive(Default)]
struct DuplicateDetector {
    /// The visible numbered lines before `next_sequence`.
    window: IdentityWindow,
    /// The last entry that added to the window.
    newest_in_window: Option<u64>,
    /// The verdicts cover `first_sequence..next_sequence`.
    first_sequence: u64,
    next_sequence: u64,
    /// A bit for each line of an entry, set if it is a resend. Entries without one are left out.
    verdicts: BTreeMap<u64, Vec<u8>>,
    scratch: Vec<u8>,
}

impl DuplicateDetector {
    /// Starts afresh unless the sealed identities continue the window. A restore may renumber the journal, and its lines would
    /// then be taken for their own resends.
    fn forget_unless_sealed(&mut self, view: &LogView) {
        let mut extents = view.catalog.identities.iter().map(|segment| segment.extent);
        if let Some(newest) = self.newest_in_window
            && !extents.any(|extent| (extent.first.sequence..=extent.last.sequence).contains(&newest))
        {
            *self = Self::default();
        }
    }

    /// Moves on to the journal of `view`, given the sealed identities that the window lacks.
    fn skip_sealed(&mut self, view: &LogView, sealed: &[Bytes]) -> Result<(), Error> {
        let start = view.journal_start();
        if self.next_sequence < start {
            if let Err(error) =
                sealed.iter().try_for_each(|segment| self.window.load(segment, self.next_sequence))
            {
                *self = Self::default();
                return Err(error);
            }
            self.newest_in_window =
                view.catalog.identities.last().map(|segment| segment.extent.last.sequence);
            (self.first_sequence, self.next_sequence) = (start, start);
        }
        self.first_sequence = self.first_sequence.max(start.saturating_sub(SEALED_VERDICTS_MAX));
        self.verdicts = self.verdicts.split_off(&self.first_sequence);
        Ok(())
    }

    fn remove_resends(&mut self, view: &LogView, entry: &mut LineBlock) -> Result<(), Error> {
        let Some(sequence) = sequence_if_numbered(entry) else { return Ok(()) };
        while self.next_sequence < sequence {
            let earlier = &view.snapshot.entries[(self.next_sequence - view.journal_start()) as usize];
            self.judge_next(&LineBlock::from_entry(earlier)?);
        }
        if self.next_sequence == sequence {
            self.judge_next(entry);
        }
        if let Some(bits) = self.verdicts.get(&sequence) {
            entry
                .lines
                .retain(|line| bits[line.position.index as usize / 8] & 1 << (line.position.index % 8) == 0);
        }
        Ok(())
    }

    fn judge_next(&mut self, entry: &LineBlock) {
        let mut bits = Vec::new();
        for (index, line) in entry.lines.iter().enumerate().filter(|(_, line)| line.is_numbered()) {
            let identity = identity_of(&entry.fields(line), &mut self.scratch);
            if self.window.is_resend(&identity, line.time_ms) {
                bits.resize(entry.lines.len().div_ceil(8), 0);
                bits[index / 8] |= 1 << (index % 8);
            } else {
                self.window.insert(identity, line.time_ms);
                self.newest_in_window = Some(self.next_sequence);
            }
        }
        if !bits.is_empty() {
            self.verdicts.insert(self.next_sequence, bits);
        }
        self.next_sequence += 1;
    }
}
