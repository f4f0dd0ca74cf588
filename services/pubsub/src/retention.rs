//! Retention: removes a persistent topic's oldest messages when they exceed its setting.
//!
//! Age is measured in cluster time. A removal takes effect only if the settings and the head of the log are still what it was computed
//! from, so a node that resumes from a pause removes nothing on old information.

use crate::log::{
    TopicLogEntry, byte_count_key, execute_array, format_stream_id, log_key, message_size, parse_count,
    parse_entries, read_extent, xrange_after_command,
};
use crate::setting::TopicRetentionSetting;
use crate::topics::TopicBroker;
use client::ClusterTime;
use service_host::{Failure, Problem};
use service_redis::{Reply, build_command, reply_to_problem};
use std::time::Duration;
use tokio::time::sleep;

/// How often all topics are checked.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);

/// The most messages that one write removes. It exceeds the number of messages between two trims by publishers.
const BATCH_MAX: usize = 128;

/// Counts the changes of settings, so that a removal can be conditional on all of them at once.
const EPOCH_KEY: &[u8] = b"settings-epoch";

/// `KEYS`: the log, its byte count and the epoch. `ARGV`: the id expected first, the first id that stays, the bytes removed, and the
/// expected epoch.
const REMOVE_SCRIPT: &str = "
if (redis.call('get', KEYS[3]) or '0') ~= ARGV[4] then return 0 end
local first = redis.call('xrange', KEYS[1], '-', '+', 'COUNT', 1)[1]
if not first or first[1] ~= ARGV[1] then return 0 end
redis.call('xtrim', KEYS[1], 'MINID', ARGV[2])
if redis.call('exists', KEYS[2]) == 0 then return 1 end
local bytes = redis.call('decrby', KEYS[2], ARGV[3])
if bytes < 0 or redis.call('xlen', KEYS[1]) == 0 then redis.call('set', KEYS[2], 0) end
return 1";

/// The oldest entries of a log and its totals, read at one moment.
#[derive(Debug, Default)]
struct OldestEntriesSnapshot {
    oldest: Vec<TopicLogEntry>,
    count: u64,
    bytes: u64,
    checkpoint: Option<PublishTimeCheckpoint>,
    settings_epoch: u64,
}

/// States that all messages up to `number` existed at `cluster_ms`. It bounds the publication time of messages that have only a wall
/// time: one stamped by a clock that was years ahead would otherwise hold back itself and all later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PublishTimeCheckpoint {
    number: u64,
    cluster_ms: u64,
}

impl TopicBroker {
    /// Trims all topics periodically; one node runs this.
    pub(crate) async fn run_retention(&self) -> Result<(), Failure> {
        loop {
            if !self.settings.all_settings().await?.is_empty() {
                for topic in self.topics_with_logs().await? {
                    self.trim_topic(&topic).await?;
                }
            }
            sleep(TRIM_INTERVAL).await;
        }
    }

    /// Removes what exceeds a topic's setting.
    pub(crate) async fn trim_topic(&self, topic: &str) -> Result<(), Problem> {
        while let Some(cached) = self.settings.get(topic).await? {
            if !self.may_exceed_limits(topic, &cached).await?
                || self.trim_batch(topic, &cached).await? < BATCH_MAX
            {
                break;
            }
        }
        Ok(())
    }

    /// Keeps removals that are in flight from taking effect. Call it after a setting has changed.
    pub(crate) async fn fence_pending_trims(&self) -> Result<(), Problem> {
        execute_array(&self.data, [build_command(&[b"incr", EPOCH_KEY])]).await.map(drop)
    }

    /// Rules out most topics by reading at most their length.
    async fn may_exceed_limits(&self, topic: &str, setting: &TopicRetentionSetting) -> Result<bool, Problem> {
        if matches!(setting, TopicRetentionSetting { count_max: None, bytes_max: None, age_ms_max: None, .. })
        {
            return Ok(false);
        }
        let length = self.data.call([b"xlen", log_key(topic).as_bytes()]).await;
        let length = parse_count(&length).ok_or_else(|| reply_to_problem(&length))?;
        Ok(match setting {
            TopicRetentionSetting {
                count_max: Some(count_max), bytes_max: None, age_ms_max: None, ..
            } => length > *count_max,
            _ => length > 0,
        })
    }

