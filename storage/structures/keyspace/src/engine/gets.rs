//! `GET` is by far the most frequent command, and needs a single read.

use super::CommandEngine;
use crate::budget::MemoryCharge;
use crate::head::{KeyHeadRecord, StringOrCollection};
use crate::placeholder::Placeholder;
use crate::read_cache::ReadCache;
use crate::reply::Reply;
use crate::store::cluster_error_reply;
use crate::unit::{ValidatedCommand, execute_command};
use crate::view::TxnView;
use client::{ClusterTime, Error, Value};
use futures_util::FutureExt;

/// What follows from the read of a key's head.
enum HeadVerdict {
    Reply(Reply),
    /// The head has a deadline.
    NeedsTime(Value),
    /// The command must run in full.
    Undecided,
}

impl CommandEngine {
    /// Executes `GET`s in one database. Returns no reply if memory is short.
    pub(super) async fn execute_gets(&self, gets: &[ValidatedCommand], memory: &MemoryCharge) -> Vec<Reply> {
        let keys = self.store.database_client(gets[0].db);
        let heads = keys.get_many_bounded(gets.iter().map(head_key_of_get)).await;
        if memory.add(heads.iter().flatten().flatten().map(|head| head.bytes.len()).sum()).is_err() {
            return Vec::new();
        }
        let (mut replies, mut unanswered, mut time) = (Vec::with_capacity(gets.len()), Vec::new(), None);
        for (get, head) in gets.iter().zip(heads) {
            let reply = match judge_head(head) {
                HeadVerdict::Reply(reply) => Some(reply),
                HeadVerdict::Undecided => None,
                HeadVerdict::NeedsTime(head) => {
                    let time = match &mut time {
                        Some(time) => time,
                        None => time.insert(Box::pin(keys.time()).await),
                    };
                    match time {
                        Ok(time) => evaluate_get(get, head, *time),
                        Err(error) => Some(cluster_error_reply(error)),
                    }
                }
            };
            unanswered.extend(reply.is_none().then_some(replies.len()));
            replies.push(reply.unwrap_or(Reply::Nothing));
        }
        if !unanswered.is_empty() {
            let commands: Vec<_> = unanswered.iter().map(|index| &gets[*index]).collect();
            for (index, reply) in
                unanswered.into_iter().zip(Box::pin(self.read_concurrently(commands, memory)).await)
            {
                replies[index] = reply;
            }
        }
        replies
    }

    /// Answers those `GET`s of one database that need nothing beyond their heads and a time that is at hand.
    pub(super) async fn answer_gets_from_heads(&self, gets: &[ValidatedCommand]) -> Vec<Option<Reply>> {
        let (keys, mut time) = (self.store.database_client(gets[0].db), None);
        let heads = keys.get_many_bounded(gets.iter().map(head_key_of_get)).await;
        let answer = |(get, head)| match judge_head(head) {
            HeadVerdict::Reply(reply) => Some(reply),
            HeadVerdict::Undecided => None,
            HeadVerdict::NeedsTime(head) => {
                let time = time.get_or_insert_with(|| keys.time().now_or_never()?.ok());
                evaluate_get(get, head, (*time)?)
            }
        };
        gets.iter().zip(heads).map(answer).collect()
    }
}

fn head_key_of_get(get: &ValidatedCommand) -> Vec<u8> {
    get.layout.head_key(&get.arguments()[0])
}

fn judge_head(head: Result<Option<Value>, Error>) -> HeadVerdict {
    match head {
        Err(Error::Rejected { .. }) => HeadVerdict::Undecided,
        Err(error) => HeadVerdict::Reply(cluster_error_reply(&error)),
        Ok(None) => HeadVerdict::Reply(Reply::Nothing),
        Ok(Some(found)) => match KeyHeadRecord::decode(&found.bytes) {
            Some(KeyHeadRecord { expires_at_ms: 0, value: StringOrCollection::Text(text) }) => {
                HeadVerdict::Reply(Reply::Bulk(text))
            }
            Some(KeyHeadRecord { expires_at_ms: 0, .. }) => HeadVerdict::Undecided,
            _ if Placeholder::decode(&found.bytes).is_some() => HeadVerdict::Reply(Reply::Nothing),
            _ => HeadVerdict::NeedsTime(found),
        },
    }
}

/// The reply to a `GET` that found this head; `None` if it needs pages, or has expired by `time`, which is later than the read.
fn evaluate_get(get: &ValidatedCommand, head: Value, time: ClusterTime) -> Option<Reply> {
    let mut known = ReadCache::default();
    known.insert_key((get.db, head_key_of_get(get)), Some(head));
    let mut view = TxnView::new(&known, time);
    execute_command(&mut view, get).filter(|_| view.into_effects().expired.is_empty())
}
