//! Scenarios of the group protocol. Every member is named by its id, and subscribes to the topic `t`.

use super::*;
use crate::group::record::MemberProtocol;
use crate::group::subscription::CONSUMER;
use ErrorCode::{
    FencedInstanceId, GroupMaxSizeReached, IllegalGeneration, InconsistentGroupProtocol,
    InvalidSessionTimeout, MemberIdRequired, RebalanceInProgress, UnknownMemberId, UnknownServerError,
};

pub(in crate::group) const SETTINGS: GroupSettings = GroupSettings {
    initial_rebalance_delay_ms: 100,
    min_session_timeout_ms: 1000,
    max_size: 4,
    consumer_session_timeout_ms: SESSION_MS as u32,
    consumer_heartbeat_interval_ms: 1000,
    offsets_retention_ms: 0,
};
pub(in crate::group) const SESSION_MS: u64 = 10_000;
pub(super) const REBALANCE_MS: u64 = 30_000;

pub(super) fn protocols(names: &[&str], user_data: &[u8]) -> Vec<MemberProtocol> {
    let metadata = [b"\0\0\0\0\0\x01\0\x01t", user_data].concat();
    names.iter().map(|name| MemberProtocol { name: (*name).into(), metadata: metadata.clone() }).collect()
}

/// The first request of a member, which gets the id `id`.
pub(in crate::group) fn first_join(id: &str) -> JoinRequest {
    JoinRequest {
        member_id: String::new(),
        unused_member_id: id.into(),
        learns_id_first: false,
        instance_id: None,
        client_id: "client".into(),
        client_host: "/127.0.0.1".into(),
        session_timeout_ms: SESSION_MS as i32,
        rebalance_timeout_ms: REBALANCE_MS as i32,
        protocol_type: CONSUMER.into(),
        protocols: protocols(&["range"], b""),
    }
}

fn rejoin(id: &str) -> JoinRequest {
    JoinRequest { member_id: id.into(), ..first_join("unused") }
}

fn static_join(instance: &str, id: &str) -> JoinRequest {
    JoinRequest { instance_id: Some(instance.into()), learns_id_first: true, ..first_join(id) }
}

fn claim(id: &str, generation: i32) -> ClaimedMemberIdentity {
    ClaimedMemberIdentity { member_id: id.into(), instance_id: None, generation }
}

struct Scenario {
    group: Group,
    now_ms: u64,
}

impl Scenario {
    fn new() -> Self {
        Self { group: Group::restore(SETTINGS, GroupSummary::default(), Vec::new(), 0), now_ms: 0 }
    }

    /// Generation 1, led by the member with the lowest id. Each member's assignment is its id.
    fn stable(joins: impl IntoIterator<Item = JoinRequest>) -> Self {
        let mut scenario = Self::new();
        joins.into_iter().for_each(|join| drop(scenario.join(join)));
        let leader = scenario.wait(100).joins.remove(0).1.unwrap().leader;
        assert!(scenario.sync(&leader).must_store);
        assert_eq!(scenario.status(), (GroupState::Stable, 1));
        scenario
    }

    fn status(&self) -> (GroupState, i32) {
        (self.group.summary.state, self.group.summary.generation)
    }

    fn join(&mut self, request: JoinRequest) -> GroupEffects {
        self.group.join(ReplyTicket(0), request, self.now_ms);
        self.group.take_effects()
    }

    fn refusal(&mut self, request: JoinRequest) -> ErrorCode {
        self.join(request).joins.remove(0).1.unwrap_err()
    }

    fn sync(&mut self, id: &str) -> GroupEffects {
        let assignments = self.group.members.keys().map(|id| (id.clone(), id.clone().into_bytes())).collect();
        self.sync_with(id, assignments)
    }

    fn sync_with(&mut self, id: &str, assignments: BTreeMap<String, Vec<u8>>) -> GroupEffects {
        let claim = claim(id, self.status().1);
        let request = SyncRequest { claim, protocol_type: None, protocol: None, assignments };
        self.group.sync(ReplyTicket(id.as_bytes()[0].into()), request, self.now_ms);
        self.group.take_effects()
    }

