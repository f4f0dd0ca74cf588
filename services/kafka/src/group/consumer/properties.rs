//! Seeded runs of model clients of both protocols, with lost replies, repeated requests, crashes, failovers and changing topics.

use super::tests::{claim, join};
use super::*;
use crate::group::machine::tests::{SETTINGS, first_join};
use crate::group::machine::{JoinRequest, SyncRequest};
use crate::group::protocols::GroupMachine;
use crate::group::record::{Assignor, GroupRecord, MemberProtocol, PartitionId, TopicMetadata};
use crate::group::subscription::{encode_assignment, encode_subscription};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// Client 0 is static. Those from `FIRST_CLASSIC` on start as a classic group on `t`, one cooperative and one eager.
const CLIENTS: usize = 5;
const FIRST_CLASSIC: usize = 3;
const EAGER: usize = 4;
const ROOMY: GroupSettings = GroupSettings { max_size: 1000, ..SETTINGS };

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The client sends its next request; the reply is lost if the flag is set.
    Send(usize, bool),
    /// The client starts to consume what it was last told.
    Apply(usize),
    /// A copy of an earlier heartbeat arrives.
    Repeat(usize),
    Subscribe(usize, u8),
    /// The client restarts, and leaves first if the flag is set.
    Restart(usize, bool),
    /// The client drops its partitions, and joins under the same id.
    Rejoin(usize),
    AddPartition,
    RecreateTopic,
    Failover,
    Wait(u64),
}

fn steps() -> impl Strategy<Value = Step> {
    prop_oneof![
        30 => (0..CLIENTS, prop::bool::weighted(0.2)).prop_map(|(client, is_lost)| Step::Send(client, is_lost)),
        15 => (0..CLIENTS).prop_map(Step::Apply),
        4 => any::<usize>().prop_map(Step::Repeat),
        2 => (0..FIRST_CLASSIC, 0..8_u8).prop_map(|(client, bits)| Step::Subscribe(client, bits)),
        1 => (0..CLIENTS, any::<bool>()).prop_map(|(client, leaves)| Step::Restart(client, leaves)),
        1 => (0..FIRST_CLASSIC).prop_map(Step::Rejoin),
        1 => Just(Step::AddPartition),
        1 => Just(Step::RecreateTopic),
        2 => Just(Step::Failover),
        3 => (0..3000_u64).prop_map(Step::Wait),
    ]
}

#[derive(Default)]
struct SimulatedConsumer {
    id: String,
    epoch: i32,
    /// Bits: not `t`, `u`, the range assignor.
    subscription: u8,
    told: PartitionSet,
    consuming: PartitionSet,
    /// What the coordinator knows, as far as the client can tell. Like a stock client, it does not repeat that.
    reported: Option<PartitionSet>,
    /// An evicted client consumes until it learns of it, and only its commits are fenced.
    is_evicted: bool,
}

struct ConsumerGroupSimulation {
    group: GroupMachine,
    stored: Vec<u8>,
    catalog: BTreeMap<String, TopicMetadata>,
    clients: Vec<SimulatedConsumer>,
    sent: Vec<ConsumerHeartbeat>,
    /// Every epoch that a client has learned, with its partitions.
    learned: BTreeSet<(String, i32, PartitionSet)>,
    now_ms: u64,
}

fn classic_join(client: &SimulatedConsumer) -> JoinRequest {
    let owned: Vec<_> = client.consuming.iter().map(|each| each.index.cast_signed()).collect();
    let owned = encode_assignment(if owned.is_empty() { Vec::new() } else { vec![("t".into(), owned)] });
    let metadata = [&[0, 1][..], &encode_subscription(&["t".to_owned()].into())[2..], &owned[2..]].concat();
    JoinRequest {
        member_id: client.id.clone(),
        protocols: vec![MemberProtocol { name: "sticky".into(), metadata }],
        ..first_join("")
    }
}

impl ConsumerGroupSimulation {
    fn new() -> Self {
        let mut clients: Vec<_> = (0..CLIENTS)
            .map(|index| SimulatedConsumer { id: index.to_string(), ..SimulatedConsumer::default() })
            .collect();
        let topic = TopicMetadata { id: 1, partitions: 6 };
        let mut record = GroupRecord::default();
        for (client, parity) in clients[FIRST_CLASSIC..].iter_mut().zip(0..) {
            client.told = topic.partition_ids().filter(|each| each.index % 2 == parity).collect();
            (client.epoch, client.consuming) = (7, client.told.clone());
            record.members.push(classic_join(client).into_record(&ROOMY).unwrap());
        }
        (record.summary.state, record.summary.generation) = (GroupState::Stable, 7);
        (record.summary.protocol_type, record.summary.protocol) = ("consumer".into(), Some("sticky".into()));
        let mut harness = Self {
            stored: record.encode(),
            group: GroupMachine::restore(ROOMY, record, 0),
            catalog: [("t".into(), topic), ("u".into(), TopicMetadata { id: 2, partitions: 3 })].into(),
            learned: clients
                .iter()
                .map(|client| (client.id.clone(), client.epoch, client.told.clone()))
                .collect(),
            clients,
            sent: Vec::new(),
            now_ms: 0,
        };
        harness.run(Step::Send(0, false));
        harness
    }

