//! A shard's side of transactions.
//!
//! Owns the transaction records, which are system keys ([`SpaceId::SYSTEM`]) and so are copied and moved with the shard:
//! each prepared part until it is finished and, in the deciding shard, the decision until all other shards have learned it.
//!
//! Relies on stamps to deduplicate steps: a part must never be prepared again after its transaction has ended. Must never
//! let a key change that a prepared transaction relies on, nor drop such a transaction before it learns the decision.

use super::audit::{store_author, take_author};
use super::bookkeeping::keep;
use super::bounds::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use super::copy::Copies;
use super::keys::holds;
use super::outcome::Outcome;
use super::ranges::KeyRange;
use super::records::{
    Bond, DECIDED, Decision, Open, PREPARED, number_in, prepared, prepared_part, prepared_record, record_key,
    sequence_key,
};
use super::shard::Shard;
use super::{KvMachine, carry_out, leases};
use proto::{
    Code, Error, KeyExpiry, KeyMutation, LeaseCommand, LeaseDependency, LeaseId, Operation, Revision,
    ShardId, ShardTransactionPart, ShardTransactionStatus, SpaceId, TransactionId, TransactionMessage,
    TransactionStep, Version, Write, WritePrecondition,
};

const READ: &str = "a machine stops at a command whose step it cannot read";

/// Decodes an operation's transaction step, if any. The step has already been validated.
pub(crate) fn step_in<'a>(operation: &Operation<'a>) -> Option<TransactionStep<'a>> {
    match operation {
        Operation::Transact { step, .. } => Some(proto::decode(step).expect(READ)),
        _ => None,
    }
}

/// Work that involves other shards and so falls to a shard's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Errand {
    /// A transaction is prepared here: ask the deciding shard for the decision.
    Ask {
        /// The lease.
        transaction: TransactionId,
        /// The deciding shard.
        decider: ShardId,
    },
    /// A transaction committed here: notify the other shards.
    Tell {
        /// The lease.
        transaction: TransactionId,
        /// The other shards.
        others: Vec<ShardId>,
    },
    /// A lease has ended: remove its keys.
    Release {
        /// The lease.
        lease: LeaseId,
        /// The shards that have its keys.
        homes: Vec<ShardId>,
    },
}

impl KvMachine {
    /// Rejects a write that conflicts with a prepared transaction. A write that was already executed passes and gets its
    /// cached reply.
    pub(crate) fn admit_beside_transactions(
        &self,
        space: SpaceId,
        write: &Write<'_>,
        step: Option<&TransactionStep<'_>>,
    ) -> Result<(), Error> {
        let locks = &self.served(write.shard)?.derived.locks;
        let is_held = match (&write.operation, step) {
            (_, Some(step)) => {
                let elsewhere = step.parts_elsewhere();
                let others = |space: &SpaceId| *space != SpaceId::DEFAULT;
                let parts = elsewhere.iter().map(|(_, part)| part).chain([step.part()]);
                let spaces = parts.flat_map(|part| &part.effects).map(|effect| effect.space);
                spaces.filter(others).try_for_each(|space| self.admit(space))?;
                let locks_of = |shard| self.shards.get(shard).map(|shard| &shard.derived.locks);
                locks.hinder(step.part())
                    || elsewhere.iter().any(|(id, part)| locks_of(id).is_some_and(|locks| locks.hinder(part)))
            }
            (Operation::Lease { word: LeaseCommand::End(lease), .. }, _) => {
                leases::is_relied_on(locks, *lease)
            }
            (Operation::Conclude { .. } | Operation::Lease { .. } | Operation::Expire { .. }, _) => false,
            _ => write.operation.key().is_some_and(|key| locks.of(space, key) != Default::default()),
        };
        let is_answered = || write.stamp.is_some_and(|stamp| self.has_answered(write.shard, &stamp));
        if is_held && !is_answered() {
            return Err(Error::new(Code::Contended, "a transaction under way holds the key"));
        }
        Ok(())
    }