    fn heartbeat(&mut self, id: &str) -> Result<(), ErrorCode> {
        self.group.heartbeat(&claim(id, self.status().1), self.now_ms)
    }

    fn commit(&mut self, claim: &ClaimedMemberIdentity, is_transactional: bool) -> Result<(), ErrorCode> {
        self.group.admit_commit(claim, ["t".to_owned()].into(), is_transactional, self.now_ms)
    }

    fn wait(&mut self, ms: u64) -> GroupEffects {
        self.now_ms += ms;
        self.group.expire(self.now_ms);
        self.group.take_effects()
    }

    /// Lets time pass while `alive` sends heartbeats; returns the evicted members.
    fn wait_with(&mut self, alive: &str, ms: u64) -> Vec<String> {
        let second = |_| {
            assert!(matches!(self.heartbeat(alive), Ok(()) | Err(RebalanceInProgress)));
            self.wait(1000).evicted
        };
        (0..ms / 1000).flat_map(second).collect()
    }

    fn fail_over(&mut self) {
        let (summary, members) = self.group.stored_form();
        self.group = Group::restore(SETTINGS, summary, members, self.now_ms);
    }
}

fn generations(effects: &GroupEffects) -> Vec<Result<i32, ErrorCode>> {
    effects
        .joins
        .iter()
        .map(|(_, reply)| reply.as_ref().map(|joined| joined.generation).map_err(|code| *code))
        .collect()
}

fn assignments(effects: GroupEffects) -> Vec<Result<Vec<u8>, ErrorCode>> {
    effects.syncs.into_iter().map(|(_, reply)| reply.map(|assigned| assigned.assignment)).collect()
}

/// Members that start together share one generation, and only the leader sees the others.
#[test]
fn the_first_rebalance_waits_for_more_members() {
    let mut s = Scenario::new();
    s.join(first_join("a"));
    s.wait(99);
    s.join(first_join("b"));
    assert!(s.wait(99).joins.is_empty());
    let effects = s.wait(1);
    assert!(effects.must_store);
    let seen: Vec<_> = effects.joins.iter().map(|(_, reply)| reply.as_ref().unwrap().members.len()).collect();
    assert_eq!(seen, [2, 0]);
    assert_eq!(assignments(s.sync("b")), []);
    assert_eq!(assignments(s.sync("a")), [Ok(b"a".to_vec()), Ok(b"b".to_vec())]);
}

/// An id that was handed out takes a place until it expires, but holds up no rebalance.
#[test]
fn members_learn_their_id_first() {
    let mut s = Scenario::new();
    for id in ["a", "b", "c", "d"] {
        assert_eq!(s.refusal(JoinRequest { learns_id_first: true, ..first_join(id) }), MemberIdRequired);
    }
    assert_eq!(s.refusal(first_join("e")), GroupMaxSizeReached);
    s.join(rejoin("a"));
    assert_eq!(generations(&s.wait(100)), [Ok(1)]);
    s.wait(SESSION_MS);
    assert_eq!(s.refusal(rejoin("b")), UnknownMemberId);
    assert_eq!(s.group.next_deadline_ms(), None);
}

/// A later rebalance ends with the last join. Members commit until then, but not between join and sync.
#[test]
fn a_rebalance_ends_when_all_have_joined() {
    let mut s = Scenario::stable([first_join("b"), first_join("c")]);
    assert!(!s.join(first_join("a")).must_store);
    assert_eq!(s.heartbeat("b"), Err(RebalanceInProgress));
    assert_eq!(s.commit(&claim("b", 1), false), Ok(()));
    s.join(rejoin("b"));
    assert_eq!(generations(&s.join(rejoin("c"))), [Ok(2); 3]);
    assert_eq!(s.group.summary.leader.as_deref(), Some("b"));
    assert_eq!(s.commit(&claim("b", 1), false), Err(IllegalGeneration));
    assert_eq!(s.commit(&claim("b", 2), false), Err(RebalanceInProgress));
    assert_eq!((s.commit(&claim("b", 2), true), s.heartbeat("b")), (Ok(()), Ok(())));
}

