//! A transaction's commit plan, and each shard's part of it.

use super::InternalShardClient;
use crate::service::{KeyAction, Operation, QualifiedKey};
use bytes::Bytes;
use proto::{
    KeyExpiry, KeyMutation, KeyPrecondition, LeaseDependency, LeaseId, SequenceAdvance, ShardId,
    ShardTransactionPart, SpaceId, TransactionId, TransactionStep, WritePrecondition,
};
use std::collections::{BTreeMap, BTreeSet};

/// A key of a known space.
pub(super) type SpaceKey = QualifiedKey<SpaceId>;

/// A key with its new value, if any, and its expiry.
pub(super) type PlannedWrite = (SpaceKey, Option<Bytes>, KeyExpiry);

/// A transaction's changes and the conditions that they rely on.
#[derive(Clone, Default)]
pub(super) struct ConditionalWritePlan {
    pub(super) guards: Vec<(SpaceKey, WritePrecondition)>,
    pub(super) changes: Vec<PlannedWrite>,
    /// Leases that must be alive.
    pub(super) leases: Vec<LeaseId>,
    /// The sequence numbers that it takes: the prefix, the previous number and the new one.
    pub(super) numbers: Vec<(SpaceKey, u64, u64)>,
    /// Range guards, each with the shard that checks it.
    pub(super) ranges: Vec<(ShardId, SpaceKey, WritePrecondition)>,
    /// Whether it locks a range in every shard of several groups. Two such plans that prepare at the same time keep aborting each
    /// other, so each first takes an exclusive lock in the lowest shard, the gate.
    pub(super) is_gated: bool,
    /// Whether it runs even on a node that refuses new data; see [`is_cleanup`] and [`relief`](super::relief).
    pub(super) is_cleanup: bool,
}

/// A shard's part of a plan.
#[derive(Default)]
pub(super) struct ShardTransactionPlan {
    guards: Vec<(SpaceKey, WritePrecondition)>,
    changes: Vec<PlannedWrite>,
    ties: BTreeSet<LeaseDependency>,
    numbers: Vec<(SpaceKey, u64, u64)>,
    is_cleanup: bool,
}

/// Whether `changes` delete a key, and store values only in protected spaces. Deleting a file or a topic's oldest records also
/// writes a little bookkeeping there, and a node that is short of memory or disk could otherwise never be relieved.
pub(super) fn is_cleanup(changes: &[PlannedWrite], is_protected: impl Fn(SpaceId) -> bool) -> bool {
    changes.iter().any(|(_, value, _)| value.is_none())
        && changes.iter().all(|(place, value, _)| value.is_none() || is_protected(place.space))
}

/// The changes that actions make.
pub(super) fn planned_writes(actions: &[KeyAction<SpaceId>]) -> Vec<PlannedWrite> {
    let change = |action: &KeyAction<SpaceId>| match action {
        KeyAction::Get(_) => None,
        KeyAction::Put(place, value, stay) => Some((place.clone(), Some(value.clone()), *stay)),
        KeyAction::Delete(place) => Some((place.clone(), None, KeyExpiry::Forever)),
    };
    actions.iter().filter_map(change).collect()
}

impl ConditionalWritePlan {
    /// Whether it concerns no shard.
    pub(super) fn is_empty(&self) -> bool {
        let Self { guards, changes, leases, numbers, ranges, .. } = self;
        guards.is_empty()
            && changes.is_empty()
            && leases.is_empty()
            && numbers.is_empty()
            && ranges.is_empty()
    }

    /// Whether a node that refuses new data refuses it.
    pub(super) fn adds_data(&self) -> bool {
        !self.is_cleanup && self.changes.iter().any(|(_, value, _)| value.is_some())
    }

    /// About how many bytes its guards and changes take in a log entry.
    pub(super) fn encoded_bytes(&self) -> usize {
        const GUARD_BYTES: usize = 12;
        const CHANGE_BYTES: usize = 6;
        let guards = self.guards.iter().map(|(place, _)| place.key.len() + GUARD_BYTES);
        let changes = self.changes.iter();
        let changes = changes
            .map(|(place, value, _)| place.key.len() + value.as_ref().map_or(0, Bytes::len) + CHANGE_BYTES);
        guards.chain(changes).sum()
    }

