//! A map task: turns input splits into sorted runs, or directly into an output file in a map-only job.

use super::blocks::{BlockBoundary, BlockReader};
use super::bytes::{hash, partition_for_hash};
use super::cancel::CancelToken;
use super::error::Error;
use super::grep::LineMatcher;
use super::keys::KeyFieldSettings;
use super::lines::{LineWriter, for_each_line, lines};
use super::partitioner::Partitioner;
use super::program::UserProgram;
use super::report::TaskReporter;
use super::skips::LineSkipBudget;
use super::sorter::{CombineStage, ExternalSorter};
use super::source::InputOpener;
use super::split::InputSplit;
use super::tokenizer::tokenize;
use super::words::split_words;
use crate::extension::TokenizerOptions;
use crate::job::Map;
use crate::skipped::{INVALID_WORDS, LONG_LINES, SKIPPED_LINES};
use memchr::{memchr, memchr_iter};
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ChildStdout;

/// How much of a skipped line is logged.
const SHOWN_BYTES_MAX: usize = 200;

/// The parameters of a map task.
pub(crate) struct MapTask<'a> {
    pub(crate) map: &'a Map,
    /// The working directory and environment for programs; its command is unused.
    pub(crate) program: &'a UserProgram,
    pub(crate) combine: Option<&'a str>,
    pub(crate) opener: &'a InputOpener,
    pub(crate) parts: &'a [InputSplit],
    pub(crate) partitioner: &'a Partitioner,
    pub(crate) partitions: u32,
    pub(crate) memory: usize,
    pub(crate) skips: LineSkipBudget,
    /// File names are shown relative to this folder.
    pub(crate) base: &'a Path,
    pub(crate) controls: (&'a TaskReporter, &'a CancelToken),
}

/// Where mapped lines go.
enum MapOutputSink<'a> {
    Sorter(&'a Partitioner, ExternalSorter<'a>),
    Output(Option<&'a KeyFieldSettings>, LineWriter<File>),
}

impl MapOutputSink<'_> {
    #[inline]
    fn add_mapped_line(&mut self, line: &[u8]) -> Result<(), Error> {
        match self {
            Self::Sorter(spread, sorter) => sorter.add_line(spread, line),
            Self::Output(None, output) => output.write_repeated_line(&[line], 1),
            Self::Output(Some(keys), output) => {
                output.write_repeated_line(&keys.output_line_pieces(keys.split_map_output(line)), 1)
            }
        }
    }
}

