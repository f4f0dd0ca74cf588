//! Leases and key expiry, by replicated time.
//!
//! A lease lives in one shard, which stores its expiry and the shards that have keys attached to it; those shards store
//! which keys. If other shards have keys, the lease ends in steps so that none is left behind: first it stops accepting keys
//! and transactions, then each shard removes its keys, then the lease is deleted.
//!
//! The leader triggers expiry, and the machine decides by its own time. It must never end a lease on which an in-flight
//! transaction relies, nor delete one to which such a transaction is about to attach a key.

use super::bookkeeping::keep;
use super::bounds::FREED_PER_COMMAND_MAX;
use super::copy::Copies;
use super::locks::{Hold, Locks};
use super::outcome::Outcome;
use super::records::{
    ALIVE, ATTACHED, BOND, Bond, COUNTER, DECIDED, Due, ENDED, HOME, Term, lease_key, number_in, place_in,
    place_key, place_of, record_key,
};
use super::shard::Shard;
use super::{KvMachine, carry_out};
use proto::{
    LEASE_TTL_MS_MAX, LeaseCommand, LeaseDependency, LeaseId, Operation, ShardId, SpaceId, WritePrecondition,
};

/// Whether a lease of this shard is alive.
pub(super) fn is_alive(shard: &Shard, lease: LeaseId) -> bool {
    shard.own(&lease_key(ALIVE, lease)).is_some()
}

/// Whether an in-flight transaction relies on a lease.
pub(super) fn is_relied_on(locks: &Locks, lease: LeaseId) -> bool {
    let (space, key) = place_of(lease);
    locks.of(space, &key).readers > 0
}

/// Records that a shard has keys attached to a lease.
pub(super) fn tie(id: ShardId, shard: &mut Shard, tie: &LeaseDependency, copies: &mut Copies) {
    if let Some(home) = tie.home {
        let key = [lease_key(HOME, tie.lease), home.0.to_be_bytes().to_vec()].concat();
        if shard.own(&key).is_none() {
            keep(id, shard, &key, Some(&[]), copies);
        }
    }
}

/// The shards that have keys of a lease.
pub(super) fn homes(shard: &Shard, lease: LeaseId) -> Vec<ShardId> {
    let prefix = lease_key(HOME, lease);
    let homes = shard.own_records_of(&prefix).filter_map(|(key, _)| key.last_chunk());
    homes.map(|home| ShardId(u32::from_be_bytes(*home))).collect()
}

/// The prefix, in [`SpaceId::SYSTEM`], of the records of a lease's attached keys. Its first byte is the same for all leases.
pub(crate) fn attached_to(lease: LeaseId) -> Vec<u8> {
    lease_key(ATTACHED, lease)
}

/// The attached key that such a record names; `None` if it belongs to another lease.
pub(crate) fn attached_in(record: &[u8], lease: LeaseId) -> Option<(SpaceId, &[u8])> {
    place_in(record.strip_prefix(&*attached_to(lease))?)
}

fn bond_key(place: (SpaceId, &[u8])) -> Vec<u8> {
    [vec![BOND], place_key(place)].concat()
}

/// The lease or deadline with which a key of this shard expires.
pub(super) fn bond(shard: &Shard, place: (SpaceId, &[u8])) -> Option<Bond> {
    proto::decode(shard.own(&bond_key(place))?).ok()
}

/// Sets the expiry of a key that has none.
pub(super) fn bind(id: ShardId, shard: &mut Shard, place: (SpaceId, &[u8]), bond: Bond, copies: &mut Copies) {
    if let Bond::Lease(lease) = bond {
        keep(id, shard, &[lease_key(ATTACHED, lease), place_key(place)].concat(), Some(&[]), copies);
    }
    keep(id, shard, &bond_key(place), Some(&proto::encode(&bond)), copies);
}

/// Clears the expiry of a key that was written or removed.
pub(super) fn unbind(id: ShardId, shard: &mut Shard, place: (SpaceId, &[u8]), copies: &mut Copies) {
    let Some(bond) = bond(shard, place) else { return };
    keep(id, shard, &bond_key(place), None, copies);
    if let Bond::Lease(lease) = bond {
        keep(id, shard, &[lease_key(ATTACHED, lease), place_key(place)].concat(), None, copies);
    }
}

/// Executes a lease operation.
pub(super) fn answer(
    id: ShardId,
    shard: &mut Shard,
    word: LeaseCommand,
    (now_ms, copies): (u64, &mut Copies),
) -> Outcome {
    let told = |lease, term: Term| Outcome::Lease {
        lease,
        ttl_ms: term.ttl_ms,
        left_ms: term.expires_ms.saturating_sub(now_ms),
    };
    let renewed = |ttl_ms: u64| Term { ttl_ms, expires_ms: now_ms.saturating_add(ttl_ms) };
    let mut left = FREED_PER_COMMAND_MAX;
    match word {
        LeaseCommand::Grant { ttl_ms } => {
            let number = shard.own(&[COUNTER]).and_then(number_in).unwrap_or(0) + 1;
            let (lease, term) = (LeaseId::new(id, number), renewed(ttl_ms.clamp(1, LEASE_TTL_MS_MAX)));
            keep(id, shard, &[COUNTER], Some(&number.to_be_bytes()), copies);
            keep(id, shard, &lease_key(ALIVE, lease), Some(&proto::encode(&term)), copies);
            told(lease, term)
        }
        LeaseCommand::Look(lease) => term(shard, lease).map_or(Outcome::NotFound, |term| told(lease, term)),
        LeaseCommand::KeepAlive(lease) => match term(shard, lease) {
            Some(Term { ttl_ms, .. }) => {
                let term = renewed(ttl_ms);
                keep(id, shard, &lease_key(ALIVE, lease), Some(&proto::encode(&term)), copies);
                told(lease, term)
            }
            None => Outcome::NotFound,
        },
        LeaseCommand::End(lease) => match term(shard, lease) {
            Some(term) => {
                end(id, shard, lease, &mut left, (now_ms, copies));
                told(lease, Term { expires_ms: 0, ..term })
            }
            None => Outcome::NotFound,
        },
        LeaseCommand::Release(lease) => {
            Outcome::Released { more: release(id, shard, lease, &mut left, (now_ms, copies)) }
        }
        LeaseCommand::Forget(lease) => {
            forget(id, shard, lease, copies);
            Outcome::Released { more: false }
        }
    }
}

