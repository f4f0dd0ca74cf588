//! Lets a transaction that depends on values succeed however often others write them.
//!
//! Its client asks for copies, and then reads the values. When its transaction arrives, each key is either as the client read it, or
//! was written since and has a copy. Nobody waits for anybody.

use super::{ScratchRecordName, TreeWriter};
use crate::command::{Comparison, Instruction, StoredValueDependency, ValueComparison};
use crate::entry::HistoryPosition;
use crate::key_range::KeyRange;
use crate::outcome::TreeRefusal;
use crate::store::TreeStore;
use crate::{KEY_BYTES_MAX, PART_BYTES};

/// How long values are copied, and how long a copy lasts: longer than a request to etcd's endpoint.
const COPY_TTL_MS: u64 = 10_000;

/// The most ranges of several keys whose values are copied. Each put passes them.
const COPIED_RANGES_MAX: usize = 64;

/// The most memory for a tree's copies, which cannot move to disk. A comparison that lacks a copy is repeated.
const COPIED_BYTES_MAX: u64 = 16 << 20;

/// What a copy and its timer take beside the value, and the key, which they hold three times.
const COPY_OVERHEAD_BYTES: usize = 256;

impl<S: TreeStore> TreeWriter<'_, S> {
    pub(super) fn start_copying(&mut self, ranges: &[KeyRange<&[u8]>]) {
        self.set_scratch(ScratchRecordName::AnyCopied, Some(&[]), COPY_TTL_MS);
        let mut listed = Vec::new();
        for range in ranges {
            // Further bytes of a bound decide nothing.
            match range.map(|bound| &bound[..bound.len().min(KEY_BYTES_MAX + 1)]) {
                KeyRange::Key(key) => {
                    self.set_scratch(ScratchRecordName::CopiedKey(key), Some(&[]), COPY_TTL_MS)
                }
                range => listed.push(range),
            }
        }
        if !listed.is_empty() {
            listed.extend(self.copied_ranges().into_iter().filter(|old| !ranges.contains(old)));
            listed.truncate(COPIED_RANGES_MAX);
            let encoded = proto::encode(&listed);
            self.set_scratch(ScratchRecordName::CopiedRanges, Some(&encoded), COPY_TTL_MS);
        }
    }

    /// Follows the put at `step` of the next revision.
    pub(super) fn copy_value(&mut self, key: &[u8], value: &[u8], step: u16) {
        let is_copied = self.scratch(ScratchRecordName::AnyCopied).is_some()
            && (self.scratch(ScratchRecordName::CopiedKey(key)).is_some()
                || self.copied_ranges().iter().any(|range| range.contains(key)));
        if is_copied {
            let stamp = self.copy_stamp(HistoryPosition { revision: self.state.revision + 1, step });
            for (bytes, part) in value.chunks(PART_BYTES).zip(0..) {
                let copy = [&stamp[..], bytes].concat();
                self.set_copy(key, part, Some(&copy));
            }
        }
    }

    /// Removes a part of a copy, or writes it if there is room.
    pub(super) fn set_copy(&mut self, key: &[u8], part: u8, copy: Option<&[u8]>) {
        let name = ScratchRecordName::ValueCopy(key, part);
        let size = |copy: &[u8]| (COPY_OVERHEAD_BYTES + 3 * key.len() + copy.len()) as u64;
        let total =
            self.scratch(ScratchRecordName::CopiedBytes).and_then(|total| proto::decode::<u64>(total).ok());
        let others = total.unwrap_or(0).saturating_sub(self.scratch(name).map_or(0, size));
        let copy = copy.filter(|copy| others.saturating_add(size(copy)) <= COPIED_BYTES_MAX);
        let total = others + copy.map_or(0, size);
        let encoded = (total > 0).then(|| proto::encode(&total));
        self.set_scratch(name, copy, COPY_TTL_MS);
        self.set_scratch(ScratchRecordName::CopiedBytes, encoded.as_deref(), COPY_TTL_MS);
    }

    /// Returns whether its first condition held.
    pub(super) fn run_value_transaction(
        &mut self,
        program: &[Instruction<'_>],
        uses: &[StoredValueDependency<'_>],
    ) -> Result<bool, TreeRefusal> {
        let (mut kept_values, mut kept_bytes) = (Vec::new(), 0);
        let mut program = program.to_vec();
        for &StoredValueDependency { instruction, since, ref comparison } in uses {
            // The read may be of an earlier incarnation.
            self.state.check_unpurged(since).map_err(|_| TreeRefusal::Changed)?;
            match (program.get_mut(instruction), comparison) {
                (Some(Instruction::If { all, .. }), Some(comparison)) => {
                    let holds = self.compare_values(comparison, since).ok_or(TreeRefusal::Changed)?;
                    all.extend((!holds).then_some(Comparison::NEVER));
                }
                (Some(&mut Instruction::Put { key, .. }), None)
                    if self.reader().current(key).is_some_and(|current| current.modified > since) =>
                {
                    let kept = self.copied_parts(key).ok_or(TreeRefusal::Changed)?.concat();
                    kept_bytes += kept.len();
                    kept_values.push((instruction, kept));
                    // A small command must not write more than a large one could.
                    if kept_bytes > crate::LARGE_VALUE_BYTES_MAX {
                        return Err(TreeRefusal::Changed);
                    }
                }
                _ => {}
            }
        }
        for (instruction, kept) in &kept_values {
            if let Instruction::Put { value, .. } = &mut program[*instruction] {
                *value = kept.as_slice();
            }
        }
        self.run_transaction(&program)
    }

    /// `None` if the result depends on a value that is unknown.
    fn compare_values(&self, comparison: &ValueComparison<'_>, since: u64) -> Option<bool> {
        let ValueComparison { range, relation, operand, ref failing_keys, has_more_failures } = *comparison;
        let (mut has_keys, mut is_known) = (false, true);
        for version in self.reader().current_keys(range) {
            let key = version.key();
            let holds = if version.position().revision > since {
                self.copied_parts(&key)
                    .map(|parts| relation.holds_for(parts.into_iter().cmp(operand.chunks(PART_BYTES))))
            } else if has_more_failures && failing_keys.last().is_none_or(|last| **last < *key) {
                None
            } else {
                Some(!failing_keys.contains(&&key[..]))
            };
            if holds == Some(false) {
                return holds;
            }
            (has_keys, is_known) = (true, is_known && holds.is_some());
        }
        is_known.then_some(has_keys)
    }

    /// The current value of a key that exists, if it has a copy.
    fn copied_parts(&self, key: &[u8]) -> Option<Vec<&[u8]>> {
        let (version, record) = self.reader().versions_of(key, HistoryPosition::LATEST).next()?;
        let stamp = self.copy_stamp(version.position());
        let parts = (0..u8::MAX).take(record.value_bytes.div_ceil(PART_BYTES));
        parts
            .map(|part| self.scratch(ScratchRecordName::ValueCopy(key, part))?.strip_prefix(&stamp[..]))
            .collect()
    }

    fn copied_ranges(&self) -> Vec<KeyRange<&[u8]>> {
        self.scratch(ScratchRecordName::CopiedRanges)
            .and_then(|list| proto::decode(list).ok())
            .unwrap_or_default()
    }

    /// Ties a copy to one version.
    fn copy_stamp(&self, at: HistoryPosition) -> Vec<u8> {
        proto::encode(&(self.state.incarnation, at))
    }
}