    /// Returns how many messages it removed.
    async fn trim_batch(&self, topic: &str, cached: &TopicRetentionSetting) -> Result<usize, Problem> {
        let head = self.read_oldest_entries(topic).await?;
        let now = match cached.age_ms_max {
            Some(_) => Some(self.host.cluster_time().await?),
            None => None,
        };
        if head.entries_to_trim(cached, now).is_empty() {
            if now.is_some_and(|now| head.needs_checkpoint(now)) {
                self.write_checkpoint(topic).await?;
            }
            return Ok(0);
        }
        // The cache may be old. This read follows that of the epoch, so the epoch covers it.
        let Some(setting) = self.settings.read_uncached(topic).await? else { return Ok(0) };
        let surplus = head.entries_to_trim(&setting, now);
        let (Some(first), Some(last)) = (surplus.first(), surplus.last()) else { return Ok(0) };
        let size = surplus.iter().map(|entry| message_size(&entry.payload)).sum::<u64>();
        let remove = build_command(&[
            b"eval",
            REMOVE_SCRIPT.as_bytes(),
            b"3",
            log_key(topic).as_bytes(),
            byte_count_key(topic).as_bytes(),
            EPOCH_KEY,
            format_stream_id(first.number).as_bytes(),
            format_stream_id(last.number + 1).as_bytes(),
            size.to_string().as_bytes(),
            head.settings_epoch.to_string().as_bytes(),
        ]);
        match execute_array(&self.data, [remove]).await? {
            [Reply::Integer(1)] => Ok(surplus.len()),
            // Another node has trimmed, or a setting has changed: the next round reads again.
            _ => Ok(0),
        }
    }

    async fn read_oldest_entries(&self, topic: &str) -> Result<OldestEntriesSnapshot, Problem> {
        let reads = [
            xrange_after_command(topic, 0, BATCH_MAX),
            build_command(&[b"xlen", log_key(topic).as_bytes()]),
            build_command(&[b"get", byte_count_key(topic).as_bytes()]),
            build_command(&[b"get", checkpoint_key(topic).as_bytes()]),
            build_command(&[b"get", EPOCH_KEY]),
        ];
        let [oldest, count, bytes, checkpoint, epoch] = execute_array(&self.data, reads).await?;
        Ok(OldestEntriesSnapshot {
            oldest: parse_entries(oldest)?,
            count: parse_count(&count).unwrap_or_default(),
            bytes: parse_count(&bytes).unwrap_or_default(),
            checkpoint: PublishTimeCheckpoint::checkpoint_from_reply(&checkpoint),
            settings_epoch: parse_count(&epoch).unwrap_or_default(),
        })
    }

    /// Needs no condition: the time is taken after the number, so the checkpoint stays true however late it arrives.
    async fn write_checkpoint(&self, topic: &str) -> Result<(), Problem> {
        let number = read_extent(&self.data, topic).await?.last;
        let value = format!("{number} {}", self.host.fresh_time().await?.latest_ms());
        let write = build_command(&[b"set", checkpoint_key(topic).as_bytes(), value.as_bytes()]);
        execute_array(&self.data, [write]).await.map(drop)
    }
}

impl OldestEntriesSnapshot {
    /// The oldest entries that exceed `setting`. Without `now`, age does not count.
    fn entries_to_trim(&self, setting: &TopicRetentionSetting, now: Option<ClusterTime>) -> &[TopicLogEntry] {
        let (mut count, mut bytes) = (self.count, self.bytes);
        let stays = self.oldest.iter().position(|entry| {
            let is_expired = |(age_ms, now): (u64, ClusterTime)| {
                now.has_passed(self.latest_publish_ms(entry, now).saturating_add(age_ms))
            };
            let is_over = setting.bytes_max.is_some_and(|most| bytes > most)
                || setting.count_max.is_some_and(|most| count > most)
                || setting.age_ms_max.zip(now).is_some_and(is_expired);
            (count, bytes) = (count.saturating_sub(1), bytes.saturating_sub(message_size(&entry.payload)));
            !is_over
        });
        &self.oldest[..stays.unwrap_or(self.oldest.len())]
    }

    /// The latest cluster time at which an entry may have been published.
    fn latest_publish_ms(&self, entry: &TopicLogEntry, now: ClusterTime) -> u64 {
        entry.cluster_ms.unwrap_or_else(|| {
            // The offset of the wall time may have stepped since: the later reading never removes a message early.
            let estimate = entry.wall_ms.max(now.to_cluster_ms(entry.wall_ms));
            self.checkpoint_for(entry).map_or(estimate, |checkpoint| checkpoint.cluster_ms.min(estimate))
        })
    }

    /// Whether the oldest entry has a timestamp in the future that no checkpoint corrects.
    fn needs_checkpoint(&self, now: ClusterTime) -> bool {
        self.oldest.first().is_some_and(|entry| {
            let is_unbounded = entry.cluster_ms.is_none() && self.checkpoint_for(entry).is_none();
            is_unbounded && self.latest_publish_ms(entry, now) > now.latest_ms()
        })
    }

    fn checkpoint_for(&self, entry: &TopicLogEntry) -> Option<PublishTimeCheckpoint> {
        self.checkpoint.filter(|checkpoint| entry.number <= checkpoint.number)
    }
}

