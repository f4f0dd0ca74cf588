//! A shared batch: the simple commands of many connections, as one read or one unit.
//!
//! It gets a single attempt, so that one client's key delays or fails no other client's command. A command that is not answered
//! has had no effect, and its connection executes it alone.

use super::{CommandEngine, STOPPING};
use crate::events::EventClass;
use crate::footprint::group_of_key;
use crate::reply::Reply;
use crate::unit::{AtomicCommandBatch, AtomicWriteRequest, LaneOutcome, ValidatedCommand};
use proto::GroupId;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::oneshot;
use tokio::time::sleep_until;

/// Commands share a batch only if their keys are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedBatchKey {
    db: u16,
    /// `None` for a put, and in a cluster of one group.
    group: Option<GroupId>,
    kind: SharedBatchKind,
}

/// How a batch is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SharedBatchKind {
    Gets,
    Unit,
    Put,
}

impl SharedBatchKey {
    /// Whether the batch writes, so that an answered command must not run again.
    pub fn is_write(self) -> bool {
        self.kind != SharedBatchKind::Gets
    }

    /// Whether the batch must consist of one connection's single `SET`. That is a put, which the client batches and retries itself.
    pub fn is_put(self) -> bool {
        self.kind == SharedBatchKind::Put
    }
}

impl ValidatedCommand {
    /// Whether it is of a kind that can be in a shared batch.
    pub fn is_shareable(&self) -> bool {
        self.is_plain_get() || self.is_simple_write()
    }
}

impl CommandEngine {
    /// The key of the batch that one connection's commands can join; `None` unless they can all join the same.
    pub fn shared_batch_key(&self, commands: &[ValidatedCommand]) -> Option<SharedBatchKey> {
        if let [set] = commands
            && set.is_plain_set()
            && self.may_bypass_lanes(set.db)
        {
            return Some(SharedBatchKey { db: set.db, group: None, kind: SharedBatchKind::Put });
        }
        let cluster = Some(self.store.cluster()).filter(|cluster| cluster.groups.len() > 1);
        let mut keys = commands.iter().map(|command| {
            let group = |cluster| group_of_key(cluster, &command.layout.head_key(&command.words[1]));
            let kind = if command.is_read_only() { SharedBatchKind::Gets } else { SharedBatchKind::Unit };
            command.is_shareable().then(|| SharedBatchKey {
                db: command.db,
                group: cluster.as_deref().map(group),
                kind,
            })
        });
        let first = keys.next()?;
        first.filter(|_| keys.all(|key| key == first))
    }

    /// Executes commands that have this [key](Self::shared_batch_key), writes in their order. `None` in place of a reply means that
    /// the command has had no effect; writes are all answered, or none. They are not, if `has_departed` is set before their commit.
    #[doc(hidden)]
    pub async fn execute_shared_batch(
        &self,
        key: SharedBatchKey,
        commands: Arc<[ValidatedCommand]>,
        has_departed: Option<Arc<AtomicBool>>,
    ) -> Vec<Option<Reply>> {
        let count = commands.len();
        let replies = match (key.kind, &*commands) {
            (SharedBatchKind::Put, [set]) => {
                Some(vec![Some(self.set_string(set.db, &set.words[1], &set.words[2]).await)])
            }
            (SharedBatchKind::Gets, gets) => Box::pin(self.try_shared_gets(gets)).await,
            _ => Box::pin(self.try_shared_writes(commands, has_departed))
                .await
                .map(|replies| replies.into_iter().map(Some).collect()),
        };
        replies.unwrap_or_else(|| vec![None; count])
    }

    async fn try_shared_gets(&self, gets: &[ValidatedCommand]) -> Option<Vec<Option<Reply>>> {
        let settings = self.monitor.settings.get();
        if settings.events_in(gets[0].db).selects(EventClass::KeyMiss) {
            return None;
        }
        if settings.policy(gets[0].db).tracks_usage() {
            let heads = gets.iter().flat_map(ValidatedCommand::named_heads);
            heads.for_each(|(db, place)| self.monitor.record_use(db, &place));
        }
        Some(self.answer_gets_from_heads(gets).await)
    }

    async fn try_shared_writes(
        &self,
        commands: Arc<[ValidatedCommand]>,
        has_departed: Option<Arc<AtomicBool>>,
    ) -> Option<Vec<Reply>> {
        if !self.monitor.settings.is_known() || self.outage.is_suspected() {
            return None;
        }
        let (count, mut commands) = (commands.len(), AtomicCommandBatch::shared(commands));
        let route = self.router.route(&self.store.cluster(), &mut commands);
        if !route.is_confined() {
            return None;
        }
        let (reply_sender, outcome) = oneshot::channel();
        route.enqueue(AtomicWriteRequest { commands, reply_sender, has_departed, principal: None }).await;
        match outcome.await {
            Ok(LaneOutcome::Answered(replies, not_before)) => {
                if let Some(not_before) = not_before {
                    sleep_until(not_before).await;
                }
                replies
            }
            Ok(LaneOutcome::Returned(_)) => None,
            Err(_) => Some(vec![STOPPING; count]),
        }
    }
}
