//! Turns a transaction into a tree's instructions. The state machine reads no values, so those that matter are read here first,
//! and the program requires that they have not changed.

use super::range::read_all;
use super::transaction::{Condition, Operation, Step, Transaction};
use crate::endpoint::Call;
use crate::messages::key_range;
use access::Reservation;
use client::tree::{Comparison, Instruction, KeyRange, RangeOptions, TreeEntry, TreeError};
use common::btree::CollectBTree;
use service_host::count_scans_times;
use std::collections::{BTreeMap, BTreeSet};

/// The ranges whose values a transaction compares or keeps, each with the revision at which it was read.
#[derive(Default)]
pub(super) struct ValueSnapshot<'a> {
    ranges: BTreeMap<KeyRange<&'a [u8]>, (u64, Vec<TreeEntry>)>,
    _memory: Option<Reservation>,
}

impl<'a> ValueSnapshot<'a> {
    pub(super) async fn read(call: &Call<'_>, transaction: &Transaction<'a>) -> Result<Self, TreeError> {
        let mut ranges = BTreeSet::new();
        collect_value_ranges(transaction, &mut ranges);
        if ranges.is_empty() {
            return Ok(Self::default());
        }
        let reads = ranges.iter().map(|range| call.tree.range(*range, RangeOptions::default())).collect();
        let (results, memory) = Box::pin(count_scans_times(1, &call.request_memory, read_all(reads))).await;
        let contents = results?.into_iter().map(|read| (read.state.revision, read.entries));
        Ok(Self { ranges: ranges.into_iter().zip(contents).collect_map(), _memory: Some(memory) })
    }

    /// Also sets the steps' offsets.
    pub(super) fn compile(&self, transaction: &mut Transaction<'a>) -> Vec<Instruction<'_>> {
        let mut program = Vec::from_iter(
            self.ranges.iter().map(|(&range, &(since, _))| Instruction::RequireUnchanged { range, since }),
        );
        self.compile_transaction(transaction, &mut program);
        program
    }

    /// The layout is `If`, the success branch, and then, if there is one, `Skip` and the failure branch.
    fn compile_transaction<'p>(
        &'p self,
        transaction: &mut Transaction<'a>,
        program: &mut Vec<Instruction<'p>>,
    ) {
        let comparisons = transaction.conditions.iter().filter_map(|condition| match condition {
            Condition::Counter(comparison) => Some(*comparison),
            Condition::Value { range, .. } => {
                (!condition.holds_for(&self.ranges[range].1)).then_some(Comparison::NEVER)
            }
        });
        let all = comparisons.collect();
        let (at, length) = self.compile_branch(&mut transaction.success, program);
        let has_failure = !transaction.failure.is_empty();
        program[at] = Instruction::If { all, else_skip: length + usize::from(has_failure) };
        if has_failure {
            let (at, length) = self.compile_branch(&mut transaction.failure, program);
            program[at] = Instruction::Skip(length);
        }
    }

    /// Leaves room for one instruction before the branch. Returns its index, and the branch's length.
    fn compile_branch<'p>(
        &'p self,
        steps: &mut [Step<'a>],
        program: &mut Vec<Instruction<'p>>,
    ) -> (usize, usize) {
        let at = program.len();
        program.push(Instruction::Skip(0));
        for step in steps {
            step.offset = program.len();
            match step.operation {
                Operation::Range(request) => {
                    program.extend(request.required_revision().map(Instruction::RequireRevision))
                }
                Operation::Put(put) => {
                    let key = &put.key[..];
                    program.extend(
                        (put.ignore_value || put.ignore_lease).then_some(Instruction::RequireKey(key)),
                    );
                    let kept = put.ignore_value.then(|| self.ranges[&KeyRange::Key(key)].1.first()).flatten();
                    let value = kept.map_or(&put.value, |entry| &entry.value);
                    program.push(Instruction::Put {
                        key,
                        value,
                        lease: (!put.ignore_lease).then_some(put.lease),
                    });
                }
                Operation::Delete(request) => {
                    program.push(Instruction::Delete(key_range(&request.key, &request.range_end)))
                }
                Operation::Nested(ref mut nested) => self.compile_transaction(nested, program),
            }
        }
        (at, program.len() - at - 1)
    }
}

fn collect_value_ranges<'a>(transaction: &Transaction<'a>, ranges: &mut BTreeSet<KeyRange<&'a [u8]>>) {
    ranges.extend(
        transaction
            .conditions
            .iter()
            .filter(|it| matches!(it, Condition::Value { .. }))
            .map(Condition::range),
    );
    for operation in transaction.operations() {
        match operation {
            Operation::Put(put) => ranges.extend(put.ignore_value.then_some(KeyRange::Key(&put.key[..]))),
            Operation::Nested(nested) => collect_value_ranges(nested, ranges),
            Operation::Range(_) | Operation::Delete(_) => {}
        }
    }
}