impl PublishTimeCheckpoint {
    fn checkpoint_from_reply(reply: &Reply) -> Option<Self> {
        let Reply::Bulk(text) = reply else { return None };
        let (number, cluster_ms) = std::str::from_utf8(text).ok()?.split_once(' ')?;
        Some(Self { number: number.parse().ok()?, cluster_ms: cluster_ms.parse().ok()? })
    }
}

fn checkpoint_key(topic: &str) -> String {
    format!("checkpoint:{{{topic}}}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const START_MS: u64 = 1_700_000_000_000;

    fn one_hour() -> TopicRetentionSetting {
        TopicRetentionSetting { age_ms_max: Some(HOUR_MS), ..TopicRetentionSetting::default() }
    }

    fn log_with(wall_ms: u64, cluster_ms: Option<u64>) -> OldestEntriesSnapshot {
        let oldest = vec![TopicLogEntry { number: 1, wall_ms, cluster_ms, ..TopicLogEntry::default() }];
        OldestEntriesSnapshot { oldest, count: 1, ..OldestEntriesSnapshot::default() }
    }

    fn is_removed(head: &OldestEntriesSnapshot, cluster_ms: u64, wall_offset_hours: i64) -> bool {
        let now = ClusterTime::new(cluster_ms, cluster_ms + 10, wall_offset_hours * 3_600_000);
        !head.entries_to_trim(&one_hour(), Some(now)).is_empty()
    }

    /// Retention removes exactly the messages that exceed a limit.
    #[test]
    fn no_more_is_removed_than_has_to_be() {
        let entry = |number| TopicLogEntry {
            number,
            payload: vec![b'x'; 100].into(),
            cluster_ms: Some(10 * number),
            ..TopicLogEntry::default()
        };
        let head = OldestEntriesSnapshot {
            oldest: (1..=100).map(entry).collect(),
            count: 100,
            bytes: 20_000,
            ..OldestEntriesSnapshot::default()
        };
        let goes = |setting: TopicRetentionSetting| {
            head.entries_to_trim(&setting, Some(ClusterTime::from_exact_ms(1_005))).len()
        };
        let (count, bytes) =
            (TopicRetentionSetting { count_max: Some(60), ..TopicRetentionSetting::default() }, Some(10_000));
        assert_eq!(goes(TopicRetentionSetting::default()), 0);
        assert_eq!(goes(count.clone()), 40);
        assert_eq!(goes(TopicRetentionSetting { bytes_max: bytes, ..TopicRetentionSetting::default() }), 50);
        assert_eq!(goes(TopicRetentionSetting { bytes_max: bytes, ..count.clone() }), 50);
        assert_eq!(goes(TopicRetentionSetting { age_ms_max: Some(300), ..count }), 70);
        assert_eq!(
            goes(TopicRetentionSetting { age_ms_max: Some(0), ..TopicRetentionSetting::default() }),
            100
        );
        assert_eq!(
            goes(TopicRetentionSetting { age_ms_max: Some(u64::MAX), ..TopicRetentionSetting::default() }),
            0
        );
    }

    /// A message expires by cluster time, whatever the wall time was at its publication and is now.
    #[test]
    fn wall_time_does_not_affect_age() {
        for (wall_ms, offset_hours) in [(0, 0), (START_MS, 2), (START_MS, -2), (2 * START_MS, 100_000)] {
            let head = log_with(wall_ms, Some(START_MS));
            assert!(!is_removed(&head, START_MS + HOUR_MS - 1, offset_hours));
            assert!(is_removed(&head, START_MS + HOUR_MS + 1, offset_hours));
        }
    }

    /// A message of the previous release expires on time, also if the wall time has stepped forward since.
    #[test]
    fn messages_without_cluster_time_expire() {
        let head = log_with(START_MS, None);
        for offset_hours in [0, 2] {
            assert!(!is_removed(&head, START_MS + HOUR_MS - 1, offset_hours));
            assert!(is_removed(&head, START_MS + HOUR_MS + 1, offset_hours));
        }
        assert!(!head.needs_checkpoint(ClusterTime::from_exact_ms(START_MS + 1)));
    }

    /// A message that the previous release stamped years ahead expires one retention period after its checkpoint.
    #[test]
    fn a_checkpoint_bounds_stamps_from_the_future() {
        let mut head = log_with(2 * START_MS, None);
        assert!(head.needs_checkpoint(ClusterTime::from_exact_ms(START_MS)));
        head.checkpoint =
            PublishTimeCheckpoint::checkpoint_from_reply(&Reply::Bulk(format!("1 {START_MS}").into()));
        assert!(!head.needs_checkpoint(ClusterTime::from_exact_ms(START_MS)));
        assert!(!is_removed(&head, START_MS + HOUR_MS - 1, 0));
        assert!(is_removed(&head, START_MS + HOUR_MS + 1, 0));
    }
}
