//! A map task: turns input splits into sorted runs, or directly into an output file in a map-only job.

use super::blocks::{Blocks, Cut};
use super::bytes::{hash, share};
use super::error::Error;
use super::grep::Grep;
use super::keys::KeyFormat;
use super::lines::{LineWriter, each_line, lines};
use super::part::Part;
use super::program::Program;
use super::report::Report;
use super::skips::Skips;
use super::sorter::{Combine, Sorter};
use super::spread::Spread;
use super::stop::Stop;
use super::tokenizer::tokenize;
use super::words::words;
use crate::extension::WordRules;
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
pub(crate) struct Mapping<'a> {
    pub(crate) map: &'a Map,
    /// The working directory and environment for programs; its command is unused.
    pub(crate) program: &'a Program,
    pub(crate) combine: Option<&'a str>,
    pub(crate) parts: &'a [Part],
    pub(crate) spread: &'a Spread,
    pub(crate) partitions: u32,
    pub(crate) memory: usize,
    pub(crate) skips: Skips,
    /// File names are shown relative to this folder.
    pub(crate) base: &'a Path,
    pub(crate) surroundings: (&'a Report, &'a Stop),
}

/// Where mapped lines go.
enum Sink<'a> {
    Sorter(&'a Spread, Sorter<'a>),
    Output(Option<&'a KeyFormat>, LineWriter<File>),
}

impl Sink<'_> {
    #[inline]
    fn add(&mut self, line: &[u8]) -> Result<(), Error> {
        match self {
            Self::Sorter(spread, sorter) => sorter.add_line(spread, line),
            Self::Output(None, output) => output.write(&[line], 1),
            Self::Output(Some(keys), output) => output.write(&keys.output(keys.mapped(line)), 1),
        }
    }
}