/// A follower that repeats its join disturbs nobody. One that has given up partitions, and the leader, start a rebalance.
#[test]
fn only_changes_start_a_rebalance() {
    let mut s = Scenario::stable([first_join("a"), first_join("b")]);
    assert_eq!(generations(&s.join(rejoin("b"))), [Ok(1)]);
    assert_eq!(assignments(s.sync("b")), [Ok(b"b".to_vec())]);
    s.join(JoinRequest { protocols: protocols(&["range"], b"owns less"), ..rejoin("b") });
    assert_eq!(generations(&s.join(rejoin("a"))), [Ok(2); 2]);
    s.sync("a");
    s.join(rejoin("a"));
    assert_eq!(s.status(), (GroupState::PreparingRebalance, 2));
}

/// The majority's favourite wins among the protocols that all support.
#[test]
fn members_vote_for_a_protocol() {
    let with = |id, names: &[&str]| JoinRequest { protocols: protocols(names, b""), ..first_join(id) };
    let mut s = Scenario::stable([
        with("a", &["x", "y", "z"]),
        with("b", &["w", "y", "x"]),
        with("c", &["z", "y", "x"]),
    ]);
    assert_eq!(s.group.summary.protocol.as_deref(), Some("y"));
    assert_eq!(s.refusal(with("d", &["z"])), InconsistentGroupProtocol);
    assert_eq!(s.refusal(with("d", &[])), InconsistentGroupProtocol);
    assert_eq!(
        s.refusal(JoinRequest { protocol_type: "connect".into(), ..with("d", &["y"]) }),
        InconsistentGroupProtocol
    );
    assert_eq!(s.status(), (GroupState::Stable, 1));
}

/// Session timeouts have limits, and a rebalance timeout of -1 does not evict everybody at once.
#[test]
fn timeouts_are_checked() {
    let mut s = Scenario::stable([JoinRequest { rebalance_timeout_ms: -1, ..first_join("a") }]);
    for session_timeout_ms in [-1, 0, 999, 1_800_001] {
        assert_eq!(s.refusal(JoinRequest { session_timeout_ms, ..first_join("b") }), InvalidSessionTimeout);
    }
    s.join(JoinRequest { rebalance_timeout_ms: -1, ..first_join("b") });
    assert!(s.wait_with("a", SESSION_MS - 1000).is_empty());
    assert_eq!(s.wait_with("a", 1000), ["a"]);
    assert_eq!(s.status(), (GroupState::CompletingRebalance, 2));
}

/// Heartbeats keep a member and store nothing; the last member's end empties the group.
#[test]
fn silent_members_are_evicted() {
    let mut s = Scenario::stable([first_join("a"), first_join("b")]);
    assert_eq!(s.heartbeat("a"), Ok(()));
    assert!(!s.wait(0).must_store);
    assert_eq!(s.wait_with("a", SESSION_MS), ["b"]);
    assert_eq!(s.commit(&claim("b", 1), false), Err(UnknownMemberId));
    assert!(s.wait(SESSION_MS).must_store);
    assert_eq!(s.status(), (GroupState::Empty, 2));
    assert_eq!(s.group.summary.topics, ["t".to_owned()].into());
}

/// A leader that sends heartbeats but no assignments does not block its group for ever.
#[test]
fn a_leader_must_sync_in_time() {
    let mut s = Scenario::new();
    s.join(first_join("a"));
    s.join(first_join("b"));
    s.wait(100);
    s.sync("b");
    assert_eq!(s.wait_with("a", REBALANCE_MS), ["a"]);
    assert_eq!(generations(&s.join(rejoin("b"))), [Ok(2)]);
}

