//! A combiner: a program that reads sorted lines and writes fewer, which are sorted again.

use super::Sorter;
use crate::engine::error::Error;
use crate::engine::keys::KeyValue;
use crate::engine::lines::{LineWriter, each_line};
use crate::engine::program::Program;
use crate::engine::report::Report;
use crate::engine::spread::Spread;
use crate::engine::stop::Stop;
use crate::engine::table::{Event, Table};
use std::process::ChildStdout;

/// The combine stage of a sorter.
pub(crate) struct Combine<'a> {
    pub(crate) program: Program,
    pub(crate) spread: &'a Spread,
    pub(crate) surroundings: (&'a Report, &'a Stop),
    /// Receives the program's output.
    pub(crate) into: Sorter<'a>,
}

impl Combine<'_> {
    /// Drains the table through the program.
    pub(super) fn run(&mut self, table: &mut Table) -> Result<(), Error> {
        let Self { program, spread, surroundings, into } = self;
        let partitions = into.partitions;
        let (mut read, mut put_out) = (0, 0);
        let take = |output: ChildStdout| {
            each_line(output, |line| {
                put_out += 1;
                match spread.keys() {
                    Some(keys) => into.add_pair(keys, keys.combined(line)),
                    None => into.add_line(spread, line),
                }
            })
        };
        program.run(*surroundings, take, |input| {
            let mut input = LineWriter::new(input);
            table.drain(partitions, |event| match (event, spread.keys()) {
                (Event::Line(record, count), Some(keys)) => {
                    input.write(&keys.reduce_input(KeyValue::decode(record)?), count)
                }
                (Event::Line(line, count), None) => input.write(&[line], count),
                (Event::End, _) => Ok(()),
            })?;
            read = input.finish()?.0;
            Ok(())
        })?;
        surroundings.0.count("combiner read lines", read);
        surroundings.0.count("combined lines", put_out);
        Ok(())
    }
}
