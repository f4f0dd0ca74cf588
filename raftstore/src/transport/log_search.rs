//! Shortens a new leader's search for the end of a follower's log.
//!
//! openraft bisects the whole log, with a round trip for each probe, and commits nothing until it is done: a dozen round trips
//! for a million entries. But a vote names the end of its voter's log, which only this leader or a later one can change. So probes
//! for entries that the voter has are answered here.
//!
//! Such an answer commits nothing, because its entries are of earlier terms (Raft §5.4.2). It must not pass for a sign of life
//! either, which would confirm reads. So the first probe is always sent, and the others are backdated to it.

use super::append::{AppendItem, AppendStreamContext, next_request, start_append_stream};
use crate::locks::lock_mutex;
use crate::types::{AppendEntriesRequest, TypeConfig, VoteRequest, VoteResponse};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use openraft::errors::RPCError;
use proto::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// A node, and the address of its replica.
type Voter = (NodeId, GroupId);

/// What the latest votes for one replica have shown. Its clients share it.
#[derive(Clone, Default)]
pub(crate) struct VoterLogs(Arc<Mutex<BTreeMap<Voter, SharedPrefix>>>);

/// In the election of `term`, the voter's log was the candidate's up to `index`.
#[derive(Clone, Copy)]
struct SharedPrefix {
    term: u64,
    index: u64,
}

/// The search of one leader, in one term, at one follower.
#[derive(Clone, Copy, Default)]
pub(crate) struct LogSearch(SearchPhase);

#[derive(Clone, Copy, Default)]
enum SearchPhase {
    #[default]
    FirstProbe,
    /// The follower has accepted a probe that was sent after this time.
    WithinPrefix(SharedPrefix, Instant),
    Over,
}

impl VoterLogs {
    pub(super) fn record_vote(&self, voter: Voter, request: &VoteRequest, response: &VoteResponse) {
        let Some((own, theirs)) = request.last_log_id.zip(response.last_log_id) else { return };
        // Both logs are then prefixes of that leader's (Raft §5.3).
        if response.vote_granted && own.committed_leader_id() == theirs.committed_leader_id() {
            let (term, index) = (request.vote.leader_id().term, own.index().min(theirs.index()));
            let mut logs = lock_mutex(&self.0);
            logs.retain(|_, prefix| prefix.term >= term);
            logs.insert(voter, SharedPrefix { term, index });
        }
    }
}

impl LogSearch {
    /// As [`start_append_stream`], unless the stream is a probe whose answer `votes` gives.
    pub(super) fn start_stream<'s>(
        &'s mut self,
        (votes, peer): (&'s VoterLogs, NodeId),
        context: AppendStreamContext,
        input: impl Stream<Item = AppendEntriesRequest> + Send + Unpin + 'static,
        timeout: Duration,
    ) -> Result<BoxStream<'s, AppendItem>, RPCError<TypeConfig>> {
        let (phase, voter, began) = (&mut self.0, (peer, context.group), Instant::now());
        let start = move |first: Option<_>, rest| {
            start_append_stream(context, stream::iter(first).chain(rest), timeout)
        };
        match *phase {
            SearchPhase::Over => start(None, input),
            SearchPhase::FirstProbe => Ok(Box::pin(start(None, input)?.inspect(move |reply| {
                if let (SearchPhase::FirstProbe, Ok(Ok(Some(matched)))) = (*phase, reply) {
                    let prefix =
                        lock_mutex(&votes.0).get(&voter).copied().filter(|it| matched.index() < it.index);
                    *phase =
                        prefix.map_or(SearchPhase::Over, |prefix| SearchPhase::WithinPrefix(prefix, began));
                }
            }))),
            SearchPhase::WithinPrefix(prefix, accepted_at) => {
                let replies = async move {
                    let mut input = Some(input);
                    let probe = next_request(&mut input, Some(accepted_at)).await;
                    let Some((probe, rest)) = probe.zip(input) else { return Ok(stream::empty().boxed()) };
                    let last = probe.entries.last().map(|entry| entry.log_id);
                    if probe.vote.leader_id().term == prefix.term
                        && last.is_some_and(|it| it.index() <= prefix.index)
                    {
                        return Ok(stream::iter([Ok(Ok(last))]).boxed());
                    }
                    *phase = SearchPhase::Over;
                    start(Some(probe), rest)
                };
                Ok(Box::pin(stream::once(replies).try_flatten()))
            }
        }
    }
}
