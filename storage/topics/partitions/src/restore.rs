//! The order in which topics are restored, and the cluster times in their keys.

use crate::entry::Entry;
use crate::group_quota::restart_charge;
use crate::keys::{self, DATA, HEADS, PURGES, SPACE, TOPICS};
use crate::state::{PartitionHead, PartitionTail};
use crate::store::decode;
use client::log::{InboxKey, SPACE as OFFSETS_SPACE};
use proto::{Error, FormatLevel};
use service_host::{RestoreGap, RestorePlan, RestoreStage};

/// See the module. Kafka's service has the plan for its own space.
pub(crate) struct TopicRestorePlan {
    /// The spaces whose keys refer to topics.
    consumer_spaces: &'static [&'static str],
    level: FormatLevel,
}

impl TopicRestorePlan {
    pub(crate) fn new(consumer_spaces: &'static [&'static str]) -> Self {
        Self { consumer_spaces, level: FormatLevel::CHUNKS }
    }
}

impl RestorePlan for TopicRestorePlan {
    fn covers(&self, space: &str) -> bool {
        [SPACE, OFFSETS_SPACE].contains(&space)
    }

    fn attached_spaces(&self, space: &str) -> &'static [&'static str] {
        if space == SPACE { self.consumer_spaces } else { &[] }
    }

    fn collect(&mut self, space: &str, is_restored: bool, key: &[u8], value: &[u8]) {
        if is_restored && space == SPACE && needs_level_4(key, value) {
            self.level = self.level.max(FormatLevel::CLUSTER_SETTINGS);
        }
        // Older nodes would report a lower leader epoch than the others.
        if is_restored && space == SPACE && key.starts_with(keys::EPOCHS.as_bytes()) {
            self.level = FormatLevel::GUARDED_RESTORES;
        }
    }

    fn format_level(&self) -> FormatLevel {
        self.level
    }

    fn stage(&self, space: &str, key: &[u8]) -> RestoreStage {
        let is_under = |prefixes: [&str; 2]| prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()));
        match space {
            // These keys contain their topic's id.
            SPACE if is_under([DATA, HEADS]) => RestoreStage::Dormant,
            SPACE if is_under([TOPICS, PURGES]) => RestoreStage::Catalog,
            SPACE => RestoreStage::Supporting,
            _ if InboxKey::parse(key).is_some() => RestoreStage::Queues,
            _ => RestoreStage::Contents,
        }
    }

    fn shift_times(
        &self,
        space: &str,
        key: &[u8],
        value: &mut Vec<u8>,
        gap: &RestoreGap,
    ) -> Result<(), Error> {
        let shift = |time_ms: &mut u64| *time_ms = gap.shift_cluster_ms(*time_ms);
        if space != SPACE {
            return Ok(());
        }
        if keys::is_entry(key) {
            let mut entry = Entry::decode(key, &value.clone().into())?;
            shift(&mut entry.header.first_appended_ms);
            shift(&mut entry.header.last_appended_ms);
            *value = entry.encode();
        } else if key.starts_with(keys::GROUP_CHARGES.as_bytes()) {
            restart_charge(key, value, gap.cluster_ms.end)?;
        } else if key.starts_with(HEADS.as_bytes()) {
            let mut head: PartitionHead = decode(key, value)?;
            shift(&mut head.appended_ms);
            *value = proto::encode(&head);
        } else if key.starts_with(keys::TAILS.as_bytes()) {
            let mut tail: PartitionTail = decode(key, value)?;
            shift(&mut tail.sealed_ms);
            tail.compaction.next_horizon_ms.iter_mut().for_each(shift);
            *value = proto::encode(&tail);
        }
        Ok(())
    }
}

/// Whether nodes of level 3 cannot read the record.
fn needs_level_4(key: &[u8], value: &[u8]) -> bool {
    if keys::is_entry(key) {
        return Entry::is_backdated(key, value);
    }
    key.starts_with(keys::TAILS.as_bytes())
        && decode::<PartitionTail>(key, value).is_ok_and(|tail| tail.abort_removals.count > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backdated entry needs a finished upgrade, and is as old after the restore as it was at the backup.
    #[test]
    fn backdated_entries_keep_their_age() {
        let (mut plan, mut entry, key) =
            (TopicRestorePlan::new(&[]), Entry::default(), b"data/1/{a/0}/entry/1");
        for (ms, level) in [(0, FormatLevel::CHUNKS), (7, FormatLevel::CLUSTER_SETTINGS)] {
            entry.backdating.ms = ms;
            let mut value = entry.encode();
            plan.collect(SPACE, true, key, &value);
            plan.shift_times(SPACE, key, &mut value, &RestoreGap::new(0..100, 0..100)).unwrap();
            let restored = Entry::decode(key, &value.into()).unwrap();
            assert_eq!(
                (plan.format_level(), restored.header.last_appended_ms, restored.backdating.ms),
                (level, 100, ms)
            );
        }
    }

    /// A tail that earlier nodes cannot read needs a cluster without such nodes.
    #[test]
    fn removed_aborts_need_a_finished_upgrade() {
        let (mut plan, mut tail) = (TopicRestorePlan::new(&[]), PartitionTail::default());
        for level in [FormatLevel::CHUNKS, FormatLevel::CLUSTER_SETTINGS] {
            plan.collect(SPACE, true, b"tail/{a/0}", &proto::encode(&tail));
            assert_eq!(plan.format_level(), level);
            tail.abort_removals.count = 1;
        }
    }
}
