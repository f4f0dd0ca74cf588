//! Clients that send requests in any order, while time passes and the coordinator fails. The harness keeps what a driver would
//! have stored, and checks every reply against it.

use super::tests::{REBALANCE_MS, SESSION_MS, SETTINGS, first_join, protocols};
use super::*;
use common::btree::CollectBTree;
use proptest::prelude::*;

const CLIENTS: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Step {
    Join {
        client: usize,
        metadata: u8,
    },
    Sync(usize),
    Heartbeat(usize),
    Commit(usize),
    Leave(usize),
    /// The client restarts, and forgets its id.
    Restart(usize),
    Wait(u64),
    FailOver,
}

fn steps() -> impl Strategy<Value = Step> {
    let client = || 0..CLIENTS;
    prop_oneof![
        8 => (client(), 0..3_u8).prop_map(|(client, metadata)| Step::Join { client, metadata }),
        6 => client().prop_map(Step::Sync),
        2 => client().prop_map(Step::Heartbeat),
        2 => client().prop_map(Step::Commit),
        1 => client().prop_map(Step::Leave),
        1 => client().prop_map(Step::Restart),
        3 => prop_oneof![Just(100), 0..SESSION_MS, Just(REBALANCE_MS)].prop_map(Step::Wait),
        1 => Just(Step::FailOver),
    ]
}

struct Harness {
    group: Group,
    stored: (GroupSummary, Vec<MemberRecord>),
    now_ms: u64,
    last_ticket: u64,
    /// Client 0 and 1 are static; client 2 speaks an old version.
    clients: Vec<ClaimedMemberIdentity>,
    /// The client and the new member id of each unanswered request.
    waiting: BTreeMap<ReplyTicket, (usize, String)>,
}

impl Harness {
    fn new() -> Self {
        let client = |index: usize| ClaimedMemberIdentity {
            member_id: String::new(),
            instance_id: (index < 2).then(|| index.to_string()),
            generation: -1,
        };
        Self {
            group: Group::restore(
                GroupSettings { max_size: 8, ..SETTINGS },
                GroupSummary::default(),
                Vec::new(),
                0,
            ),
            stored: Default::default(),
            now_ms: 0,
            last_ticket: 0,
            clients: (0..CLIENTS).map(client).collect(),
            waiting: BTreeMap::new(),
        }
    }

    fn ticket(&mut self, client: usize) -> (ReplyTicket, String) {
        self.last_ticket += 1;
        let (ticket, id) = (ReplyTicket(self.last_ticket), format!("m{}", self.last_ticket));
        self.waiting.insert(ticket, (client, id.clone()));
        (ticket, id)
    }

    fn run(&mut self, step: Step) {
        match step {
            Step::Join { client, metadata } => {
                let ((ticket, id), claim) = (self.ticket(client), self.clients[client].clone());
                let names: &[&str] = if metadata == 2 { &["sticky", "range"] } else { &["range"] };
                let request = JoinRequest {
                    member_id: claim.member_id,
                    instance_id: claim.instance_id,
                    learns_id_first: client != 2,
                    protocols: protocols(names, &[metadata]),
                    ..first_join(&id)
                };
                self.group.join(ticket, request, self.now_ms);
            }
            Step::Sync(client) => {
                let ((ticket, _), claim) = (self.ticket(client), self.clients[client].clone());
                let assignment =
                    |id: &String| (id.clone(), format!("{id} in {}", claim.generation).into_bytes());
                let assignments = self.group.members.keys().map(assignment).collect();
                self.group.sync(
                    ticket,
                    SyncRequest { claim, protocol_type: None, protocol: None, assignments },
                    self.now_ms,
                );
            }
            Step::Heartbeat(client) => {
                if self.group.heartbeat(&self.clients[client], self.now_ms).is_ok() {
                    self.stored_member(&self.clients[client]);
                }
                assert!(!self.group.effects.must_store, "a heartbeat stores nothing");
            }
            Step::Commit(client) => {
                let claim = &self.clients[client];
                if self.group.admit_commit(claim, BTreeSet::new(), false, self.now_ms).is_ok() {
                    assert!(self.stored.1.is_empty() || self.stored_member(claim).id == claim.member_id);
                }
            }
            Step::Leave(client) => {
                drop(self.group.leave(&[(self.clients[client].member_id.clone(), None)], self.now_ms))
            }
            Step::Restart(client) => self.clients[client].member_id.clear(),
            Step::Wait(ms) => self.now_ms += ms,
            Step::FailOver => {
                let (summary, members) = self.stored.clone();
                self.group = Group::restore(self.group.settings, summary, members, self.now_ms);
                self.waiting.clear();
            }
        }
        self.group.expire(self.now_ms);
        self.perform_effects();
        self.check_invariants();
    }