/// A restarted static member gets its assignment without a rebalance, and its earlier process is fenced.
#[test]
fn static_members_restart_unnoticed() {
    let mut s = Scenario::stable([static_join("one", "a"), static_join("two", "b")]);
    let mut effects = s.join(static_join("one", "c"));
    let joined = effects.joins.remove(0).1.unwrap();
    assert!(effects.must_store && joined.leader != "c" && joined.generation == 1);
    assert_eq!(assignments(s.sync("c")), [Ok(b"a".to_vec())]);
    let zombie = ClaimedMemberIdentity { instance_id: Some("one".into()), ..claim("a", 1) };
    assert_eq!(s.commit(&zombie, false), Err(FencedInstanceId));
    assert_eq!(s.heartbeat("b"), Ok(()));

    let other_topic =
        vec![MemberProtocol { name: "range".into(), metadata: b"\0\0\0\0\0\x01\0\x01u".to_vec() }];
    s.join(JoinRequest { protocols: other_topic, ..static_join("two", "d") });
    assert_eq!(s.status(), (GroupState::PreparingRebalance, 1));
    let leaving = [(String::new(), Some("one".into())), ("b".into(), Some("two".into())), ("x".into(), None)];
    assert_eq!(s.group.leave(&leaving, s.now_ms), [Ok(()), Err(FencedInstanceId), Err(UnknownMemberId)]);
    assert_eq!(s.status(), (GroupState::CompletingRebalance, 2));
    assert_eq!(s.group.summary.topics, ["u".to_owned()].into());
}

/// A static member that misses a rebalance stays in the group, but does not lead it.
#[test]
fn static_members_outlast_a_rebalance() {
    let mut s = Scenario::stable([JoinRequest { session_timeout_ms: 60_000, ..static_join("one", "a") }]);
    s.join(first_join("b"));
    let joined = s.wait(REBALANCE_MS).joins.remove(0).1.unwrap();
    assert_eq!((joined.leader.as_str(), joined.members.len()), ("b", 2));
}

/// Another coordinator, or this one after a pause, continues the generation with full session timeouts.
#[test]
fn a_new_coordinator_continues() {
    let mut s = Scenario::stable([first_join("a"), first_join("b")]);
    s.wait(SESSION_MS - 1);
    s.join(first_join("c"));
    s.group.restart_timeouts(s.now_ms);
    assert!(s.wait(SESSION_MS - 1).evicted.is_empty());

    let mut s = Scenario::stable([first_join("a"), first_join("b")]);
    s.wait(SESSION_MS - 1);
    s.fail_over();
    assert!(s.wait(SESSION_MS - 1).evicted.is_empty());
    assert_eq!((s.heartbeat("a"), s.commit(&claim("a", 1), false)), (Ok(()), Ok(())));
    assert_eq!(assignments(s.sync("b")), [Ok(b"b".to_vec())]);
}

/// Outsiders commit only to an empty group, except in transactions of old clients.
#[test]
fn commits_without_membership() {
    let (mut s, outsider) = (Scenario::new(), claim("", -1));
    assert_eq!(s.commit(&claim("a", 1), false), Err(IllegalGeneration));
    for must_store in [true, false] {
        assert_eq!(s.commit(&outsider, false), Ok(()));
        assert_eq!(s.wait(0).must_store, must_store);
    }
    let mut s = Scenario::stable([first_join("a")]);
    assert_eq!((s.commit(&outsider, false), s.commit(&outsider, true)), (Err(UnknownMemberId), Ok(())));
    assert_eq!(s.commit(&claim("a", 0), true), Err(IllegalGeneration));
}

/// Neither 10,000 members nor large metadata or assignments make a group that cannot be stored.
#[test]
fn groups_are_bounded() {
    let mut s = Scenario::new();
    let refused = (0..10_000).flat_map(|id| generations(&s.join(first_join(&id.to_string()))));
    assert_eq!(refused.collect::<Vec<_>>(), [Err(GroupMaxSizeReached); 9996]);

    let large = |id| JoinRequest { protocols: protocols(&["range"], &vec![0; 400 << 10]), ..first_join(id) };
    let mut s = Scenario::stable([large("a"), first_join("b")]);
    assert_eq!(s.refusal(large("c")), GroupMaxSizeReached);
    s.join(JoinRequest { member_id: "a".into(), ..large("") });
    s.join(rejoin("b"));
    s.sync("b");
    let effects = s.sync_with("a", [("b".to_owned(), vec![0; 600 << 10])].into());
    assert_eq!(assignments(effects), [Err(UnknownServerError), Err(RebalanceInProgress)]);
    assert!(s.group.fits_record());
}
