//! Lists the named subscribers and consumer groups of persistent topics, from their stored positions.

use super::LogStore;
use super::keys::{GROUPS, POSITIONS, parse_topic};
use crate::message::parse_integer;
use client::Range;
use service_host::{Caller, Problem, Right};
use service_partitions::Partition;
use std::collections::BTreeMap;

/// The most keys that a listing reads of subscribers, and of groups.
const LISTED_KEYS_MAX: usize = 5_000;

/// A named subscriber or a group in one partition.
pub(crate) struct StoredConsumer {
    pub(crate) partition: Partition,
    pub(crate) name: String,
    pub(crate) is_group: bool,
    /// The last number that a subscriber has acknowledged, or a group has taken.
    pub(super) position: u64,
    /// The messages that a group's members hold unacknowledged.
    pub(crate) pending: u64,
    /// The lowest number among them.
    pub(super) first_pending: Option<u64>,
}

impl LogStore {
    /// The consumers of the caller's topics, by topic, and whether there may be more.
    pub(crate) async fn list_consumers(
        &self,
        caller: &Caller,
    ) -> Result<(Vec<StoredConsumer>, bool), Problem> {
        let (mut consumers, mut is_truncated) = (BTreeMap::new(), false);
        for (prefix, is_group) in [(POSITIONS, false), (GROUPS, true)] {
            let records = self.client.scan(Range::prefix(prefix)).collect(LISTED_KEYS_MAX).await?;
            is_truncated |= records.len() >= LISTED_KEYS_MAX;
            for record in records {
                let Some((partition, name, pending)) = self.parse_consumer_key(&record.key, is_group) else {
                    continue;
                };
                if caller.may_access_topic(Right::Read, &partition.topic.name).is_err() {
                    continue;
                }
                let key = (partition.topic.name.clone(), partition.index, name.clone(), is_group);
                let consumer = consumers.entry(key).or_insert(StoredConsumer {
                    partition,
                    name,
                    is_group,
                    position: 0,
                    pending: 0,
                    first_pending: None,
                });
                match pending {
                    Some(number) => {
                        consumer.pending += 1;
                        consumer.first_pending.get_or_insert(number);
                    }
                    None => consumer.position = parse_integer(&record.value).unwrap_or_default(),
                }
            }
        }
        // A group's cursor follows its pending messages, so the scan may have stopped before it.
        Ok((
            consumers.into_values().filter(|each| each.pending == 0 || each.position > 0).collect(),
            is_truncated,
        ))
    }

    /// The partition, the consumer's name, and the number if the key is a pending message's. `None` if the topic was deleted.
    fn parse_consumer_key(&self, key: &[u8], is_group: bool) -> Option<(Partition, String, Option<u64>)> {
        let (topic, id) = parse_topic(key)?;
        let topic = self.catalog.get_possibly_stale(topic).filter(|topic| topic.id == id)?;
        let mut parts = str::from_utf8(key).ok()?.splitn(5, '/').skip(3);
        let (partition, rest) = (Partition::new(topic, parts.next()?.parse().ok()?).ok()?, parts.next()?);
        if !is_group {
            return Some((partition, rest.to_owned(), None));
        }
        let (group, item) = rest.split_once(':')?.1.rsplit_once('/')?;
        Some((partition, group.to_owned(), item.parse().ok()))
    }
}