    /// Splits the plan by shard, in a cluster of `shards` shards.
    pub(super) fn split_by_shard(&self, shards: u32) -> BTreeMap<ShardId, ShardTransactionPlan> {
        let mut parts = BTreeMap::<ShardId, ShardTransactionPlan>::new();
        let shard = |place: &SpaceKey| proto::shard_of(&place.key, shards);
        for guard in &self.guards {
            parts.entry(shard(&guard.0)).or_default().guards.push(guard.clone());
        }
        for change in &self.changes {
            let home = shard(&change.0);
            let part = parts.entry(home).or_default();
            part.changes.push(change.clone());
            part.is_cleanup = self.is_cleanup;
            if let KeyExpiry::WithLease(lease) = change.2 {
                parts
                    .entry(lease.shard())
                    .or_default()
                    .ties
                    .insert(LeaseDependency { lease, home: Some(home) });
            }
        }
        for number in &self.numbers {
            parts.entry(shard(&number.0)).or_default().numbers.push(number.clone());
        }
        for (at, place, expect) in &self.ranges {
            parts.entry(*at).or_default().guards.push((place.clone(), *expect));
        }
        if self.is_gated {
            // A tally from 0 to 0 locks its sequence and changes nothing. No caller has a sequence in this space.
            let gate = SpaceKey { space: SpaceId::SYSTEM, key: Bytes::new() };
            parts.entry(ShardId(0)).or_default().numbers.push((gate, 0, 0));
        }
        for &lease in &self.leases {
            parts.entry(lease.shard()).or_default().ties.insert(LeaseDependency { lease, home: None });
        }
        parts
    }
}

impl ShardTransactionPlan {
    fn to_wire_part(&self) -> ShardTransactionPart<'_> {
        let guards = self.guards.iter();
        let guards = guards.map(|(place, expect)| KeyPrecondition {
            space: place.space,
            key: &place.key,
            expect: *expect,
        });
        let effects = self.changes.iter().map(|(place, value, stay)| KeyMutation {
            space: place.space,
            key: &place.key,
            value: value.as_deref(),
            stay: *stay,
        });
        let tallies = self.numbers.iter().map(|(sequence, last, next)| SequenceAdvance {
            space: sequence.space,
            prefix: &sequence.key,
            last: *last,
            next: *next,
        });
        ShardTransactionPart {
            guards: guards.collect(),
            effects: effects.collect(),
            ties: self.ties.iter().copied().collect(),
            tallies: tallies.collect(),
        }
    }

    pub(super) fn build_prepare_operation(
        &self,
        shards: &InternalShardClient,
        at: ShardId,
        transaction: TransactionId,
        decider: ShardId,
    ) -> Operation {
        transact_operation(
            shards,
            at,
            self.adds_data(),
            &TransactionStep::Prepare { transaction, part: self.to_wire_part(), decider },
        )
    }

    pub(super) fn commit_operation(
        &self,
        shards: &InternalShardClient,
        at: ShardId,
        transaction: TransactionId,
        others: &[ShardId],
    ) -> Operation {
        transact_operation(
            shards,
            at,
            self.adds_data(),
            &TransactionStep::Commit { transaction, part: self.to_wire_part(), others: others.to_vec() },
        )
    }

    /// Commits in several shards of one group.
    pub(super) fn commit_together_operation(
        &self,
        shards: &InternalShardClient,
        at: ShardId,
        others: &BTreeMap<ShardId, Self>,
    ) -> Operation {
        let adds_data = others.values().chain([self]).any(Self::adds_data);
        let others = others.iter().map(|(at, plan)| (*at, plan.to_wire_part())).collect();
        transact_operation(
            shards,
            at,
            adds_data,
            &TransactionStep::CommitTogether { part: self.to_wire_part(), others },
        )
    }

    fn adds_data(&self) -> bool {
        !self.is_cleanup && self.changes.iter().any(|(_, value, _)| value.is_some())
    }
}

fn transact_operation(
    shards: &InternalShardClient,
    at: ShardId,
    adds_data: bool,
    step: &TransactionStep<'_>,
) -> Operation {
    Operation::Transact { key: shards.sample_key_of_shard(at), adds_data, step: proto::encode(step).into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only bookkeeping beside a deletion passes a node that refuses new data, and it does so in every shard.
    #[test]
    fn cleanups_add_no_data() {
        let change = |space, key: &'static str, value: Option<&'static str>| {
            (SpaceKey { space, key: key.into() }, value.map(Bytes::from), KeyExpiry::Forever)
        };
        let adds_data = |changes: Vec<PlannedWrite>| {
            let is_cleanup = is_cleanup(&changes, |space| space == SpaceId::SYSTEM);
            let plan = ConditionalWritePlan { changes, is_cleanup, ..ConditionalWritePlan::default() };
            plan.split_by_shard(1_024).values().any(ShardTransactionPlan::adds_data)
        };
        let (deletion, bookkeeping) =
            (change(SpaceId::DEFAULT, "a", None), change(SpaceId::SYSTEM, "b", Some("x")));
        assert!(!adds_data(vec![deletion.clone(), bookkeeping.clone()]));
        assert!(adds_data(vec![bookkeeping.clone()]));
        assert!(adds_data(vec![deletion, bookkeeping, change(SpaceId::DEFAULT, "c", Some("x"))]));
    }
}