impl Mapping<'_> {
    /// Writes sorted runs to `folder` and returns their paths.
    pub(crate) fn sort(&self, folder: &Path) -> Result<Vec<PathBuf>, Error> {
        let sorter = match self.combine {
            None => Sorter::new(folder, self.partitions, self.memory),
            Some(command) => {
                // A useful combiner's output is small.
                let into = Sorter::new(folder, self.partitions, self.memory / 4);
                let program = Program { command: command.to_owned(), ..self.program.clone() };
                let (spread, surroundings) = (self.spread, self.surroundings);
                Sorter::combined(self.memory / 4 * 3, Combine { program, spread, surroundings, into })
            }
        };
        match self.run(Sink::Sorter(self.spread, sorter))? {
            Sink::Sorter(_, sorter) => sorter.finish(),
            Sink::Output(..) => unreachable!("the sink keeps its variant"),
        }
    }

    /// Writes the map output to `path`, in input order.
    pub(crate) fn write(&self, path: &Path) -> Result<(), Error> {
        let file = File::create(path).map_err(Error::at(path))?;
        let kept = file.try_clone()?;
        if let Sink::Output(_, output) = self.run(Sink::Output(self.spread.keys(), LineWriter::new(file)))? {
            let (lines, bytes) = output.finish()?;
            self.surroundings.0.count("output lines", lines);
            self.surroundings.0.count("output bytes", bytes);
        }
        Ok(kept.sync_data()?)
    }

    fn run<'s>(&self, mut sink: Sink<'s>) -> Result<Sink<'s>, Error> {
        let (report, _) = self.surroundings;
        report.expect(self.parts.iter().map(|part| part.end - part.begin).sum());
        let mut done = 0;
        for part in self.parts {
            match self.map {
                Map::Program(command) => match WordRules::parse(command) {
                    Some(rules) => self.run_tokenizer(rules, part, done, &mut sink)?,
                    None => self.run_program(command, part, done, &mut sink)?,
                },
                function => self.run_function(function, part, done, &mut sink)?,
            }
            done += part.end - part.begin;
            report.reached(done);
        }
        report.count("input bytes", done);
        Ok(sink)
    }

    /// Calls `each` with every block of a split.
    fn blocks(
        &self,
        part: &Part,
        cut: Cut,
        before: u64,
        mut each: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (report, stop) = self.surroundings;
        let mut blocks = Blocks::open(part, cut, &self.skips)?;
        let mut lines = 0;
        while let Some(block) = blocks.next()? {
            stop.check()?;
            if cut == Cut::Lines {
                lines += memchr_iter(b'\n', block).count() as u64;
            }
            each(block)?;
            report.reached(before + blocks.progress());
        }
        report.count("input lines", lines);
        report.count(SKIPPED_LINES, blocks.skipped());
        report.count(LONG_LINES, blocks.skipped());
        Ok(())
    }

    fn run_function(
        &self,
        function: &Map,
        part: &Part,
        before: u64,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        match function {
            Map::Words if !part.is_keyed => self.blocks(part, Cut::Words, before, |block| match sink {
                // A word is a key, so one hash serves both partitioning and table lookup.
                Sink::Sorter(Spread::Hash, sorter) => words(block).try_for_each(|word| {
                    let hash = hash(word);
                    sorter.add(share(hash, self.partitions), hash, word)
                }),
                _ => words(block).try_for_each(|word| sink.add(word)),
            }),
            Map::Words => self.blocks(part, Cut::Lines, before, |block| {
                lines(block).flat_map(|line| words(unkeyed(line).1)).try_for_each(|word| sink.add(word))
            }),
            Map::Grep(pattern) => {
                let grep = Grep::new(pattern)?;
                self.blocks(part, Cut::Lines, before, |block| grep.search(block, |line| sink.add(line)))
            }
            Map::Lines => self
                .blocks(part, Cut::Lines, before, |block| lines(block).try_for_each(|line| sink.add(line))),
            Map::Index => self.index(part, before, sink),
            Map::Program(_) => unreachable!("a program is not a built-in function"),
        }
    }

    fn run_tokenizer(
        &self,
        rules: WordRules,
        part: &Part,
        before: u64,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let mut add = |text: &[u8]| {
            self.surroundings.0.count(INVALID_WORDS, tokenize(text, rules, |word| sink.add(word))?);
            Ok(())
        };
        if part.is_keyed {
            self.blocks(part, Cut::Lines, before, |block| {
                lines(block).try_for_each(|line| add(unkeyed(line).1))
            })
        } else {
            self.blocks(part, Cut::Words, before, add)
        }
    }

    fn index(&self, part: &Part, before: u64, sink: &mut Sink<'_>) -> Result<(), Error> {
        let file = shown_name(&part.path, self.base);
        let mut entry = Vec::new();
        self.blocks(part, if part.is_keyed { Cut::Lines } else { Cut::Words }, before, |block| {
            let mut add = |word: &[u8], name: &[u8]| {
                entry.clear();
                entry.extend_from_slice(word);
                entry.push(b'\t');
                entry.extend_from_slice(name);
                sink.add(&entry)
            };
            if !part.is_keyed {
                return words(block).try_for_each(|word| add(word, &file));
            }
            lines(block)
                .map(unkeyed)
                .try_for_each(|(key, text)| words(text).try_for_each(|word| add(word, key)))
        })
    }

    fn run_program(&self, command: &str, part: &Part, before: u64, sink: &mut Sink<'_>) -> Result<(), Error> {
        let mut program = Program { command: command.to_owned(), ..self.program.clone() };
        let number = |number: u64| OsString::from(number.to_string());
        let variables = [
            ("mapreduce_map_input_file", part.path.clone().into_os_string()),
            ("map_input_file", part.path.clone().into_os_string()),
            ("mapreduce_map_input_start", number(part.begin)),
            ("mapreduce_map_input_length", number(part.end - part.begin)),
        ];
        variables.into_iter().for_each(|(name, value)| program.environment.set(name, value));
        if self.skips.are_allowed() {
            return self.run_carefully(&program, part, before, sink);
        }
        let mut put_out = 0;
        let take = |output: ChildStdout| {
            each_line(output, |line| {
                put_out += 1;
                sink.add(line)
            })
        };
        program.run(self.surroundings, take, |input| {
            self.blocks(part, Cut::Lines, before, |block| Ok(input.write_all(block)?))
        })?;
        self.surroundings.0.count("mapped lines", put_out);
        Ok(())
    }

    /// Feeds the program one block at a time, and bisects a block on which it fails to find the bad line.
    fn run_carefully(
        &self,
        program: &Program,
        part: &Part,
        before: u64,
        sink: &mut Sink<'_>,
    ) -> Result<(), Error> {
        let (report, _) = self.surroundings;
        let (mut mapped, mut put_out) = (Vec::new(), 0);
        self.blocks(part, Cut::Lines, before, |block| {
            let mut rest = vec![block];
            while let Some(text) = rest.pop() {
                mapped.clear();
                let before = report.counted();
                let keep = |mut output: ChildStdout| Ok(output.read_to_end(&mut mapped).map(drop)?);
                let ran = program.run(self.surroundings, keep, |input| Ok(input.write_all(text)?));
                match ran {
                    Ok(()) => each_line(&mapped[..], |line| {
                        put_out += 1;
                        sink.add(line)
                    })?,
                    Err(Error::Again(why)) => {
                        // Roll back the failed run's counters: the halves are counted again.
                        report.go_back_to(before);
                        match halves(text) {
                            Some((first, second)) => rest.extend([second, first]),
                            None if self.skips.take() => {
                                report.count(SKIPPED_LINES, 1);
                                let shown = String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES_MAX)]);
                                let cut = if text.len() > SHOWN_BYTES_MAX + 1 { " (truncated)" } else { "" };
                                report.say(&format!("left out: {}{cut}", shown.trim_end()));
                            }
                            None => return Err(Error::Again(why)),
                        }
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })?;
        report.count("mapped lines", put_out);
        Ok(())
    }
}

/// Splits lines into two halves of about equal length; `None` for a single line.
fn halves(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let middle = text.len() / 2;
    let before = memchr::memrchr(b'\n', &text[..middle]);
    let end = before.or_else(|| memchr(b'\n', &text[middle..]).map(|end| middle + end))?;
    Some(text.split_at(end + 1)).filter(|(_, second)| !second.is_empty())
}

/// Splits a line exported from a space into its key and value.
fn unkeyed(line: &[u8]) -> (&[u8], &[u8]) {
    memchr(b'\t', line).map_or((&[], line), |tab| (&line[..tab], &line[tab + 1..]))
}

/// A file's display name, with the characters that would end a key or line replaced.
fn shown_name(path: &Path, base: &Path) -> Vec<u8> {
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
        assert_eq!(halves(b"one\ntwo\nthree\n"), Some((&b"one\n"[..], &b"two\nthree\n"[..])));
        assert_eq!(halves(b"a\nlong long line\n"), Some((&b"a\n"[..], &b"long long line\n"[..])));
        assert_eq!(halves(b"long long line\na\n"), Some((&b"long long line\n"[..], &b"a\n"[..])));
        assert_eq!((halves(b"one\n"), halves(b"\n")), (None, None));
    }
}
