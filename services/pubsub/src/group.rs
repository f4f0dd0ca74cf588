//! A member of a consumer group on a persistent topic.
//!
//! The group is a consumer group of the topic's stream, which holds its cursor and its pending messages. A member reads them, lets its
//! [`PrefetchWindow`] plan, and fetches in one atomic step. That step is safe on an old plan: the cursor only advances, and each claim is
//! conditional on the message's idle time. It also reads the state before and after itself, so exactly one member counts each message
//! that retention has removed.

use crate::delivery::SubscriptionEvent;
use crate::log::{
    TopicLogEntry, execute_array, execute_atomically, find_info_field, format_stream_id, log_key,
    parse_count, parse_entries, read_extent, xrange_after_command,
};
use crate::outbox::SubscriberOutbox;
use crate::request::SubscribeRequest;
use crate::topics::TopicBroker;
use crate::window::{FetchPlan, PREFETCH_DEFAULT, PendingMessage, PrefetchWindow};
use bytes::Bytes;
use service_host::Problem;
use service_redis::{Reply, build_command, reply_to_problem};
use std::time::Duration;
use tokio::time::sleep;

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

/// A consumer that fetches its share of a group's messages.
#[derive(Debug)]
pub(crate) struct ConsumerGroupMember<'a> {
    topics: &'a TopicBroker,
    topic: &'a str,
    group: &'a str,
    name: String,
    window: PrefetchWindow,
    /// A lower bound on the group's cursor.
    cursor: u64,
    has_pruned: bool,
}

/// The result of a fetch.
#[derive(Debug, Default)]
struct FetchResult {
    messages: Vec<TopicLogEntry>,
    /// How many messages retention removed before the group had acknowledged them.
    lost: u64,
    member_records: u64,
}

/// When a member fetches again after a round.
enum NextFetchTrigger {
    Now,
    /// When the log changes, or after this time.
    OnChange(Option<Duration>),
    /// The connection has ended.
    Never,
}

impl<'a> ConsumerGroupMember<'a> {
    pub(crate) fn new(topics: &'a TopicBroker, wanted: &'a SubscribeRequest, group: &'a str) -> Self {
        let name = wanted.subscriber.clone().unwrap_or_else(|| format!("{:016x}", rand::random::<u64>()));
        let window = PrefetchWindow::new(wanted.prefetch.unwrap_or(PREFETCH_DEFAULT));
        Self { topics, topic: &wanted.name, group, name, window, cursor: 0, has_pruned: false }
    }

    /// Creates the group unless it exists. It starts after the number `after`, or else at the end of the log.
    pub(crate) async fn join_group(&mut self, after: Option<u64>) -> Result<(), Problem> {
        self.window.mark_fetch_outcome_unknown();
        self.cursor = 0;
        let (log, start) = (log_key(self.topic), after.map_or("$".to_owned(), format_stream_id));
        let create =
            [&b"xgroup"[..], b"CREATE", log.as_bytes(), self.group.as_bytes(), start.as_bytes(), b"MKSTREAM"];
        match &self.topics.data.call(create).await {
            error @ Reply::Error(why) if !why.starts_with("BUSYGROUP") => Err(reply_to_problem(error)),
            _ => Ok(()),
        }
    }

    /// Delivers messages; returns true when the topic has become live, false when the connection has ended.
    pub(crate) async fn deliver_messages(&mut self, outbox: &SubscriberOutbox) -> Result<bool, Problem> {
        let mut changes = self.topics.data.changes(log_key(self.topic).as_bytes());
        let mut settings = self.topics.settings.watch_changes();
        while let Some(setting) = self.topics.settings.get(self.topic).await? {
            self.window.set_ack_timeout(setting.ack_timeout_ms());
            let timeout = match self.run_fetch_round(outbox).await? {
                NextFetchTrigger::Now => continue,
                NextFetchTrigger::OnChange(timeout) => timeout,
                NextFetchTrigger::Never => return Ok(false),
            };
            tokio::select! {
                () = changes.next() => {}
                () = sleep(timeout.unwrap_or_default()), if timeout.is_some() => {}
                Ok(()) = settings.changed() => {}
            }
        }
        Ok(true)
    }

