//! Forwards items to the node that leads their group.

use super::{Router, envelope};
use crate::encoded::{self, Encoded};
use crate::refusal::{lost, not_leader, unanswered};
use crate::replica::Replica;
use crate::request::{ITEMS_MAX, RequestOptions, Routed};
use crate::routing::routes::Routes;
use crate::stages::{self, Stage};
use futures_util::future::join_all;
use proto::{BatchRequest, ClusterMap, Code, Consistency, FailureOutcome, GroupId, Item, NodeId};
use raftstore::{CallError, CallRejection};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long past its deadline a forwarded batch is awaited: the leader's reply at the deadline says which writes were
/// confirmed, while a timeout says nothing.
const HOP_GRACE: Duration = Duration::from_millis(100);

/// How often a forwarded batch that has no answer checks whether its node still leads.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The most nodes that the router asks in turn for a group's leader.
const ASKED_MAX: usize = 5;

impl Router {
    /// Forwards items to their group's leader: first to `first`, the last known one, then after a redirect to the named
    /// leader or to other members. No node is asked twice.
    pub(super) async fn ask(
        &self,
        map: &ClusterMap,
        group: GroupId,
        mut first: Option<(NodeId, String)>,
        items: &[&Item<'_>],
        terms: RequestOptions<'_>,
    ) -> Routed {
        let terms = terms.for_leader();
        let mut asked = BTreeSet::from([self.host.node()]);
        let mut all = Routed::refused(items, |_| not_leader(group, None));
        let mut open: Vec<usize> = (0..items.len()).collect();
        while asked.len() <= ASKED_MAX && !terms.left().is_zero() {
            let first = first.take().filter(|(leader, _)| !self.routes.is_doubted(group, *leader));
            let (leader, address) = match first {
                Some((leader, address)) => (leader, Some(address)),
                None => match self.routes.next_to_ask(map, group, &asked) {
                    Some(leader) => (leader, Routes::peer_of(map, leader)),
                    None => break,
                },
            };
            asked.insert(leader);
            let Some(address) = address else { continue };
            let of: Vec<&Item<'_>> = open.iter().map(|&at| items[at]).collect();
            let (routed, word) = self.there(group, leader, &address, &of, terms).await;
            all.lag = all.lag.max(routed.lag);
            // The leader may have become suspect meanwhile, because it did not answer one part.
            if word == Word::Leads {
                self.routes.led_by(group, leader);
            }
            let mut declined = Vec::new();
            for (at, answer) in open.into_iter().zip(routed.answers) {
                if let Some(code) = led_elsewhere(&answer) {
                    self.routes.learn(group, &code);
                    declined.push(at);
                }
                all.answers[at] = answer;
            }
            open = declined;
            if open.is_empty() {
                break;
            }
        }
        all
    }

    /// Sends items to one node in as many messages as they need; returns the replies and what they show about its
    /// leadership.
    async fn there(
        &self,
        group: GroupId,
        leader: NodeId,
        address: &str,
        items: &[&Item<'_>],
        terms: RequestOptions<'_>,
    ) -> (Routed, Word) {
        let messages = messages(items, self.payload_bytes_max);
        if let [all] = messages[..] {
            return self.sent(group, leader, address, all, terms).await;
        }
        let sent = messages.iter().map(|items| self.sent(group, leader, address, items, terms));
        let mut routed = Routed { answers: Vec::with_capacity(items.len()), lag: Duration::ZERO };
        let mut last = Word::Nothing;
        for (part, word) in join_all(sent).await {
            routed.answers.extend(part.answers);
            routed.lag = routed.lag.max(part.lag);
            last = last.max(word);
        }
        (routed, last)
    }

    /// Sends one message and returns its replies. A node that does not answer becomes suspect at once: other parts may wait
    /// until the batch's deadline, and the caller may leave before that.
    async fn sent(
        &self,
        group: GroupId,
        leader: NodeId,
        address: &str,
        items: &[&Item<'_>],
        terms: RequestOptions<'_>,
    ) -> (Routed, Word) {
        let left = terms.left();
        let request = BatchRequest {
            deadline_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
            consistency: terms.consistency,
            request_id: terms.request_id,
            items: items.iter().map(|&item| item.clone()).collect(),
        };
        let (service, body) = envelope::encode(terms.author, terms.space, group, &proto::encode(&request));
        let (began, time) = (Instant::now(), left + HOP_GRACE);
        let call = async {
            match stages::ask_other_node(group, leader) {
                None => self.host.call(leader, address, service, body, time).await,
                // Rare, so it is kept out of every request's future.
                Some(mut span) => {
                    let called = self.call_traced((leader, address), (service, body), time, &span);
                    let called = Box::pin(called).await;
                    called.inspect_err(|error| span.fail(error.to_string()))
                }
            }
        };
        let called = tokio::select! {
            biased;
            called = call => called,
            successor = self.successor_of(group, leader) => {
                Err(CallError::MaybeDelivered(format!("no answer, and {successor} leads now")))
            }
        };
        stages::note(Stage::OtherNode, began.elapsed());
        let (routed, word) = match called {
            Ok(reply) => {
                let routed = match encoded::split(&reply, items.len()) {
                    Some((answers, lag)) => Routed { answers, lag },
                    None => {
                        let why = || format!("leader {leader}: reply is malformed");
                        Routed::refused(items, |item| lost(item, why()))
                    }
                };
                let words = items.iter().zip(&routed.answers);
                let last = words.map(|(item, answer)| word(item, answer, terms.consistency)).max();
                (routed, last.unwrap_or(Word::Nothing))
            }
            Err(error) => {
                let is_full = matches!(error, CallError::Refused(CallRejection::Overloaded(_)));
                let word = if is_full { Word::Nothing } else { Word::Silence };
                (Routed::refused(items, |item| unanswered(leader, item, &error)), word)
            }
        };
        if word == Word::Silence {
            self.routes.doubt(group, leader);
        }
        (routed, word)
    }

    /// Resolves with the node that has replaced `former` as leader of `group`, according to the local replica. It takes two
    /// consecutive checks, so that a responsive former leader has time to report each write's outcome.
    async fn successor_of(&self, group: GroupId, former: NodeId) -> NodeId {
        let mut was_replaced = false;
        loop {
            sleep(LEADER_CHECK_INTERVAL).await;
            let is_in_touch =
                |replica: &Arc<Replica>| replica.group.lag().is_some_and(|lag| lag <= self.touch_max / 2);
            let leader =
                self.replica_of(group).filter(is_in_touch).and_then(|replica| replica.group.leader());
            match leader.filter(|leader| *leader != former) {
                Some(successor) if was_replaced => return successor,
                successor => was_replaced = successor.is_some(),
            }
        }
    }
}

/// What a reply shows about its sender's leadership; among several, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Word {
    Nothing,
    /// The node may only believe that it leads.
    Silence,
    /// A quorum has confirmed it.
    Leads,
}

fn word(item: &Item<'_>, answer: &Encoded, consistency: Consistency) -> Word {
    let is_confirmed = consistency == Consistency::Linearizable || !item.operation.is_read();
    let Some(refusal) = answer.refusal() else {
        return if is_confirmed { Word::Leads } else { Word::Nothing };
    };
    match refusal.code {
        _ if refusal.outcome == FailureOutcome::Unknown => Word::Silence,
        Code::Timeout => Word::Silence,
        // Only the machine returns these.
        Code::NotFound
        | Code::VersionMismatch { .. }
        | Code::SessionExpired
        | Code::SequenceOutOfWindow
        | Code::IdempotencyKeyReused
            if is_confirmed =>
        {
            Word::Leads
        }
        _ => Word::Nothing,
    }
}

/// The error code, if the node does not lead the group or was not reached, so that another may answer.
fn led_elsewhere(answer: &Encoded) -> Option<Code> {
    let refusal = answer.refusal().filter(|error| error.outcome == FailureOutcome::None)?;
    let declines = matches!(refusal.code, Code::NotLeader { .. } | Code::NoLeader | Code::Unavailable);
    declines.then_some(refusal.code)
}

/// Cuts items into messages of at most `bytes_max` of keys and values; a larger item travels alone.
fn messages<'i, 'a>(items: &'i [&'a Item<'a>], bytes_max: usize) -> Vec<&'i [&'a Item<'a>]> {
    let mut messages = Vec::with_capacity(1);
    let (mut from, mut bytes) = (0, 0);
    for (at, item) in items.iter().enumerate() {
        let more = item.operation.payload_bytes();
        if at > from && (bytes + more > bytes_max || at - from == ITEMS_MAX) {
            messages.push(&items[from..at]);
            (from, bytes) = (at, 0);
        }
        bytes += more;
    }
    messages.push(&items[from..]);
    messages
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::FRAME_ROOM;
    use proto::{
        ClientId, Error, Operation, Reply, Sequence, SessionStamp, SpaceId, Version, WritePrecondition,
    };

    fn put(value: &[u8]) -> Item<'_> {
        let most = u64::MAX;
        let stamp = SessionStamp {
            client: ClientId(u128::MAX),
            sequence: Sequence(most),
            lowest_open: Sequence(most),
        };
        Item {
            stamp: Some(stamp),
            operation: Operation::Put { key: b"key", value, expect: WritePrecondition::Any },
        }
    }

    /// Items keep their order across messages, none of which is empty or over its byte or item limit.
    #[test]
    fn large_batches_travel_in_parts() {
        let value = [0; 100];
        let [small, large] = [put(b""), put(&value)];
        let lengths = |items: &[&Item<'_>], bytes_max| -> Vec<usize> {
            let messages = messages(items, bytes_max);
            assert_eq!(messages.concat(), items);
            messages.iter().map(|items| items.len()).collect()
        };
        assert_eq!(lengths(&[&small, &large, &small], 1_000), [3]);
        assert_eq!(lengths(&[&small, &large, &small], 106), [2, 1]);
        assert_eq!(lengths(&[&small, &large, &small], 50), [1, 1, 1]);
        let many = vec![&small; 2 * ITEMS_MAX + 1];
        assert_eq!(lengths(&many, 1 << 20), [ITEMS_MAX, ITEMS_MAX, 1]);
    }

    /// A full message of the smallest items fits the overhead that frames reserve beside keys and values.
    #[test]
    fn full_messages_fit_their_frame() {
        let item = put(b"");
        let items = vec![item; ITEMS_MAX];
        let request = BatchRequest {
            deadline_ms: u32::MAX,
            consistency: Consistency::Stale { lag_ms_max: Some(u64::MAX) },
            request_id: u128::MAX,
            items,
        };
        let (_, message) = envelope::encode(None, SpaceId::DEFAULT, GroupId(1), &proto::encode(&request));
        assert!(message.len() + 64 <= FRAME_ROOM);
    }

    /// Only what a quorum has confirmed shows that a node leads; one that was silent is not remembered as a leader.
    #[test]
    fn leaders_are_known_by_their_answers() {
        let read = Item { stamp: None, operation: Operation::Get { key: b"key" } };
        let of =
            |item: &Item<'_>, error: Error, consistency| word(item, &Encoded::refused(error), consistency);
        let (now, stale) = (Consistency::Linearizable, Consistency::Stale { lag_ms_max: None });
        let deleted = Encoded::of(&Ok(Reply::Deleted { revision: Default::default() }));
        assert_eq!(word(&put(b""), &deleted, stale), Word::Leads);
        assert_eq!((word(&read, &deleted, now), word(&read, &deleted, stale)), (Word::Leads, Word::Nothing));
        let mismatch = Code::VersionMismatch { current: Version(7) };
        assert_eq!(of(&put(b""), Error::new(mismatch, ""), now), Word::Leads);
        assert_eq!(of(&read, Error::new(Code::NotFound, ""), now), Word::Leads);
        assert_eq!(of(&read, Error::new(Code::NotFound, ""), stale), Word::Nothing);
        for silent in [Error::unknown(Code::Timeout, ""), Error::unknown(Code::Unavailable, "")] {
            assert_eq!(of(&put(b""), silent, now), Word::Silence);
        }
        assert_eq!(of(&read, Error::new(Code::Timeout, ""), now), Word::Silence);
        assert_eq!(of(&put(b""), Error::new(Code::Overloaded, ""), now), Word::Nothing);
        assert!(Word::Leads > Word::Silence && Word::Silence > Word::Nothing);
    }

    /// Only items that certainly had no effect are sent to another node.
    #[test]
    fn others_are_asked_where_nothing_was_done() {
        let group = GroupId(1);
        let code = |error: Error| led_elsewhere(&Encoded::refused(error));
        let hint = Code::NotLeader { group, leader: Some(NodeId(2)) };
        assert_eq!(code(Error::new(hint.clone(), "")), Some(hint));
        assert_eq!(code(Error::new(Code::NoLeader, "")), Some(Code::NoLeader));
        assert_eq!(code(Error::new(Code::Unavailable, "")), Some(Code::Unavailable));
        assert_eq!(code(Error::unknown(Code::Unavailable, "")), None);
        assert_eq!(code(Error::new(Code::NotFound, "")), None);
    }
}
