//! A k-way merge of runs with a loser tree: each line costs one comparison per level.

use super::cancel::CancelToken;
use super::error::Error;
use super::run::{PartitionExtent, RunReader, RunWriter};
use common::sort::SortIndirect;
use std::cmp::Ordering;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// The maximum fan-in; more runs are merged in several passes on disk.
const RUNS_MAX: usize = 128;

/// The bounds of each run's read buffer.
const BUFFER_BYTES_MAX: usize = 1 << 20;
const BUFFER_BYTES_MIN: usize = 16 << 10;

/// An empty node of the tree.
const EMPTY_NODE: usize = usize::MAX;

/// A partition of a run, in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RunPartitionLocation {
    pub(crate) path: PathBuf,
    pub(crate) extent: PartitionExtent,
}

/// Yields the lines of several runs in order, and combines equal lines.
pub(crate) struct RunMerger {
    runs: Vec<RunReader>,
    /// The loser at each node; index 0 holds the overall winner.
    tree: Vec<usize>,
    line: Vec<u8>,
}

impl RunMerger {
    /// Merges `pieces` within about `memory` bytes. Intermediate passes write to `folder`.
    pub(crate) fn new(
        mut pieces: Vec<RunPartitionLocation>,
        memory: usize,
        folder: &Path,
        stop: &CancelToken,
    ) -> Result<Self, Error> {
        pieces.retain(|piece| piece.extent.extent_bytes() > 0);
        let mut steps = 0;
        while pieces.len() > RUNS_MAX {
            // Merge the shortest first, to rewrite as few bytes as possible.
            pieces.sort_indirect_by_key(|piece| piece.extent.extent_bytes());
            let first = RUNS_MAX.min(pieces.len() - RUNS_MAX + 1);
            let merged: Vec<RunPartitionLocation> = pieces.drain(..first).collect();
            let path = folder.join(format!("merged-{steps}"));
            let extent = Self::open_segments(&merged, memory)?.write_run(&path, stop)?;
            for piece in merged.iter().filter(|piece| piece.path.starts_with(folder)) {
                std::fs::remove_file(&piece.path)?;
            }
            pieces.push(RunPartitionLocation { path, extent });
            steps += 1;
        }
        Ok(Self::open_segments(&pieces, memory)?)
    }

    fn open_segments(pieces: &[RunPartitionLocation], memory: usize) -> io::Result<Self> {
        let buffer_bytes = (memory / pieces.len().max(1)).clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX);
        let open = |piece: &RunPartitionLocation| {
            RunReader::new(File::open(&piece.path)?, piece.extent, buffer_bytes)
        };
        let runs: Vec<RunReader> = pieces.iter().map(open).collect::<io::Result<_>>()?;
        let mut merge = Self { tree: vec![EMPTY_NODE; runs.len()], runs, line: Vec::new() };
        for run in (0..merge.runs.len()).rev() {
            merge.replay_loser_tree(run);
        }
        Ok(merge)
    }

    fn write_run(mut self, path: &Path, stop: &CancelToken) -> Result<PartitionExtent, Error> {
        let mut run = RunWriter::create(path)?;
        let mut lines = 0_u64;
        while let Some((line, count)) = self.next()? {
            run.add_counted_line(line, count)?;
            lines += 1;
            if lines.is_multiple_of(1 << 16) {
                stop.check_cancelled()?;
            }
        }
        run.end_partition();
        let extents = run.finish()?;
        Ok(extents[0])
    }

    /// How many bytes are still to be read.
    pub(crate) fn remaining_bytes(&self) -> u64 {
        self.runs.iter().map(RunReader::remaining_bytes).sum()
    }

    /// The next line in order, and its total count over all runs.
    #[inline]
    pub(crate) fn next(&mut self) -> io::Result<Option<(&[u8], u64)>> {
        let Some(&first) = self.tree.first() else { return Ok(None) };
        let run = &mut self.runs[first];
        let mut count = run.line_occurrences();
        if count == 0 {
            return Ok(None);
        }
        let beginning = run.sort_prefix();
        self.line.clear();
        self.line.extend_from_slice(run.current_line());
        run.advance()?;
        self.replay_loser_tree(first);
        loop {
            let next = self.tree[0];
            let run = &mut self.runs[next];
            if run.sort_prefix() != beginning
                || run.line_occurrences() == 0
                || run.current_line() != self.line
            {
                return Ok(Some((self.line.as_slice(), count)));
            }
            count += run.line_occurrences();
            run.advance()?;
            self.replay_loser_tree(next);
        }
    }

    /// Replays the matches from `run` to the root after the run has advanced.
    #[inline]
    fn replay_loser_tree(&mut self, run: usize) {
        let mut winner = run;
        let mut node = (run + self.runs.len()) / 2;
        while node > 0 {
            let other = self.tree[node];
            if other == EMPTY_NODE {
                self.tree[node] = winner;
                return;
            }
            if self.is_before(other, winner) {
                self.tree[node] = winner;
                winner = other;
            }
            node /= 2;
        }
        self.tree[0] = winner;
    }

    #[inline]
    fn is_before(&self, left: usize, right: usize) -> bool {
        let (left, right) = (&self.runs[left], &self.runs[right]);
        match (left.line_occurrences() == 0, right.line_occurrences() == 0) {
            (false, false) => match left.sort_prefix().cmp(&right.sort_prefix()) {
                Ordering::Equal => left.current_line() < right.current_line(),
                order => order.is_lt(),
            },
            (left, _) => !left,
        }
    }
}