    async fn run_fetch_round(&mut self, outbox: &SubscriberOutbox) -> Result<NextFetchTrigger, Problem> {
        let _permit = outbox.acquire_page_permit().await;
        let host = &self.topics.host;
        let pause_count = host.pause_count();
        let (plan, removed) = self.plan_fetch().await?;
        if plan.claims.is_empty() && plan.renewals.is_empty() && plan.new_max == 0 && removed <= self.cursor {
            return Ok(NextFetchTrigger::OnChange(plan.next_timeout_ms.map(Duration::from_millis)));
        }
        if host.pause_count() != pause_count {
            return Ok(NextFetchTrigger::Now);
        }
        let FetchResult { messages, lost, member_records } = self.fetch_messages(&plan, removed).await?;
        if lost > 0
            && !outbox.send(SubscriptionEvent::Lost { name: self.topic.to_owned(), count: lost }).await
        {
            return Ok(NextFetchTrigger::Never);
        }
        for entry in messages {
            let Ok(slot) = outbox.sender.reserve().await else { return Ok(NextFetchTrigger::Never) };
            if host.pause_count() != pause_count {
                // Other members may have claimed the rest during the pause.
                self.window.mark_fetch_outcome_unknown();
                break;
            }
            self.window.record_delivery(entry.number);
            slot.send(SubscriptionEvent::from_entry(self.topic, entry));
        }
        if member_records > MEMBER_RECORDS_MAX && !std::mem::replace(&mut self.has_pruned, true) {
            let log = log_key(self.topic);
            let prune = build_command(&[
                b"eval",
                PRUNE_SCRIPT.as_bytes(),
                b"1",
                log.as_bytes(),
                self.group.as_bytes(),
            ]);
            execute_array(&self.topics.data, [prune]).await?;
        }
        Ok(NextFetchTrigger::Now)
    }

    /// Plans without writing, because a write would wake all members. Also returns the number up to which retention has trimmed.
    async fn plan_fetch(&mut self) -> Result<(FetchPlan, u64), Problem> {
        let data = &self.topics.data;
        let length = build_command(&[b"xlen", log_key(self.topic).as_bytes()]);
        let reads = [self.xpending_command(), xrange_after_command(self.topic, self.cursor, 1), length];
        let [pending, unread, length] = execute_array(data, reads).await?;
        let mut plan = self.window.plan_fetch(&self.parse_pending(&pending)?);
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

    async fn fetch_messages(&mut self, plan: &FetchPlan, removed: u64) -> Result<FetchResult, Problem> {
        let claims =
            plan.claims.iter().map(|claim| self.xclaim_command(claim.number, claim.idle_ms_min, &[]));
        let renewals = plan
            .renewals
            .iter()
            .map(|number| self.xclaim_command(*number, self.window.renewal_idle_ms(), &[b"JUSTID"]));
        // No message has the number 0: this only advances the cursor, and never moves it back.
        let skip = (removed > self.cursor)
            .then(|| self.xclaim_command(0, 0, &[b"LASTID", format_stream_id(removed).as_bytes()]));
        let ignored_replies = renewals.len() + usize::from(skip.is_some());
        let groups = build_command(&[b"xinfo", b"GROUPS", log_key(self.topic).as_bytes()]);
        let mut commands = vec![groups, self.xpending_command()];
        commands.extend(claims.chain(renewals).chain(skip));
        commands.push(self.xpending_command());
        commands.extend((plan.new_max > 0).then(|| self.xreadgroup_command(plan.new_max)));
        let mut replies = execute_atomically(&self.topics.data, commands).await?.into_iter();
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
        self.cursor = new.last().map_or(cursor.max(removed), |last| last.number);
        messages.extend(new);
        Ok(FetchResult { messages, lost: lost_pending as u64 + skipped, member_records })
    }

    fn xpending_command(&self) -> Vec<Bytes> {
        let all = i64::MAX.to_string();
        build_command(&[
            b"xpending",
            log_key(self.topic).as_bytes(),
            self.group.as_bytes(),
            b"-",
            b"+",
            all.as_bytes(),
        ])
    }

    fn xclaim_command(&self, number: u64, idle_ms_min: u64, options: &[&[u8]]) -> Vec<Bytes> {
        let (log, idle, id) = (log_key(self.topic), idle_ms_min.to_string(), format_stream_id(number));
        let (group, member) = (self.group.as_bytes(), self.name.as_bytes());
        build_command(
            &[&[b"xclaim", log.as_bytes(), group, member, idle.as_bytes(), id.as_bytes()], options].concat(),
        )
    }

    fn xreadgroup_command(&self, count: usize) -> Vec<Bytes> {
        let (log, count) = (log_key(self.topic), count.to_string());
        let (group, member) = (self.group.as_bytes(), self.name.as_bytes());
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
        let parse = |row: &Reply| {
            let Reply::Array(row) = row else { return None };
            let [id, Reply::Bulk(member), idle_ms, _] = row.as_slice() else { return None };
            Some(PendingMessage {
                number: parse_count(id)?,
                is_own: *member == self.name,
                idle_ms: parse_count(idle_ms)?,
            })
        };
        let Reply::Array(rows) = reply else { return Err(reply_to_problem(reply)) };
        rows.iter().map(|row| parse(row).ok_or_else(|| reply_to_problem(row))).collect()
    }

    /// The group's cursor and its number of member records.
    fn parse_group(&self, reply: &Reply) -> Result<(u64, u64), Problem> {
        let Reply::Array(groups) = reply else { return Err(reply_to_problem(reply)) };
        let is_own = |info: &&Reply| matches!(find_info_field(info, "name"), Some(Reply::Bulk(name)) if name == self.group);
        let count = |name| {
            groups.iter().find(is_own).and_then(|info| find_info_field(info, name)).and_then(parse_count)
        };
        count("last-delivered-id").zip(count("consumers")).ok_or_else(|| reply_to_problem(reply))
    }
}
