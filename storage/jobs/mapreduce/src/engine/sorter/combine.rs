//! A combiner: a program that reads sorted lines and writes fewer, which are sorted again.

use super::ExternalSorter;
use crate::engine::cancel::CancelToken;
use crate::engine::error::Error;
use crate::engine::keys::KeyValueLine;
use crate::engine::lines::{LineWriter, for_each_line};
use crate::engine::partitioner::Partitioner;
use crate::engine::program::UserProgram;
use crate::engine::report::TaskReporter;
use crate::engine::sort_buffer::{DrainedItem, SortBuffer};
use std::process::ChildStdout;

/// The combine stage of a sorter.
pub(crate) struct CombineStage<'a> {
    pub(crate) program: UserProgram,
    pub(crate) partitioner: &'a Partitioner,
    pub(crate) controls: (&'a TaskReporter, &'a CancelToken),
    /// Receives the program's output.
    pub(crate) into: ExternalSorter<'a>,
}

impl CombineStage<'_> {
    /// Drains the table through the program.
    pub(super) fn run(&mut self, table: &mut SortBuffer) -> Result<(), Error> {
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
