//! Leader epochs, by which Kafka's consumers find out that a partition has gone back, and how far (KIP-320).
//!
//! Only committed records are visible, so a new leader begins no epoch; only a restore does. The history belongs to the topic's name and
//! outlives a deletion, because librdkafka ignores metadata with a lower epoch, even under a new topic id.

use crate::error::Error;
use crate::keys;
use crate::store::LogStore;
use serde::{Deserialize, Serialize};
use service_recipes::missing_space_as_empty;
use std::collections::BTreeMap;

/// Older epochs are merged, so a consumer that has slept through more restores may go back further than it must.
const EPOCHS_MAX: usize = 16;

/// The restores of one topic name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LeaderEpochHistory {
    /// For each epoch, the offset in each partition from which it may differ from the epoch before.
    start_offsets: BTreeMap<i32, Vec<u64>>,
}

impl LeaderEpochHistory {
    pub(crate) async fn read(store: &LogStore, name: &str) -> Result<Self, Error> {
        let key = keys::epochs(name);
        let Some(value) = missing_space_as_empty(store.reader.get(&key).await)? else {
            return Ok(Self::default());
        };
        serde_json::from_slice(&value.bytes).map_err(|error| Error::unreadable(key.as_bytes(), error))
    }

    pub(crate) fn latest(&self) -> i32 {
        self.start_offsets.last_key_value().map_or(0, |(epoch, _)| *epoch)
    }

    /// The offset from which what a consumer has read in `epoch` may be gone; `None` if that epoch has not ended.
    pub(crate) fn end_offset(&self, epoch: i32, index: u32) -> Option<u64> {
        let later = self.start_offsets.iter().filter(|(later, _)| **later > epoch);
        later.map(|(_, starts)| starts.get(index as usize).copied().unwrap_or(0)).min()
    }

    /// Begins the epoch of a restore from `source_epoch`. If it undoes an earlier restore, the records differ from that one's end.
    pub(crate) fn begin_epoch(&mut self, source_epoch: i32, end_offsets: &[u64]) {
        let shared =
            |(index, end): (u32, &u64)| self.end_offset(source_epoch, index).unwrap_or(*end).min(*end);
        let starts = (0..).zip(end_offsets).map(shared).collect();
        self.start_offsets.insert(self.latest().max(source_epoch).saturating_add(1), starts);
        if self.start_offsets.len() > EPOCHS_MAX
            && let Some((_, oldest)) = self.start_offsets.pop_first()
            && let Some(next) = self.start_offsets.values_mut().next()
        {
            *next = next.iter().zip(oldest).map(|(next, oldest)| oldest.min(*next)).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An epoch ends at the lowest offset to which any later restore went, however many there were.
    #[test]
    fn no_epoch_ends_too_late() {
        let mut history = LeaderEpochHistory::default();
        history.begin_epoch(0, &[10, 5]);
        history.begin_epoch(0, &[20]);
        assert_eq!(service_recipes::to_json(&history), r#"{"start_offsets":{"1":[10,5],"2":[10]}}"#);
        (2..40).for_each(|epoch| history.begin_epoch(epoch, &[30, 30]));
        assert_eq!([0, 39, 40].map(|epoch| history.end_offset(epoch, 0)), [Some(10), Some(30), None]);
        assert_eq!((history.end_offset(0, 1), history.start_offsets.len()), (Some(0), EPOCHS_MAX));
    }
}
