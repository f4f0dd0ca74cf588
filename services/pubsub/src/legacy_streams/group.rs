//! Consumer groups on a stream, which holds their cursors and their pending messages.
//!
//! A member reads them, lets its window plan, and fetches in one atomic step. That step is safe on an old plan: the cursor only
//! advances, and each claim is conditional on the message's idle time. It also reads the state before and after itself, so exactly one
//! member counts each message that retention has removed.

use super::layout::{
    execute_array, find_info_field, format_stream_id, log_key, parse_count, parse_entries, parse_pending,
    read_extent, reject_errors, xpending_command, xrange_after_command,
};
use super::{LegacyStreamResult, LegacyStreams};
use crate::consumer::{GroupConsumer, GroupFetch};
use crate::window::{FetchPlan, PendingMessage};
use bytes::Bytes;
use service_host::Problem;
use service_keyspace::{Reply, build_command, reply_to_problem};
use std::time::Duration;

/// The stream keeps a record of each member that it has seen. Beyond this many, a member that joins removes unused ones.
const MEMBER_RECORDS_MAX: u64 = 64;

/// `KEYS`: the log. `ARGV`: the group. Removes up to 100 records of members that hold nothing and were idle for a minute. It is a
/// script because removing a member also drops its pending messages, so the check must be atomic with it.
const PRUNE_SCRIPT: &str = "
local removed = 0
for _, row in ipairs(redis.call('xinfo', 'CONSUMERS', KEYS[1], ARGV[1])) do
  local member = {}
  for at = 1, #row, 2 do member[row[at]] = row[at + 1] end
  if member.pending == 0 and member.idle > 60000 then
    redis.call('xgroup', 'DELCONSUMER', KEYS[1], ARGV[1], member.name)
    removed = removed + 1
    if removed == 100 then break end
  end
end
return removed";

/// One fetch of a member.
struct StreamFetch<'a> {
    streams: &'a LegacyStreams,
    topic: &'a str,
    consumer: &'a mut GroupConsumer,
}

impl LegacyStreams {
    pub(crate) async fn join_group(
        &self,
        topic: &str,
        group: &str,
        after: Option<u64>,
    ) -> LegacyStreamResult<()> {
        let (log, start) = (log_key(topic), after.map_or("$".to_owned(), format_stream_id));
        let create =
            [&b"xgroup"[..], b"CREATE", log.as_bytes(), group.as_bytes(), start.as_bytes(), b"MKSTREAM"];
        let Some(replies) = self.write_or_create(topic, vec![build_command(&create)], None).await? else {
            return Ok(None);
        };
        match &replies[..] {
            [Reply::Error(why)] if why.starts_with("BUSYGROUP") => Ok(Some(())),
            _ => reject_errors(replies).map(|_| Some(())),
        }
    }

    pub(crate) async fn fetch_for_group(
        &self,
        topic: &str,
        consumer: &mut GroupConsumer,
    ) -> LegacyStreamResult<GroupFetch> {
        let mut fetch = StreamFetch { streams: self, topic, consumer };
        let pause_count = self.host.pause_count();
        let Some((plan, removed)) = self.read_stream(topic, fetch.plan_fetch()).await? else {
            return Ok(None);
        };
        let is_behind = removed > fetch.consumer.stream_cursor;
        if plan.claims.is_empty() && plan.renewals.is_empty() && plan.new_max == 0 && !is_behind {
            return Ok(Some(GroupFetch::Idle(plan.next_timeout_ms.map(Duration::from_millis))));
        }
        if self.host.pause_count() != pause_count {
            return Ok(Some(GroupFetch::Fetched { messages: Vec::new(), lost: 0 }));
        }
        fetch.fetch_messages(&plan, removed).await
    }

    pub(crate) async fn acknowledge_in_group(
        &self,
        topic: &str,
        group: &str,
        number: u64,
    ) -> LegacyStreamResult<()> {
        let (log, id) = (log_key(topic), format_stream_id(number));
        let acknowledge = build_command(&[b"xack", log.as_bytes(), group.as_bytes(), id.as_bytes()]);
        Ok(self.write(topic, vec![acknowledge]).await?.map(drop))
    }
}