impl MapTask<'_> {
    /// Writes sorted runs to `folder` and returns their paths.
    pub(crate) fn write_sorted_runs(&self, folder: &Path) -> Result<Vec<PathBuf>, Error> {
        let sorter = match self.combine {
            None => ExternalSorter::new(folder, self.partitions, self.memory),
            Some(command) => {
                // A useful combiner's output is small.
                let into = ExternalSorter::new(folder, self.partitions, self.memory / 4);
                let program = UserProgram { command: command.to_owned(), ..self.program.clone() };
                let (spread, surroundings) = (self.partitioner, self.controls);
                ExternalSorter::with_combiner(
                    self.memory / 4 * 3,
                    CombineStage { program, partitioner: spread, controls: surroundings, into },
                )
            }
        };
        match self.run(MapOutputSink::Sorter(self.partitioner, sorter))? {
            MapOutputSink::Sorter(_, sorter) => sorter.finish(),
            MapOutputSink::Output(..) => unreachable!("the sink keeps its variant"),
        }
    }

    /// Writes the map output to `path`, in input order.
    pub(crate) fn write_output(&self, path: &Path) -> Result<(), Error> {
        let file = File::create(path).map_err(Error::with_path(path))?;
        let kept = file.try_clone()?;
        if let MapOutputSink::Output(_, output) =
            self.run(MapOutputSink::Output(self.partitioner.key_settings(), LineWriter::new(file)))?
        {
            let (lines, bytes) = output.finish()?;
            self.controls.0.add_to_counter("output lines", lines);
            self.controls.0.add_to_counter("output bytes", bytes);
        }
        Ok(kept.sync_data()?)
    }

    fn run<'s>(&self, mut sink: MapOutputSink<'s>) -> Result<MapOutputSink<'s>, Error> {
        let (report, _) = self.controls;
        report.set_total_bytes(self.parts.iter().map(|part| part.end - part.begin).sum());
        let mut done = 0;
        for part in self.parts {
            match self.map {
                Map::Program(command) => match TokenizerOptions::from_command(command) {
                    Some(rules) => self.run_tokenizer(rules, part, done, &mut sink)?,
                    None => self.run_program(command, part, done, &mut sink)?,
                },
                function => self.run_builtin_map(function, part, done, &mut sink)?,
            }
            done += part.end - part.begin;
            report.set_done_bytes(done);
        }
        report.add_to_counter("input bytes", done);
        Ok(sink)
    }

    /// Calls `each` with every block of a split.
    fn for_each_block(
        &self,
        part: &InputSplit,
        cut: BlockBoundary,
        before: u64,
        mut each: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (report, stop) = self.controls;
        let mut blocks = BlockReader::open(self.opener, part, cut, &self.skips)?;
        let mut lines = 0;
        while let Some(block) = blocks.next()? {
            stop.check_cancelled()?;
            if cut == BlockBoundary::Lines {
                lines += memchr_iter(b'\n', block).count() as u64;
            }
            each(block)?;
            report.set_done_bytes(before + blocks.bytes_read());
        }
        report.add_to_counter("input lines", lines);
        report.add_to_counter(SKIPPED_LINES, blocks.skipped_line_count());
        report.add_to_counter(LONG_LINES, blocks.skipped_line_count());
        Ok(())
    }

    fn run_builtin_map(
        &self,
        function: &Map,
        part: &InputSplit,
        before: u64,
        sink: &mut MapOutputSink<'_>,
    ) -> Result<(), Error> {
        match function {
            Map::Words if !part.is_keyed => {
                self.for_each_block(part, BlockBoundary::Words, before, |block| match sink {
                    // A word is a key, so one hash serves both partitioning and table lookup.
                    MapOutputSink::Sorter(Partitioner::Hash, sorter) => {
                        split_words(block).try_for_each(|word| {
                            let hash = hash(word);
                            sorter.add_line_occurrence(partition_for_hash(hash, self.partitions), hash, word)
                        })
                    }
                    _ => split_words(block).try_for_each(|word| sink.add_mapped_line(word)),
                })
            }
            Map::Words => self.for_each_block(part, BlockBoundary::Lines, before, |block| {
                lines(block)
                    .flat_map(|line| split_words(split_keyed_line(line).1))
                    .try_for_each(|word| sink.add_mapped_line(word))
            }),
            Map::Grep(pattern) => {
                let grep = LineMatcher::new(pattern)?;
                self.for_each_block(part, BlockBoundary::Lines, before, |block| {
                    grep.for_each_match(block, |line| sink.add_mapped_line(line))
                })
            }
            Map::Lines => self.for_each_block(part, BlockBoundary::Lines, before, |block| {
                lines(block).try_for_each(|line| sink.add_mapped_line(line))
            }),
            Map::Index => self.emit_index_entries(part, before, sink),
            Map::Program(_) => unreachable!("a program is not a built-in function"),
        }
    }

    fn run_tokenizer(
        &self,
        rules: TokenizerOptions,
        part: &InputSplit,
        before: u64,
        sink: &mut MapOutputSink<'_>,
    ) -> Result<(), Error> {
        let mut add = |text: &[u8]| {
            self.controls
                .0
                .add_to_counter(INVALID_WORDS, tokenize(text, rules, |word| sink.add_mapped_line(word))?);
            Ok(())
        };
        if part.is_keyed {
            self.for_each_block(part, BlockBoundary::Lines, before, |block| {
                lines(block).try_for_each(|line| add(split_keyed_line(line).1))
            })
        } else {
            self.for_each_block(part, BlockBoundary::Words, before, add)
        }
    }

    fn emit_index_entries(
        &self,
        part: &InputSplit,
        before: u64,
        sink: &mut MapOutputSink<'_>,
    ) -> Result<(), Error> {
        let file = display_name(&part.path, self.base);
        let mut entry = Vec::new();
        self.for_each_block(
            part,
            if part.is_keyed { BlockBoundary::Lines } else { BlockBoundary::Words },
            before,
            |block| {
                let mut add = |word: &[u8], name: &[u8]| {
                    entry.clear();
                    entry.extend_from_slice(word);
                    entry.push(b'\t');
                    entry.extend_from_slice(name);
                    sink.add_mapped_line(&entry)
                };
                if !part.is_keyed {
                    return split_words(block).try_for_each(|word| add(word, &file));
                }
                lines(block)
                    .map(split_keyed_line)
                    .try_for_each(|(key, text)| split_words(text).try_for_each(|word| add(word, key)))
            },
        )
    }

    fn run_program(
        &self,
        command: &str,
        part: &InputSplit,
        before: u64,
        sink: &mut MapOutputSink<'_>,
    ) -> Result<(), Error> {
        let mut program = UserProgram { command: command.to_owned(), ..self.program.clone() };
        let number = |number: u64| OsString::from(number.to_string());
        let variables = [
            ("mapreduce_map_input_file", part.path.clone().into_os_string()),
            ("map_input_file", part.path.clone().into_os_string()),
            ("mapreduce_map_input_start", number(part.begin)),
            ("mapreduce_map_input_length", number(part.end - part.begin)),
        ];
        variables.into_iter().for_each(|(name, value)| program.environment.set(name, value));
        if self.skips.allows_skips() {
            return self.run_skipping_bad_lines(&program, part, before, sink);
        }
        let mut put_out = 0;
        let take = |output: ChildStdout| {
            for_each_line(output, |line| {
                put_out += 1;
                sink.add_mapped_line(line)
            })
        };
        program.run(self.controls, take, |input| {
            self.for_each_block(part, BlockBoundary::Lines, before, |block| Ok(input.write_all(block)?))
        })?;
        self.controls.0.add_to_counter("mapped lines", put_out);
        Ok(())
    }

    /// Feeds the program one block at a time, and bisects a block on which it fails to find the bad line.
    fn run_skipping_bad_lines(
        &self,
        program: &UserProgram,
        part: &InputSplit,
        before: u64,
        sink: &mut MapOutputSink<'_>,
    ) -> Result<(), Error> {
        let (report, _) = self.controls;
        let (mut mapped, mut put_out) = (Vec::new(), 0);
        self.for_each_block(part, BlockBoundary::Lines, before, |block| {
            let mut rest = vec![block];
            while let Some(text) = rest.pop() {
                mapped.clear();
                let before = report.counters();
                let keep = |mut output: ChildStdout| Ok(output.read_to_end(&mut mapped).map(drop)?);
                let ran = program.run(self.controls, keep, |input| Ok(input.write_all(text)?));
                match ran {
                    Ok(()) => for_each_line(&mapped[..], |line| {
                        put_out += 1;
                        sink.add_mapped_line(line)
                    })?,
                    Err(Error::Retryable(why)) => {
                        // Roll back the failed run's counters: the halves are counted again.
                        report.restore_counters(before);
                        match bisect_lines(text) {
                            Some((first, second)) => rest.extend([second, first]),
                            None if self.skips.try_skip() => {
                                report.add_to_counter(SKIPPED_LINES, 1);
                                let shown = String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES_MAX)]);
                                let cut = if text.len() > SHOWN_BYTES_MAX + 1 { " (truncated)" } else { "" };
                                report.log(&format!("left out: {}{cut}", shown.trim_end()));
                            }
                            None => return Err(Error::Retryable(why)),
                        }
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })?;
        report.add_to_counter("mapped lines", put_out);
        Ok(())
    }
}

