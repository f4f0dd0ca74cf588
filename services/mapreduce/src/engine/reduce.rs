//! A reduce task: merges one partition of all runs into an output file.

use super::bytes::key;
use super::error::Error;
use super::keys::{KeyFormat, KeyValue};
use super::lines::{LineWriter, each_line};
use super::merge::{Merge, Piece};
use super::program::Program;
use super::report::Report;
use super::stop::Stop;
use crate::job::Reduce;
use std::fs::File;
use std::path::Path;
use std::process::ChildStdout;

/// The number of lines between progress reports and cancellation checks.
const PACE: u64 = 1 << 16;

/// The parameters of a reduce task.
pub(crate) struct Reducing<'a> {
    pub(crate) reduce: &'a Reduce,
    /// The working directory and environment for programs; its command is unused.
    pub(crate) program: &'a Program,
    /// With key settings, the segments hold records instead of lines.
    pub(crate) keys: Option<&'a KeyFormat>,
    pub(crate) pieces: Vec<Piece>,
    pub(crate) memory: usize,
    /// The folder for intermediate merge passes.
    pub(crate) folder: &'a Path,
    pub(crate) surroundings: (&'a Report, &'a Stop),
}

impl Reducing<'_> {
    /// Writes the partition's output to `path` and syncs it.
    pub(crate) fn write(self, path: &Path) -> Result<(), Error> {
        let (report, stop) = self.surroundings;
        let bytes = self.pieces.iter().map(|piece| piece.extent.length()).sum();
        report.expect(bytes);
        let merge = Merge::new(self.pieces, self.memory, self.folder, stop)
            .map_err(|error| error.writing(self.folder))?;
        let mut lines = Lines { merge, report, stop, bytes, seen: 0, total: 0 };
        let file = File::create(path).map_err(Error::at(path))?;
        let kept = file.try_clone()?;
        let mut output = LineWriter::new(file);
        match self.reduce {
            Reduce::Count => {
                while let Some((line, count)) = lines.next()? {
                    output.write(&[line, b"\t", count.to_string().as_bytes()], 1)?;
                }
            }
            Reduce::Lines => {
                while let Some((line, count)) = lines.next()? {
                    match self.keys {
                        Some(keys) => output.write(&keys.output(KeyValue::decode(line)?), count)?,
                        None => output.write(&[line], count)?,
                    }
                }
            }
            Reduce::Index => index(&mut lines, &mut output)?,
            Reduce::Program(command) => {
                let program = Program { command: command.clone(), ..self.program.clone() };
                let take = |from: ChildStdout| {
                    each_line(from, |line| match self.keys {
                        Some(keys) => output.write(&keys.output(keys.reduced(line)), 1),
                        None => output.write(&[line], 1),
                    })
                };
                program.run(self.surroundings, take, |input| {
                    let mut input = LineWriter::new(input);
                    while let Some((line, count)) = lines.next()? {
                        match self.keys {
                            Some(keys) => input.write(&keys.reduce_input(KeyValue::decode(line)?), count)?,
                            None => input.write(&[line], count)?,
                        }
                    }
                    input.finish().map(drop)
                })?;
            }
        }
        let (written, bytes) = output.finish()?;
        report.count("reduced lines", lines.total);
        report.count("output lines", written);
        report.count("output bytes", bytes);
        Ok(kept.sync_data()?)
    }
}

/// Yields merged lines and reports progress periodically.
struct Lines<'a> {
    merge: Merge,
    report: &'a Report,
    stop: &'a Stop,
    /// The total input size.
    bytes: u64,
    seen: u64,
    total: u64,
}

impl Lines<'_> {
    #[inline]
    fn next(&mut self) -> Result<Option<(&[u8], u64)>, Error> {
        self.seen += 1;
        if self.seen.is_multiple_of(PACE) {
            self.stop.check()?;
            self.report.reached(self.bytes.saturating_sub(self.merge.left()));
        }
        let next = self.merge.next()?;
        self.total += next.as_ref().map_or(0, |(_, count)| *count);
        Ok(next)
    }
}

/// Writes each key once, followed by its values.
fn index(lines: &mut Lines<'_>, output: &mut LineWriter<File>) -> Result<(), Error> {
    let mut last: Option<Vec<u8>> = None;
    while let Some((line, _)) = lines.next()? {
        let found = key(line);
        if last.as_deref() == Some(found) {
            output.piece(&line[found.len()..])?;
            continue;
        }
        if last.replace(found.to_vec()).is_some() {
            output.end();
        }
        output.piece(line)?;
    }
    if last.is_some() {
        output.end();
    }
    Ok(())
}
