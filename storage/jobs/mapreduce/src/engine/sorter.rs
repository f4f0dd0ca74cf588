//! Sorts a map task's lines in memory, and spills them to runs on disk, through the combiner if there is one.

use super::RECORD_BYTES_MAX;
use super::bytes::hash;
use super::cancel::CancelToken;
use super::error::Error;
use super::keys::{KeyFieldSettings, KeyValueLine};
use super::lines::{LineWriter, for_each_line};
use super::partitioner::Partitioner;
use super::program::UserProgram;
use super::report::TaskReporter;
use super::run::RunWriter;
use super::sort_buffer::{DrainedItem, SortBuffer};
use std::path::{Path, PathBuf};
use std::process::ChildStdout;

/// An external sorter for map output.
pub(crate) struct ExternalSorter<'a> {
    table: SortBuffer,
    partitions: u32,
    target: SpillTarget<'a>,
}

/// Where lines go when memory is full, and at the end.
enum SpillTarget<'a> {
    /// Into the next run in this folder.
    Runs(PathBuf, Vec<PathBuf>),
    Combine(Box<CombineStage<'a>>),
}

impl<'a> ExternalSorter<'a> {
    /// Writes runs with `partitions` partitions to `folder`; see [`SortBuffer::new`].
    pub(crate) fn new(folder: &Path, partitions: u32, memory: usize) -> Self {
        let target = SpillTarget::Runs(folder.to_owned(), Vec::new());
        Self { table: SortBuffer::new(memory), partitions, target }
    }

    /// Lines go through a combiner before they go into runs.
    pub(crate) fn with_combiner(memory: usize, combine: CombineStage<'a>) -> Self {
        let partitions = combine.into.partitions;
        Self { table: SortBuffer::new(memory), partitions, target: SpillTarget::Combine(Box::new(combine)) }
    }

    /// Adds one occurrence of a line. `hash` is the [whole line's](super::bytes::hash).
    #[inline]
    pub(crate) fn add_line_occurrence(
        &mut self,
        partition: u32,
        hash: u64,
        line: &[u8],
    ) -> Result<(), Error> {
        debug_assert!(partition < self.partitions, "the line belongs to a partition of the job");
        if self.table.try_add_line(partition, hash, line) {
            Ok(())
        } else {
            self.spill_and_add(partition, hash, line)
        }
    }

    #[cold]
    fn spill_and_add(&mut self, partition: u32, hash: u64, line: &[u8]) -> Result<(), Error> {
        if line.len() > RECORD_BYTES_MAX {
            let (max, bytes) = (RECORD_BYTES_MAX >> 20, line.len());
            return Err(Error::Permanent(format!(
                "the map output has a line longer than {max} MiB: {bytes} bytes"
            )));
        }
        self.spill()?;
        let is_added = self.table.try_add_line(partition, hash, line);
        assert!(is_added, "an empty table has room for any line");
        Ok(())
    }

    /// Adds one occurrence of a line to the partition that `spread` chooses.
    #[inline]
    pub(crate) fn add_line(&mut self, spread: &Partitioner, line: &[u8]) -> Result<(), Error> {
        if let Some(keys) = spread.key_settings() {
            return self.add_pair(keys, keys.split_map_output(line));
        }
        let whole = hash(line);
        self.add_line_occurrence(spread.partition_for_line(line, whole, self.partitions), whole, line)
    }

    /// Adds a line of a job with key settings, as its record.
    fn add_pair(&mut self, keys: &KeyFieldSettings, pair: KeyValueLine<'_>) -> Result<(), Error> {
        let record = keys.encode_sort_record(pair);
        self.add_line_occurrence(keys.partition_for_key(pair, self.partitions), hash(&record), &record)
    }

    /// Spills the table to the target.
    #[cold]
    fn spill(&mut self) -> Result<(), Error> {
        match &mut self.target {
            SpillTarget::Combine(combine) => combine.run(&mut self.table),
            SpillTarget::Runs(folder, runs) => {
                let path = folder.join(format!("run-{}", runs.len()));
                let mut run = RunWriter::create(&path).map_err(Error::with_path(&path))?;
                self.table.drain_sorted(self.partitions, |event| {
                    match event {
                        DrainedItem::Line(line, count) => run.add_counted_line(line, count)?,
                        DrainedItem::PartitionEnd => run.end_partition(),
                    }
                    Ok(())
                })?;
                run.finish().map_err(Error::with_path(&path))?;
                runs.push(path);
                Ok(())
            }
        }
    }

    /// Spills the rest and returns the paths of all runs, at least one.
    pub(crate) fn finish(mut self) -> Result<Vec<PathBuf>, Error> {
        let has_none = matches!(&self.target, SpillTarget::Runs(_, runs) if runs.is_empty());
        if !self.table.is_empty() || has_none {
            self.spill()?;
        }
        match self.target {
            SpillTarget::Runs(_, runs) => Ok(runs),
            SpillTarget::Combine(combine) => combine.into.finish(),
        }
    }
}

/// A combiner: a program that reads sorted lines and writes fewer, which a second sorter takes.
pub(crate) struct CombineStage<'a> {
    pub(crate) program: UserProgram,
    pub(crate) partitioner: &'a Partitioner,
    pub(crate) controls: (&'a TaskReporter, &'a CancelToken),
    /// Receives the program's output.
    pub(crate) into: ExternalSorter<'a>,
}

impl CombineStage<'_> {
    /// Drains the table through the program.
    fn run(&mut self, table: &mut SortBuffer) -> Result<(), Error> {
        let Self { program, partitioner: spread, controls: surroundings, into } = self;
        let partitions = into.partitions;
        let (mut read, mut put_out) = (0, 0);
        let take = |output: ChildStdout| {
            for_each_line(output, |line| {
                put_out += 1;
                match spread.key_settings() {
                    Some(keys) => into.add_pair(keys, keys.split_combine_output(line)),
                    None => into.add_line(spread, line),
                }
            })
        };
        program.run(*surroundings, take, |input| {
            let mut input = LineWriter::new(input);
            table.drain_sorted(partitions, |event| match (event, spread.key_settings()) {
                (DrainedItem::Line(record, count), Some(keys)) => input.write_repeated_line(
                    &keys.reduce_input_pieces(KeyValueLine::decode_sort_record(record)?),
                    count,
                ),
                (DrainedItem::Line(line, count), None) => input.write_repeated_line(&[line], count),
                (DrainedItem::PartitionEnd, _) => Ok(()),
            })?;
            read = input.finish()?.0;
            Ok(())
        })?;
        surroundings.0.add_to_counter("combiner read lines", read);
        surroundings.0.add_to_counter("combined lines", put_out);
        Ok(())
    }
}