fn term(shard: &Shard, lease: LeaseId) -> Option<Term> {
    proto::decode(shard.own(&lease_key(ALIVE, lease))?).ok()
}

/// When a live lease of this shard expires.
pub(super) fn expires_ms(shard: &Shard, lease: LeaseId) -> Option<u64> {
    term(shard, lease).map(|term| term.expires_ms)
}

/// Applies a bounded number of due expirations: leases, keys, and the records of aborted transactions. Anything that an
/// in-flight transaction relies on is skipped.
pub(super) fn expire(id: ShardId, shard: &mut Shard, (now_ms, copies): (u64, &mut Copies)) -> Outcome {
    let mut left = FREED_PER_COMMAND_MAX;
    let due: Vec<Due> = shard.derived.due(now_ms).take(left).cloned().collect();
    for due in due {
        if left == 0 {
            break;
        }
        left -= 1;
        match due {
            Due::Lease(lease) if is_relied_on(&shard.derived.locks, lease) => {}
            Due::Lease(lease) => end(id, shard, lease, &mut left, (now_ms, copies)),
            Due::Key(space, key) => drop(remove(id, shard, (space, &key), (now_ms, copies))),
            Due::CalledOff(transaction) => {
                keep(id, shard, &record_key(DECIDED, transaction), None, copies);
            }
        }
    }
    Outcome::Released { more: shard.derived.due(now_ms).next().is_some() }
}

/// Ends a lease and removes at most `left` of its keys here. Deletes the lease at once if no other keys remain.
fn end(
    id: ShardId,
    shard: &mut Shard,
    lease: LeaseId,
    left: &mut usize,
    (now_ms, copies): (u64, &mut Copies),
) {
    keep(id, shard, &lease_key(ALIVE, lease), None, copies);
    let more = release(id, shard, lease, left, (now_ms, copies));
    if more || homes(shard, lease).iter().any(|home| *home != id) {
        keep(id, shard, &lease_key(ENDED, lease), Some(&now_ms.to_be_bytes()), copies);
    } else {
        forget(id, shard, lease, copies);
    }
}

/// Deletes a lease that has no keys left.
fn forget(id: ShardId, shard: &mut Shard, lease: LeaseId, copies: &mut Copies) {
    let prefix = lease_key(HOME, lease);
    let homes: Vec<Vec<u8>> = shard.own_records_of(&prefix).map(|(key, _)| key.to_vec()).collect();
    homes.iter().for_each(|home| keep(id, shard, home, None, copies));
    keep(id, shard, &lease_key(ENDED, lease), None, copies);
}

/// Removes at most `left` keys attached to a lease. Returns whether more remain or an in-flight transaction is about to
/// attach one.
fn release(
    id: ShardId,
    shard: &mut Shard,
    lease: LeaseId,
    left: &mut usize,
    (now_ms, copies): (u64, &mut Copies),
) -> bool {
    let prefix = lease_key(ATTACHED, lease);
    let mut more = shard.derived.locks.of(SpaceId::SYSTEM, &prefix) != Hold::default();
    let attached = shard.own_records_of(&prefix).take(*left + 1);
    let places: Vec<Vec<u8>> = attached.map(|(key, _)| key[prefix.len()..].to_vec()).collect();
    more |= places.len() > *left;
    for place in places.iter().take(*left).filter_map(|place| place_in(place)) {
        if remove(id, shard, place, (now_ms, copies)) {
            *left -= 1;
        } else {
            more = true;
        }
    }
    more
}

/// Removes an expiring key, unless an in-flight transaction has locked it.
fn remove(
    id: ShardId,
    shard: &mut Shard,
    (space, key): (SpaceId, &[u8]),
    (now_ms, copies): (u64, &mut Copies),
) -> bool {
    if shard.derived.locks.of(space, key) != Hold::default() {
        return false;
    }
    let operation = Operation::Delete { key, expect: WritePrecondition::Any };
    if carry_out(id, shard, space, &operation, (now_ms, copies)) == Outcome::NotFound {
        // The key was freed with its dropped space.
        unbind(id, shard, (space, key), copies);
    }
    true
}

impl KvMachine {
    /// At most `most` live leases of the served shards, each with its TTL and its remaining time at `now_ms`.
    pub fn leases(&self, now_ms: u64, most: usize) -> Vec<(LeaseId, u64, u64)> {
        let alive = self.serving().flat_map(|(_, shard)| {
            shard.own_records_of(&[ALIVE]).filter_map(|(key, record)| {
                let Term { ttl_ms, expires_ms } = proto::decode(record).ok()?;
                Some((LeaseId(number_in(&key[1..])?), ttl_ms, expires_ms.saturating_sub(now_ms)))
            })
        });
        alive.take(most).collect()
    }
}