    fn consumer(&mut self) -> &mut ConsumerGroup {
        let GroupMachine::Consumer(group) = &mut self.group else { panic!("the group is classic") };
        group
    }

    fn run(&mut self, step: Step) {
        let now_ms = self.now_ms;
        match step {
            Step::Send(index, is_lost) if index < FIRST_CLASSIC => self.heartbeat(index, is_lost),
            Step::Send(index, is_lost) => self.classic_heartbeat(index, is_lost),
            Step::Apply(index) => self.clients[index].consuming = self.clients[index].told.clone(),
            Step::Repeat(choice) => drop(self.deliver(self.sent[choice % self.sent.len()].clone())),
            Step::Subscribe(index, bits) => {
                (self.clients[index].subscription, self.clients[index].reported) = (bits, None)
            }
            Step::Restart(index, leaves) => {
                let id = self.clients[index].id.clone();
                self.clients[index] =
                    SimulatedConsumer { id: format!("{id}+"), ..SimulatedConsumer::default() };
                let request = ConsumerHeartbeat { epoch: STATIC_LEAVE_EPOCH, ..join(&id) };
                if leaves && self.group.leave_by_heartbeat(&request, now_ms).is_ok() {
                    self.end_round();
                }
            }
            Step::Rejoin(index) => {
                self.clients[index] =
                    SimulatedConsumer { id: self.clients[index].id.clone(), ..SimulatedConsumer::default() }
            }
            Step::AddPartition => self.catalog.get_mut("t").unwrap().partitions += 1,
            Step::RecreateTopic => self.catalog.get_mut("u").unwrap().id += 1,
            Step::Failover => {
                self.group = GroupMachine::restore(ROOMY, GroupRecord::decode(&self.stored).unwrap(), now_ms)
            }
            Step::Wait(ms) => {
                self.now_ms += ms;
                self.end_round();
            }
        }
        self.check_exclusive();
    }

    fn end_round(&mut self) -> (Option<Result<HeartbeatReply, ErrorCode>>, GroupEffects) {
        let (mut by_name, now_ms) = (self.catalog.clone(), self.now_ms);
        let group = self.consumer();
        group.expire(now_ms);
        let used = group.used_topics(&BTreeMap::new());
        by_name.retain(|name, _| used.contains(name));
        group.set_topics(TopicSnapshot { by_name, matches: BTreeMap::new() }, true);
        let reply = group.reconcile(now_ms).pop().map(|(_, reply)| reply);
        let (effects, encoded) = (self.group.take_effects(), self.group.stored_form().encode());
        assert!(effects.must_store || encoded == self.stored, "a change is not stored");
        self.stored = encoded;
        for client in &mut self.clients {
            client.is_evicted |= effects.evicted.contains(&client.id) && client.epoch > 0;
        }
        (reply, effects)
    }

    fn deliver(&mut self, request: ConsumerHeartbeat) -> Result<HeartbeatReply, ErrorCode> {
        self.group.consumer_heartbeat(ReplyTicket(0), request, self.now_ms)?;
        self.end_round().0.unwrap()
    }

    fn heartbeat(&mut self, index: usize, is_lost: bool) {
        let client = &mut self.clients[index];
        let (reported, bits) = (client.reported.take(), client.subscription);
        let names = (bits & 1 == 0).then_some("t").into_iter().chain((bits & 2 != 0).then_some("u"));
        let description = ConsumerHeartbeat {
            names: Some(names.map(str::to_owned).collect()),
            assignor: Some(if bits & 4 == 0 { Assignor::Uniform } else { Assignor::Range }),
            ..join("")
        };
        let owned = &client.consuming | &client.told;
        let request = ConsumerHeartbeat {
            member_id: client.id.clone(),
            epoch: client.epoch,
            instance_id: (index == 0).then(|| "static".to_owned()),
            owned: (reported.as_ref() != Some(&owned)).then(|| owned.clone()),
            ..if reported.is_none() { description } else { ConsumerHeartbeat::default() }
        };
        self.sent.push(request.clone());
        match self.deliver(request) {
            _ if is_lost => {}
            Ok(reply) => {
                self.clients[index].reported = Some(owned);
                self.learn(index, reply.epoch, reply.assignment);
            }
            Err(error) => self.lose_partitions(index, error),
        }
    }

