//! The small keys that say which entries and segments a store has. One scan reads them all at one revision.

use crate::access::{StoreContext, decode};
use crate::keys::WriterId;
use crate::overflow::OverflowIndex;
use bincode::{Decode, Encode};
use client::{Range, Record, WritePrecondition};
use proto::{Error, IntoError};
use service_recipes::missing_space_as_empty;
use std::collections::BTreeMap;

/// More writers than a store can have: idle ones are removed after an hour.
const STATE_KEYS_MAX: u32 = 10_000;

/// The value of a writer's head key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WriterHead {
    /// The number of its last entry; the first is 1.
    pub(crate) number: u64,
    pub(crate) time_ms: u64,
}

/// The value of the key `sealed`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SealProgress {
    /// The sequence of the first unsealed entry; 0 before the first seal.
    pub(crate) next_sequence: u64,
    /// The time of the last sealed entry.
    pub(crate) last_time_ms: u64,
    /// The number of each writer's last sealed entry.
    pub(crate) numbers: BTreeMap<WriterId, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoreState {
    /// Each with the condition that it is unchanged.
    pub(crate) heads: BTreeMap<WriterId, (WriterHead, WritePrecondition)>,
    pub(crate) sealed: SealProgress,
    pub(crate) sealed_unchanged: WritePrecondition,
    pub(crate) generation: Option<u64>,
    /// The Unix times that age no data.
    pub(crate) pauses: Vec<std::ops::Range<u64>>,
    pub(crate) overflow: Option<OverflowIndex>,
}

impl SealProgress {
    pub(crate) fn number_of(&self, writer: WriterId) -> u64 {
        self.numbers.get(&writer).copied().unwrap_or(0)
    }
}

impl Default for StoreState {
    fn default() -> Self {
        let (heads, sealed, pauses) = Default::default();
        Self {
            heads,
            sealed,
            pauses,
            sealed_unchanged: WritePrecondition::Absent,
            generation: None,
            overflow: None,
        }
    }
}

impl StoreState {
    pub(crate) async fn read(access: &StoreContext) -> Result<Self, Error> {
        let keys = &access.keys;
        let range =
            Range { page_records: STATE_KEYS_MAX, page_bytes: 1 << 20, ..Range::prefix(keys.state()) };
        let records = missing_space_as_empty(access.reader.scan(range).collect(usize::MAX).await);
        let mut state = Self::default();
        for Record { key, value, version, revision, .. } in records.map_err(IntoError::into_error)? {
            let unchanged = WritePrecondition::Exactly { version, revision };
            if let Some(writer) = keys.parse_head(&key) {
                state.heads.insert(writer, (decode(&key, &value)?, unchanged));
            } else if key == keys.sealed() {
                (state.sealed, state.sealed_unchanged) = (decode(&key, &value)?, unchanged);
            } else if key == keys.generation() {
                state.generation = Some(decode(&key, &value)?);
            } else if key == keys.overflow_index() {
                state.overflow = Some(decode(&key, &value)?);
            } else if key.starts_with(keys.pauses().as_bytes()) {
                state.pauses.push(decode(&key, &value)?);
            }
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_formats_stay() {
        let sealed = SealProgress { next_sequence: 9, last_time_ms: 7, numbers: [(WriterId(5), 3)].into() };
        assert_eq!(proto::encode(&sealed), [1, 9, 7, 1, 5, 3]);
        assert_eq!(proto::encode(&WriterHead { number: 3, time_ms: 7 }), [1, 3, 7]);
    }
}