/// Splits lines into two halves of about equal length; `None` for a single line.
fn bisect_lines(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let middle = text.len() / 2;
    let before = memchr::memrchr(b'\n', &text[..middle]);
    let end = before.or_else(|| memchr(b'\n', &text[middle..]).map(|end| middle + end))?;
    Some(text.split_at(end + 1)).filter(|(_, second)| !second.is_empty())
}

/// Splits a line exported from a space into its key and value.
fn split_keyed_line(line: &[u8]) -> (&[u8], &[u8]) {
    memchr(b'\t', line).map_or((&[], line), |tab| (&line[..tab], &line[tab + 1..]))
}

/// A file's display name, with the characters that would end a key or line replaced.
fn display_name(path: &Path, base: &Path) -> Vec<u8> {
    let path = path.strip_prefix(base).unwrap_or(path);
    let mut name = path.as_os_str().as_bytes().to_vec();
    name.iter_mut().filter(|byte| byte.is_ascii_control()).for_each(|byte| *byte = b'?');
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bisection reaches every line and stops there.
    #[test]
    fn halves_end_at_lines() {
        assert_eq!(bisect_lines(b"one\ntwo\nthree\n"), Some((&b"one\n"[..], &b"two\nthree\n"[..])));
        assert_eq!(bisect_lines(b"a\nlong long line\n"), Some((&b"a\n"[..], &b"long long line\n"[..])));
        assert_eq!(bisect_lines(b"long long line\na\n"), Some((&b"long long line\n"[..], &b"a\n"[..])));
        assert_eq!((bisect_lines(b"one\n"), bisect_lines(b"\n")), (None, None));
    }
}