    fn stored_member(&self, claim: &ClaimedMemberIdentity) -> &MemberRecord {
        assert_eq!(claim.generation, self.stored.0.generation, "an accepted generation is the stored one");
        self.stored
            .1
            .iter()
            .find(|member| member.id == claim.member_id)
            .expect("an accepted member is stored")
    }

    fn perform_effects(&mut self) {
        let effects = self.group.take_effects();
        if effects.must_store {
            let stored = self.group.stored_form();
            assert!(stored.0.generation >= self.stored.0.generation);
            self.stored = stored;
        }
        for (ticket, reply) in effects.joins {
            let (client, unused_id) = self.waiting.remove(&ticket).expect("a ticket gets one reply");
            match reply {
                Ok(joined) => {
                    (self.clients[client].member_id, self.clients[client].generation) =
                        (joined.member_id, joined.generation);
                    assert!(self.stored_member(&self.clients[client]).metadata(&joined.protocol).is_some());
                }
                Err(ErrorCode::MemberIdRequired) => self.clients[client].member_id = unused_id,
                Err(ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId) => {
                    self.clients[client].member_id.clear()
                }
                Err(_) => {}
            }
        }
        for (ticket, reply) in effects.syncs {
            self.waiting.remove(&ticket).expect("a ticket gets one reply");
            if let Ok(assigned) = reply {
                assert!(
                    assigned.assignment.ends_with(format!(" in {}", self.stored.0.generation).as_bytes())
                );
                assert!(self.stored.1.iter().any(|member| member.assignment == assigned.assignment));
            }
        }
    }

    fn check_invariants(&self) {
        let (group, members) = (&self.group, || self.group.members.values());
        let held =
            members().flat_map(|member| [member.waiting_join, member.waiting_sync]).flatten().collect_set();
        assert!(held.iter().eq(self.waiting.keys()), "no request is forgotten");
        assert_eq!(group.summary.state == GroupState::Empty, group.members.is_empty());
        assert_eq!(group.summary.generation, self.stored.0.generation);
        assert!(
            group
                .next_deadline_ms()
                .map_or(group.members.is_empty(), |deadline_ms| deadline_ms > self.now_ms)
        );
        let instances: Vec<_> = group.members().filter_map(|member| member.instance_id.as_ref()).collect();
        assert_eq!(instances.len(), instances.iter().collect_set().len());
        if group.summary.state == GroupState::PreparingRebalance && group.initial_delay_end_ms.is_none() {
            assert!(
                members().any(|member| member.waiting_join.is_none()),
                "a rebalance ends with the last join"
            );
        }
    }

    /// All clients follow the protocol, while those that have gone time out.
    fn settle(&mut self) {
        for _ in 0..2 * (REBALANCE_MS + SESSION_MS) / 1000 {
            for client in 0..CLIENTS {
                if self.waiting.values().all(|(each, _)| *each != client) {
                    let is_current = self.group.heartbeat(&self.clients[client], self.now_ms).is_ok();
                    self.run(if is_current {
                        Step::Sync(client)
                    } else {
                        Step::Join { client, metadata: 0 }
                    });
                }
            }
            self.run(Step::Wait(1000));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// Members learn only what is stored, and from any state, the group becomes stable with exactly its live clients.
    #[test]
    fn groups_are_safe_and_converge(steps in prop::collection::vec(steps(), 0..120)) {
        let mut harness = Harness::new();
        steps.into_iter().for_each(|step| harness.run(step));
        harness.settle();
        prop_assert_eq!((harness.stored.0.state, harness.stored.1.len()), (GroupState::Stable, CLIENTS));
        harness.clients.iter().for_each(|claim| assert!(!harness.stored_member(claim).assignment.is_empty()));
    }
}
