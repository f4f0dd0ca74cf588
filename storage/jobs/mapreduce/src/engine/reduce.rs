//! A reduce task: merges one partition of all runs into an output file.

use super::bytes::line_key;
use super::cancel::CancelToken;
use super::error::Error;
use super::keys::{KeyFieldSettings, KeyValueLine};
use super::lines::{LineWriter, for_each_line};
use super::merge::{RunMerger, RunPartitionLocation};
use super::program::UserProgram;
use super::report::TaskReporter;
use crate::job::Reduce;
use std::fs::File;
use std::path::Path;
use std::process::ChildStdout;

/// The number of lines between progress reports and cancellation checks.
const PROGRESS_INTERVAL_LINES: u64 = 1 << 16;

/// The parameters of a reduce task.
pub(crate) struct ReduceTask<'a> {
    pub(crate) reduce: &'a Reduce,
    /// The working directory and environment for programs; its command is unused.
    pub(crate) program: &'a UserProgram,
    /// With key settings, the segments hold records instead of lines.
    pub(crate) keys: Option<&'a KeyFieldSettings>,
    pub(crate) pieces: Vec<RunPartitionLocation>,
    pub(crate) memory: usize,
    /// The folder for intermediate merge passes.
    pub(crate) folder: &'a Path,
    pub(crate) controls: (&'a TaskReporter, &'a CancelToken),
}

impl ReduceTask<'_> {
    /// Writes the partition's output to `path` and syncs it.
    pub(crate) fn write_output(self, path: &Path) -> Result<(), Error> {
        let (report, stop) = self.controls;
        let bytes = self.pieces.iter().map(|piece| piece.extent.extent_bytes()).sum();
        report.set_total_bytes(bytes);
        let merge = RunMerger::new(self.pieces, self.memory, self.folder, stop)
            .map_err(|error| error.with_disk_full_path(self.folder))?;
        let mut lines = MergedLineReader { merge, report, stop, bytes, seen: 0, total: 0 };
        let file = File::create(path).map_err(Error::with_path(path))?;
        let kept = file.try_clone()?;
        let mut output = LineWriter::new(file);
        match self.reduce {
            Reduce::Count => {
                while let Some((line, count)) = lines.next()? {
                    output.write_repeated_line(&[line, b"\t", count.to_string().as_bytes()], 1)?;
                }
            }
            Reduce::Lines => {
                while let Some((line, count)) = lines.next()? {
                    match self.keys {
                        Some(keys) => output.write_repeated_line(
                            &keys.output_line_pieces(KeyValueLine::decode_sort_record(line)?),
                            count,
                        )?,
                        None => output.write_repeated_line(&[line], count)?,
                    }
                }
            }
            Reduce::Index => write_index(&mut lines, &mut output)?,
            Reduce::Program(command) => {
                let program = UserProgram { command: command.clone(), ..self.program.clone() };
                let take = |from: ChildStdout| {
                    for_each_line(from, |line| match self.keys {
                        Some(keys) => output
                            .write_repeated_line(&keys.output_line_pieces(keys.split_reduce_output(line)), 1),
                        None => output.write_repeated_line(&[line], 1),
                    })
                };
                program.run(self.controls, take, |input| {
                    let mut input = LineWriter::new(input);
                    while let Some((line, count)) = lines.next()? {
                        match self.keys {
                            Some(keys) => input.write_repeated_line(
                                &keys.reduce_input_pieces(KeyValueLine::decode_sort_record(line)?),
                                count,
                            )?,
                            None => input.write_repeated_line(&[line], count)?,
                        }
                    }
                    input.finish().map(drop)
                })?;
            }
        }
        let (written, bytes) = output.finish()?;
        report.add_to_counter("reduced lines", lines.total);
        report.add_to_counter("output lines", written);
        report.add_to_counter("output bytes", bytes);
        Ok(kept.sync_data()?)
    }
}

/// Yields merged lines and reports progress periodically.
struct MergedLineReader<'a> {
    merge: RunMerger,
    report: &'a TaskReporter,
    stop: &'a CancelToken,
    /// The total input size.
    bytes: u64,
    seen: u64,
    total: u64,
}

impl MergedLineReader<'_> {
    #[inline]
    fn next(&mut self) -> Result<Option<(&[u8], u64)>, Error> {
        self.seen += 1;
        if self.seen.is_multiple_of(PROGRESS_INTERVAL_LINES) {
            self.stop.check_cancelled()?;
            self.report.set_done_bytes(self.bytes.saturating_sub(self.merge.remaining_bytes()));
        }
        let next = self.merge.next()?;
        self.total += next.as_ref().map_or(0, |(_, count)| *count);
        Ok(next)
    }
}

/// Writes each key once, followed by its values.
fn write_index(lines: &mut MergedLineReader<'_>, output: &mut LineWriter<File>) -> Result<(), Error> {
    let mut last: Option<Vec<u8>> = None;
    while let Some((line, _)) = lines.next()? {
        let found = line_key(line);
        if last.as_deref() == Some(found) {
            output.write_fragment(&line[found.len()..])?;
            continue;
        }
        if last.replace(found.to_vec()).is_some() {
            output.end_line();
        }
        output.write_fragment(line)?;
    }
    if last.is_some() {
        output.end_line();
    }
    Ok(())
}