impl StreamFetch<'_> {
    /// Plans without writing, because a write would wake all members. Also returns the number up to which retention has trimmed.
    async fn plan_fetch(&mut self) -> Result<(FetchPlan, u64), Problem> {
        let data = &self.streams.data;
        let length = build_command(&[b"xlen", log_key(self.topic).as_bytes()]);
        let reads = [
            xpending_command(self.topic, &self.consumer.group),
            xrange_after_command(self.topic, self.consumer.stream_cursor, 1),
            length,
        ];
        let [pending, unread, length] = execute_array(data, reads).await?;
        let mut plan = self.consumer.window.plan_fetch(&self.parse_pending(&pending)?);
        if parse_entries(unread)?.is_empty() {
            plan.new_max = 0;
        }
        // An empty log has no next message whose number would show a gap.
        if parse_count(&length) != Some(0) && plan.renewals.is_empty() {
            return Ok((plan, 0));
        }
        let removed = read_extent(data, self.topic).await?.removed;
        // Renewing a removed message would count it as lost, although the member has it.
        plan.renewals.retain(|number| *number > removed);
        Ok((plan, removed))
    }

    async fn fetch_messages(&mut self, plan: &FetchPlan, removed: u64) -> LegacyStreamResult<GroupFetch> {
        let is_first_fetch = self.consumer.stream_cursor == 0;
        let claims =
            plan.claims.iter().map(|claim| self.xclaim_command(claim.number, claim.idle_ms_min, &[]));
        let renewals = plan
            .renewals
            .iter()
            .map(|number| self.xclaim_command(*number, self.consumer.window.renewal_idle_ms(), &[b"JUSTID"]));
        // No message has the number 0: this only advances the cursor, and never moves it back.
        let skip = (removed > self.consumer.stream_cursor)
            .then(|| self.xclaim_command(0, 0, &[b"LASTID", format_stream_id(removed).as_bytes()]));
        let ignored_replies = renewals.len() + usize::from(skip.is_some());
        let groups = build_command(&[b"xinfo", b"GROUPS", log_key(self.topic).as_bytes()]);
        let mut commands = vec![groups, xpending_command(self.topic, &self.consumer.group)];
        commands.extend(claims.chain(renewals).chain(skip));
        commands.push(xpending_command(self.topic, &self.consumer.group));
        commands.extend((plan.new_max > 0).then(|| self.xreadgroup_command(plan.new_max)));
        let Some(replies) = self.streams.write(self.topic, commands).await? else { return Ok(None) };
        let mut replies = replies.into_iter();
        let mut next = || replies.next().unwrap_or(Reply::Nothing);

        let (cursor, member_records) = self.parse_group(&next())?;
        let pending_before = self.parse_pending(&next())?.len();
        let mut messages = Vec::new();
        for _ in &plan.claims {
            messages.extend(parse_entries(next())?);
        }
        for _ in 0..ignored_replies {
            next();
        }
        // Claiming a removed message drops it from the pending ones.
        let lost_pending = pending_before.saturating_sub(self.parse_pending(&next())?.len());
        let new = match next() {
            Reply::Named(mut streams) => {
                streams.pop().map_or(Ok(Vec::new()), |(_, new)| parse_entries(new))?
            }
            _ => Vec::new(),
        };
        let skipped = new.first().map_or(removed, |first| first.number - 1).saturating_sub(cursor);
        self.consumer.stream_cursor = new.last().map_or(cursor.max(removed), |last| last.number);
        messages.extend(new);
        if member_records > MEMBER_RECORDS_MAX && is_first_fetch {
            self.prune_member_records().await;
        }
        Ok(Some(GroupFetch::Fetched { messages, lost: lost_pending as u64 + skipped }))
    }

    async fn prune_member_records(&self) {
        let (log, group) = (log_key(self.topic), self.consumer.group.as_bytes());
        let prune = build_command(&[b"eval", PRUNE_SCRIPT.as_bytes(), b"1", log.as_bytes(), group]);
        if let Err(problem) = self.streams.write(self.topic, vec![prune]).await {
            tracing::debug!(topic = self.topic, %problem, "cannot remove a group's unused members; the next member will");
        }
    }

    fn xclaim_command(&self, number: u64, idle_ms_min: u64, options: &[&[u8]]) -> Vec<Bytes> {
        let (log, idle, id) = (log_key(self.topic), idle_ms_min.to_string(), format_stream_id(number));
        let (group, member) = (self.consumer.group.as_bytes(), self.consumer.name.as_bytes());
        build_command(
            &[&[b"xclaim", log.as_bytes(), group, member, idle.as_bytes(), id.as_bytes()], options].concat(),
        )
    }

    fn xreadgroup_command(&self, count: usize) -> Vec<Bytes> {
        let (log, count) = (log_key(self.topic), count.to_string());
        let (group, member) = (self.consumer.group.as_bytes(), self.consumer.name.as_bytes());
        build_command(&[
            b"xreadgroup",
            b"GROUP",
            group,
            member,
            b"COUNT",
            count.as_bytes(),
            b"STREAMS",
            log.as_bytes(),
            b">",
        ])
    }

    fn parse_pending(&self, reply: &Reply) -> Result<Vec<PendingMessage>, Problem> {
        let rows = parse_pending(reply)?.into_iter();
        let name = &self.consumer.name;
        Ok(rows
            .map(|(number, member, idle_ms)| PendingMessage { number, is_own: member == name, idle_ms })
            .collect())
    }

    /// The group's cursor and its number of member records.
    fn parse_group(&self, reply: &Reply) -> Result<(u64, u64), Problem> {
        let Reply::Array(groups) = reply else { return Err(reply_to_problem(reply)) };
        let is_own = |info: &&Reply| matches!(find_info_field(info, "name"), Some(Reply::Bulk(name)) if *name == self.consumer.group);
        let count = |name| {
            groups.iter().find(is_own).and_then(|info| find_info_field(info, name)).and_then(parse_count)
        };
        count("last-delivered-id").zip(count("consumers")).ok_or_else(|| reply_to_problem(reply))
    }
}
