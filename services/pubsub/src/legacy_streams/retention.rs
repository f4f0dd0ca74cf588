//! Removes a stream's oldest messages. A removal takes effect only if the settings and the head of the stream are still what it was
//! computed from, so a node that resumes from a pause removes nothing on old information. It needs no fence against the stream's
//! migration, which skips what has been removed.

use super::LegacyStreams;
use super::layout::{
    byte_count_key, checkpoint_key, execute_array, format_stream_id, log_key, parse_count, parse_entries,
    read_extent, reject_errors, xrange_after_command,
};
use crate::message::TopicLogEntry;
use crate::retention::{OldestEntriesSnapshot, PublishTimeCheckpoint, time_for_age};
use crate::setting::TopicRetentionSetting;
use crate::setting_cache::EPOCH_KEY;
use service_host::Problem;
use service_keyspace::{Reply, build_command, reply_to_problem};

/// The most messages that one write removes. It exceeds the number of messages between two trims by publishers.
const BATCH_MAX: usize = 128;

/// `KEYS`: the stream and its byte count. `ARGV`: the id expected first, the first id that stays, and the bytes removed.
const REMOVE_SCRIPT: &str = "
local first = redis.call('xrange', KEYS[1], '-', '+', 'COUNT', 1)[1]
if not first or first[1] ~= ARGV[1] then return 0 end
redis.call('xtrim', KEYS[1], 'MINID', ARGV[2])
if redis.call('exists', KEYS[2]) == 0 then return 1 end
local bytes = redis.call('decrby', KEYS[2], ARGV[3])
if bytes < 0 or redis.call('xlen', KEYS[1]) == 0 then redis.call('set', KEYS[2], 0) end
return 1";

impl LegacyStreams {
    /// Removes what exceeds a topic's setting.
    pub(super) async fn trim(&self, topic: &str) -> Result<(), Problem> {
        while let Some(cached) = self.settings.get(topic).await? {
            if !self.may_exceed_limits(topic, &cached).await?
                || self.trim_batch(topic, &cached).await? < BATCH_MAX
            {
                break;
            }
        }
        Ok(())
    }

    /// Rules out most topics by reading at most their length.
    async fn may_exceed_limits(&self, topic: &str, setting: &TopicRetentionSetting) -> Result<bool, Problem> {
        if !setting.has_limits() {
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
        let now = time_for_age(&self.host, cached, None).await?;
        let surplus = head.entries_to_trim(cached, now);
        let (Some(first), Some(last)) = (surplus.first(), surplus.last()) else {
            if now.is_some_and(|now| head.needs_checkpoint(now)) {
                self.write_checkpoint(topic).await?;
            }
            return Ok(0);
        };
        let Some(unchanged) = self.settings.confirm_limits(topic, cached).await? else { return Ok(0) };
        let remove = build_command(&[
            b"eval",
            REMOVE_SCRIPT.as_bytes(),
            b"2",
            log_key(topic).as_bytes(),
            byte_count_key(topic).as_bytes(),
            format_stream_id(first.number).as_bytes(),
            format_stream_id(last.number + 1).as_bytes(),
            surplus.iter().map(TopicLogEntry::size).sum::<u64>().to_string().as_bytes(),
        ]);
        let replies = self.data.execute_fenced(vec![remove], None, (EPOCH_KEY.as_bytes(), unchanged)).await;
        match reject_errors(replies.unwrap_or_default())?[..] {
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
        ];
        let [oldest, count, bytes, checkpoint] = execute_array(&self.data, reads).await?;
        Ok(OldestEntriesSnapshot {
            oldest: parse_entries(oldest)?,
            count: parse_count(&count).unwrap_or_default(),
            bytes: parse_count(&bytes).unwrap_or_default(),
            checkpoint: match checkpoint {
                Reply::Bulk(text) => PublishTimeCheckpoint::decode(&text),
                _ => None,
            },
        })
    }

    async fn write_checkpoint(&self, topic: &str) -> Result<(), Problem> {
        let last = read_extent(&self.data, topic).await?.last;
        let value = PublishTimeCheckpoint::encode_now(&self.host, last).await?;
        let write = build_command(&[b"set", checkpoint_key(topic).as_bytes(), value.as_bytes()]);
        self.write(topic, vec![write]).await.map(drop)
    }
}