    /// The prepared transactions in served shards that may change a read's result; `shards` as in
    /// [`query_in`](Self::query_in).
    pub fn holders(
        &self,
        space: SpaceId,
        operation: &Operation<'_>,
        shards: u32,
    ) -> Vec<(ShardId, TransactionId)> {
        if self.total.held == 0 {
            return Vec::new();
        }
        let of = match *operation {
            Operation::Get { key } => Some(proto::shard_of(key, shards)),
            Operation::Scan { prefix, .. } | Operation::Last { prefix, .. } => {
                proto::shard_of_prefix(prefix, shards)
            }
            _ => return Vec::new(),
        };
        let is_asked = |other: &[u8]| match *operation {
            Operation::Get { key } => other == key,
            Operation::Scan { prefix, .. } | Operation::Last { prefix, .. } => other.starts_with(prefix),
            _ => false,
        };
        // Transaction ids are looked up only if a requested key is write-locked.
        let is_held = |shard: &Shard| match *operation {
            Operation::Get { key } => shard.derived.locks.of(space, key).writers > 0,
            Operation::Scan { prefix, .. } | Operation::Last { prefix, .. } => {
                shard.derived.locks.changes_under(space, prefix)
            }
            _ => false,
        };
        let concerned = self.serving().filter(|(id, shard)| of.is_none_or(|of| of == *id) && is_held(shard));
        let changes = &|part: &ShardTransactionPart<'_>| {
            part.effects.iter().any(|effect| effect.space == space && is_asked(effect.key))
        };
        let holders = concerned.flat_map(|(id, shard)| {
            shard.own_records_of(&[PREPARED]).filter_map(move |(key, record)| match prepared(key, record)? {
                TransactionStep::Prepare { transaction, part, .. } if changes(&part) => {
                    Some((id, transaction))
                }
                _ => None,
            })
        });
        holders.collect()
    }

    /// Why a write's parts in other shards cannot be applied in this group now.
    pub(super) fn refusal_elsewhere(&self, parts: &[(ShardId, ShardTransactionPart<'_>)]) -> Option<Outcome> {
        let (standing, revision) = (ShardTransactionStatus::CalledOff, Revision(0));
        let refusal = |(id, part): &(ShardId, ShardTransactionPart<'_>)| match self.served(*id) {
            Ok(shard) => refusal(shard, part, 0),
            Err(_) => Some(Outcome::Transaction { standing, revision }),
        };
        parts.iter().find_map(refusal)
    }

    /// Applies a committed write's parts in other shards.
    pub(super) fn carry_out_elsewhere(&mut self, parts: &[(ShardId, ShardTransactionPart<'_>)]) {
        let now_ms = self.time_ms;
        for (id, part) in parts {
            self.change(*id, |shard, copies| apply(*id, shard, part, (now_ms, copies)));
        }
    }

    /// Whether a transaction is prepared in a shard that is served here.
    pub fn is_prepared(&self, shard: ShardId, transaction: TransactionId) -> bool {
        self.served(shard).is_ok_and(|shard| shard.own(&record_key(PREPARED, transaction)).is_some())
    }

    /// The served shards with expirations due at `now_ms`, for [`Operation::Expire`].
    pub fn due_shards(&self, now_ms: u64) -> Vec<ShardId> {
        let is_due = |shard: &Shard| shard.derived.due(now_ms).next().is_some();
        self.serving().filter(|(_, shard)| is_due(shard)).map(|(id, _)| id).collect()
    }

    /// The leader's work due at `now_ms`, at most `most` items per served shard. `draw`, from 0 to 1, picks the starting
    /// item, so that none starves.
    pub fn errands(&self, now_ms: u64, most: usize, draw: f64) -> Vec<(ShardId, Errand)> {
        let of_shard = |(id, shard): (ShardId, &Shard)| {
            let open = shard.derived.open(now_ms, draw).take(most);
            open.filter_map(|open| Some((id, errand(shard, open)?))).collect::<Vec<_>>()
        };
        self.serving().flat_map(of_shard).collect()
    }
}

fn errand(shard: &Shard, open: Open) -> Option<Errand> {
    Some(match open {
        Open::Prepared(transaction) => {
            let key = record_key(PREPARED, transaction);
            let TransactionStep::Prepare { decider, .. } = prepared(&key, shard.own(&key)?)? else {
                return None;
            };
            Errand::Ask { transaction, decider }
        }
        Open::Committed(transaction) => {
            let decision: Decision = proto::decode(shard.own(&record_key(DECIDED, transaction))?).ok()?;
            Errand::Tell { transaction, others: decision.others }
        }
        Open::Ended(lease) => Errand::Release { lease, homes: leases::homes(shard, lease) },
    })
}

/// Applies a transaction step in its shard.
pub(super) fn transact(
    id: ShardId,
    shard: &mut Shard,
    bytes: &[u8],
    (now_ms, copies): (u64, &mut Copies),
) -> Outcome {
    let step = proto::decode(bytes).expect(READ);
    let standing = match step {
        TransactionStep::Prepare { transaction, part, .. } => {
            let record = prepared_record(now_ms, bytes);
            if let Some(refused) = refusal(shard, &part, record.len()) {
                return refused;
            }
            keep(id, shard, &record_key(PREPARED, transaction), Some(&record), copies);
            store_author(id, shard, transaction, copies);
            ShardTransactionStatus::Prepared
        }
        TransactionStep::Commit { transaction, part, others } => {
            let key = record_key(DECIDED, transaction);
            if let Some(standing) = decided(shard, &key) {
                return Outcome::Transaction { standing, revision: shard.events.revision() };
            }
            if let Some(refused) = refusal(shard, &part, 0) {
                return refused;
            }
            apply(id, shard, &part, (now_ms, copies));
            if !others.is_empty() {
                let decision = Decision { since_ms: now_ms, committed: true, others };
                keep(id, shard, &key, Some(&proto::encode(&decision)), copies);
            }
            ShardTransactionStatus::Committed
        }
        TransactionStep::CommitTogether { part, .. } => {
            if let Some(refused) = refusal(shard, &part, 0) {
                return refused;
            }
            apply(id, shard, &part, (now_ms, copies));
            ShardTransactionStatus::Committed
        }
    };
    Outcome::Transaction { standing, revision: shard.events.revision() }
}

/// Reports, applies or deletes a transaction's decision.
pub(super) fn conclude(
    id: ShardId,
    shard: &mut Shard,
    (transaction, word): (TransactionId, TransactionMessage),
    (now_ms, copies): (u64, &mut Copies),
) -> Outcome {
    let standing = match word {
        TransactionMessage::Ask => {
            let key = record_key(DECIDED, transaction);
            decided(shard, &key).unwrap_or_else(|| {
                let decision = Decision { since_ms: now_ms, committed: false, others: Vec::new() };
                keep(id, shard, &key, Some(&proto::encode(&decision)), copies);
                ShardTransactionStatus::CalledOff
            })
        }
        TransactionMessage::Finish { committed } => {
            let key = record_key(PREPARED, transaction);
            if let Some(record) = shard.own(&key).map(Box::<[u8]>::from) {
                keep(id, shard, &key, None, copies);
                shard.author = take_author(id, shard, transaction, copies);
                if let (true, Some(part)) = (committed, prepared_part(&key, &record)) {
                    apply(id, shard, &part, (now_ms, copies));
                }
                shard.author = None;
            }
            if committed { ShardTransactionStatus::Committed } else { ShardTransactionStatus::CalledOff }
        }
        TransactionMessage::Forget => {
            keep(id, shard, &record_key(DECIDED, transaction), None, copies);
            ShardTransactionStatus::Committed
        }
    };
    Outcome::Transaction { standing, revision: shard.events.revision() }
}

/// The decision that the deciding shard has recorded.
fn decided(shard: &Shard, key: &[u8]) -> Option<ShardTransactionStatus> {
    let decision: Decision = proto::decode(shard.own(key)?).ok()?;
    Some(if decision.committed {
        ShardTransactionStatus::Committed
    } else {
        ShardTransactionStatus::CalledOff
    })
}

/// Why a part cannot be applied or, with a record of `record_bytes`, prepared.
fn refusal(shard: &Shard, part: &ShardTransactionPart<'_>, record_bytes: usize) -> Option<Outcome> {
    // Sequences first: a writer with a stale number learns the current one, whatever else fails.
    for tally in &part.tallies {
        let last = shard.own(&sequence_key(tally)).and_then(number_in).unwrap_or(0);
        if last != tally.last || (tally.next <= last && tally.next != 0) {
            let standing = ShardTransactionStatus::Overtaken { last };
            return Some(Outcome::Transaction { standing, revision: shard.events.revision() });
        }
    }
    for guard in &part.guards {
        if let Some(range) = KeyRange::of_guard(guard) {
            if !range.is_unchanged(shard.keys(range.space), guard.expect) {
                return Some(Outcome::VersionMismatch { current: Version(0) });
            }
            continue;
        }
        let entry = shard.keys(guard.space).and_then(|keys| keys.get(guard.key));
        let (current, modified) =
            entry.map_or((Version(0), Revision(0)), |entry| (entry.version, entry.modified));
        if !holds(guard.expect, current, modified) {
            return Some(Outcome::VersionMismatch { current });
        }
    }
    if let Some(LeaseDependency { lease, .. }) =
        part.ties.iter().find(|tie| !leases::is_alive(shard, tie.lease))
    {
        return Some(Outcome::LeaseEnded { lease: *lease });
    }
    let lengths = part.effects.iter().map(|effect| (effect.key.len(), effect.value.map_or(0, <[u8]>::len)));
    for (key, value) in lengths.chain([(0, record_bytes)]) {
        if key > KEY_BYTES_MAX {
            return Some(Outcome::KeyTooLarge { length: key as u64 });
        }
        if value > VALUE_BYTES_MAX {
            return Some(Outcome::ValueTooLarge { length: value as u64 });
        }
    }
    None
}

/// Applies a part's changes in order.
fn apply(
    id: ShardId,
    shard: &mut Shard,
    part: &ShardTransactionPart<'_>,
    (now_ms, copies): (u64, &mut Copies),
) {
    for effect in &part.effects {
        change(id, shard, effect, (now_ms, copies));
    }
    part.ties.iter().for_each(|tie| leases::tie(id, shard, tie, copies));
    for tally in &part.tallies {
        let number = tally.next.to_be_bytes();
        keep(id, shard, &sequence_key(tally), (tally.next != 0).then_some(&number[..]), copies);
    }
}

/// Writes or deletes a key, and sets its expiry.
fn change(id: ShardId, shard: &mut Shard, effect: &KeyMutation<'_>, (now_ms, copies): (u64, &mut Copies)) {
    let (key, expect, place) = (effect.key, WritePrecondition::Any, (effect.space, effect.key));
    let bond = match effect.stay {
        KeyExpiry::Forever => None,
        KeyExpiry::AsBefore => leases::bond(shard, place),
        KeyExpiry::WithLease(lease) => Some(Bond::Lease(lease)),
        KeyExpiry::For(ms) => Some(Bond::Until(now_ms.saturating_add(ms))),
    };
    let operation = match effect.value {
        Some(value) => Operation::Put { key, value, expect },
        None => Operation::Delete { key, expect },
    };
    let outcome = carry_out(id, shard, effect.space, &operation, (now_ms, copies));
    let is_done = matches!(outcome, Outcome::Written { .. } | Outcome::Deleted { .. } | Outcome::NotFound);
    assert!(is_done, "a change without a condition, of a size that was checked, was refused: {outcome:?}");
    if let (Some(bond), Some(_)) = (bond, effect.value) {
        leases::bind(id, shard, place, bond, copies);
    }
}