    fn classic_heartbeat(&mut self, index: usize, is_lost: bool) {
        let (id, epoch, now_ms) = (self.clients[index].id.clone(), self.clients[index].epoch, self.now_ms);
        match self.consumer().classic_heartbeat(&claim(&id, epoch), now_ms) {
            _ if self.clients[index].reported.is_none() => {}
            Ok(()) => return,
            Err(ErrorCode::RebalanceInProgress) => {}
            Err(error) => self.lose_partitions(index, error),
        }
        let client = &mut self.clients[index];
        client.told.retain(|_| index != EAGER);
        (client.consuming, client.reported) = (client.told.clone(), None);
        let request = classic_join(client);
        let joined = self.consumer().classic_join(ReplyTicket(0), request, now_ms);
        match joined.and_then(|()| self.end_round().1.joins.remove(0).1) {
            _ if is_lost => {}
            Ok(joined) => {
                let claim = claim(&id, joined.generation);
                let sync =
                    SyncRequest { claim, protocol_type: None, protocol: None, assignments: BTreeMap::new() };
                let bytes = self.consumer().classic_sync(&sync, now_ms).unwrap().assignment;
                // The indexes of `t` lie between its header and the user data.
                let indexes = bytes[..bytes.len() - 4].get(13..).unwrap_or_default().chunks(4);
                let assigned =
                    indexes.map(|index| PartitionId { index: index[3].into(), topic_id: 1 }).collect();
                (self.clients[index].reported, self.clients[index].is_evicted) =
                    (Some(PartitionSet::new()), false);
                self.learn(index, joined.generation, Some(assigned));
            }
            Err(error) => self.lose_partitions(index, error),
        }
    }

    fn learn(&mut self, index: usize, epoch: i32, assignment: Option<PartitionSet>) {
        let client = &mut self.clients[index];
        client.epoch = epoch;
        if let Some(assignment) = assignment {
            self.learned.insert((client.id.clone(), epoch, assignment.clone()));
            client.told = assignment;
        }
    }

    fn lose_partitions(&mut self, index: usize, error: ErrorCode) {
        let SimulatedConsumer { id, subscription, is_evicted, epoch, .. } =
            std::mem::take(&mut self.clients[index]);
        assert!(is_evicted || epoch == 0, "the live member {id} got {error:?}");
        self.clients[index] = SimulatedConsumer { id, subscription, ..SimulatedConsumer::default() };
    }

    /// No two members consume a partition, and no epoch can commit for a partition that another member consumes.
    fn check_exclusive(&self) {
        let mut consumers = BTreeMap::new();
        for client in self.clients.iter().filter(|client| !client.is_evicted) {
            for partition in client.consuming.union(&client.told) {
                assert_eq!(
                    consumers.insert(partition, &client.id),
                    None,
                    "{} shares {partition:?}",
                    client.id
                );
            }
        }
        for (id, epoch, partitions) in &self.learned {
            if self.group.as_consumer().unwrap().check_epoch(&claim(id, *epoch)).is_ok() {
                assert!(
                    partitions.iter().all(|each| consumers.get(each).is_none_or(|other| *other == id)),
                    "{id} commits at {epoch}"
                );
            }
        }
    }

    /// Runs these clients without faults, until the sessions of all others have ended.
    fn settle(&mut self, clients: std::ops::Range<usize>) {
        for _ in 0..20 {
            for client in clients.clone() {
                self.run(Step::Send(client, false));
                self.run(Step::Apply(client));
            }
            self.run(Step::Wait(1000));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(848), ..ProptestConfig::default() })]

    /// No partition has two consumers, members learn only what is stored, and no live member is fenced. From any state, the
    /// group becomes stable with every partition consumed, and classic again once only classic members are left.
    #[test]
    fn groups_are_safe_and_converge(steps in prop::collection::vec(steps(), 0..200)) {
        let mut harness = ConsumerGroupSimulation::new();
        for step in steps.into_iter().chain((0..FIRST_CLASSIC).map(|client| Step::Subscribe(client, 2))) {
            harness.run(step);
        }
        harness.settle(0..CLIENTS);
        prop_assert_eq!((harness.group.summary().state, harness.group.members().count()), (GroupState::Stable, CLIENTS));
        let consumed: PartitionSet = harness.clients.iter().flat_map(|client| client.consuming.clone()).collect();
        prop_assert_eq!(consumed, harness.catalog.values().flat_map(|topic| topic.partition_ids()).collect::<PartitionSet>());
        harness.settle(FIRST_CLASSIC..CLIENTS);
        for client in &harness.clients[FIRST_CLASSIC..] {
            prop_assert_eq!(harness.group.heartbeat(&claim(&client.id, client.epoch), harness.now_ms), Err(ErrorCode::RebalanceInProgress));
        }
        prop_assert!(harness.group.as_consumer().is_none());
    }
}
