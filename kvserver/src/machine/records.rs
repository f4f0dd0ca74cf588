//! What a shard keeps for itself, in keys that no caller sees ([`SpaceId::SYSTEM`]): of transactions, leases and sequences, and
//! of keys that go by themselves.
//!
//! Owns the format of these records, which are copied and move with their shard like all its keys. What begins a record's key
//! says of which kind it is.

use super::author::Author;
use super::bounds::{KEY_BYTES_MAX, SESSION_IDLE_MIN_MS};
use bincode::{Decode, Encode};
use proto::request::LastChange;
use proto::{Effect, LeaseId, Part, ShardId, SpaceId, Step, Tally, TransactionId};

/// Then the transaction. The record is when it was prepared, and the step that prepared it.
pub(super) const PREPARED: u8 = b'p';
/// Then the transaction. The record is a [`Decision`].
pub(super) const DECIDED: u8 = b'd';
/// How many leases were granted.
pub(super) const COUNTER: u8 = b'n';
/// Then the lease. The record is a [`Term`].
pub(super) const ALIVE: u8 = b'l';
/// Then the lease. The record is when it ended.
pub(super) const ENDED: u8 = b'e';
/// Then the lease, then the shard.
pub(super) const HOME: u8 = b'h';
/// Then the lease, then the place of the key.
pub(super) const ATTACHED: u8 = b'a';
/// Then the place of the key. The record is a [`Bond`].
pub(super) const BOND: u8 = b'k';
/// Then the space and the prefix of the sequence. The record is the last number.
pub(super) const SEQUENCE: u8 = b's';
/// Then the place of the key. The record is a [`LastChange`].
pub(super) const LAST_CHANGE: u8 = b'w';
/// Then a transaction that has prepared. The record is its [`Author`].
pub(super) const AUTHOR: u8 = b'u';

/// How long a coordinator is given to finish a transaction before the leaders of its shards do. No part of the format.
const LEFT_ALONE_MS: u64 = 1_000;

/// How much longer the coordinator of a bulk transaction has to prepare it: its parts go through the log one after the other.
pub(crate) const BULK_PREPARE_MS: u64 = 5_000;

/// The bits that are set in the id of such a transaction. No part of the format either: a leader that does not know them calls the
/// transaction off sooner, and its coordinator retries.
pub(crate) const BULK_ID_BITS: u128 = u128::MAX << 96;

/// What the deciding shard remembers of a transaction.
#[derive(Debug, Encode, Decode)]
pub(super) struct Decision {
    pub(super) since_ms: u64,
    pub(super) committed: bool,
    /// The other shards that took part.
    pub(super) others: Vec<ShardId>,
}

/// How long a lease lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Term {
    pub(super) ttl_ms: u64,
    pub(super) expires_ms: u64,
}

/// What makes a key go by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Bond {
    Lease(LeaseId),
    Until(u64),
}

/// What a shard does by itself when its time has come.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    /// A lease ends.
    Lease(LeaseId),
    /// A key goes.
    Key(SpaceId, Box<[u8]>),
    /// A transaction that was called off is forgotten: nothing of it can come any more.
    CalledOff(TransactionId),
}

/// What is left to the shard's leader, because other shards take part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Open {
    /// A transaction has prepared.
    Prepared(TransactionId),
    /// A transaction was committed, and others are to hear.
    Committed(TransactionId),
    /// A lease has ended, and others have keys of it.
    Ended(LeaseId),
}

/// What becomes of a record with time.
#[derive(Debug)]
pub(super) enum Timed {
    Due(Due),
    Open(Open),
}

pub(super) fn record_key(kind: u8, transaction: TransactionId) -> [u8; 17] {
    let mut key = [kind; 17];
    key[1..].copy_from_slice(&transaction.0.to_le_bytes());
    key
}

fn transaction_of(key: &[u8]) -> Option<TransactionId> {
    let id = key.get(1..)?.try_into().ok()?;
    Some(TransactionId(u128::from_le_bytes(id)))
}

pub(super) fn prepared_record(since_ms: u64, step: &[u8]) -> Vec<u8> {
    [&since_ms.to_be_bytes(), step].concat()
}

/// The step that a shard's own record holds, where it is that of a transaction which has prepared.
pub(super) fn prepared<'a>(key: &[u8], record: &'a [u8]) -> Option<Step<'a>> {
    if key.first() == Some(&PREPARED) { proto::decode(record.get(8..)?).ok() } else { None }
}

/// The same, the part alone.
pub(super) fn prepared_part<'a>(key: &[u8], record: &'a [u8]) -> Option<Part<'a>> {
    match prepared(key, record)? {
        Step::Prepare { part, .. } | Step::Commit { part, .. } | Step::CommitTogether { part, .. } => {
            Some(part)
        }
    }
}

pub(super) fn lease_key(kind: u8, lease: LeaseId) -> Vec<u8> {
    [&[kind][..], &lease.0.to_be_bytes()].concat()
}

pub(super) fn place_key((space, key): (SpaceId, &[u8])) -> Vec<u8> {
    [&space.0.to_be_bytes(), key].concat()
}

/// What the keys of records of one kind begin with that are about keys of a space.
pub(super) fn of_space(kind: u8, space: SpaceId) -> Vec<u8> {
    [vec![kind], place_key((space, b""))].concat()
}

/// The key, in [`SpaceId::SYSTEM`], of the record of a key's last change.
pub(crate) fn last_change_key(space: SpaceId, key: &[u8]) -> Vec<u8> {
    [&of_space(LAST_CHANGE, space), key].concat()
}

/// The key of the last number that was taken of a sequence.
pub(super) fn sequence_key(tally: &Tally<'_>) -> Vec<u8> {
    [vec![SEQUENCE], place_key((tally.space, tally.prefix))].concat()
}

/// The place by which transactions hold a lease that they rest on.
pub(super) fn place_of(lease: LeaseId) -> (SpaceId, Vec<u8>) {
    (SpaceId::SYSTEM, lease_key(ALIVE, lease))
}

pub(super) fn number_in(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().map(|number| u64::from_be_bytes(*number))
}

pub(super) fn place_in(bytes: &[u8]) -> Option<(SpaceId, &[u8])> {
    let (space, key) = bytes.split_first_chunk()?;
    Some((SpaceId(u32::from_be_bytes(*space)), key))
}

/// The space of the keys that a record is about by which a space is not forgotten before they are.
pub(super) fn space_in(key: &[u8]) -> Option<SpaceId> {
    match key.split_first()? {
        (&(BOND | SEQUENCE | LAST_CHANGE), place) => place_in(place).map(|(space, _)| space),
        _ => None,
    }
}

/// What becomes of a record with time, and when.
pub(super) fn timed(key: &[u8], record: &[u8]) -> Option<(u64, Timed)> {
    let (kind, rest) = key.split_first()?;
    let lease = || number_in(rest).map(LeaseId);
    Some(match *kind {
        PREPARED => {
            let (since_ms, transaction) = (number_in(record)?, transaction_of(key)?);
            let extra_ms = if transaction.0 & BULK_ID_BITS == BULK_ID_BITS { BULK_PREPARE_MS } else { 0 };
            (since_ms.saturating_add(LEFT_ALONE_MS + extra_ms), Timed::Open(Open::Prepared(transaction)))
        }
        DECIDED => match proto::decode(record).ok()? {
            Decision { since_ms, committed: true, .. } => {
                (since_ms.saturating_add(LEFT_ALONE_MS), Timed::Open(Open::Committed(transaction_of(key)?)))
            }
            Decision { since_ms, .. } => {
                let until_ms = since_ms.saturating_add(SESSION_IDLE_MIN_MS);
                (until_ms, Timed::Due(Due::CalledOff(transaction_of(key)?)))
            }
        },
        ALIVE => (proto::decode::<Term>(record).ok()?.expires_ms, Timed::Due(Due::Lease(lease()?))),
        ENDED => (number_in(record)?, Timed::Open(Open::Ended(lease()?))),
        BOND => match proto::decode(record).ok()? {
            Bond::Until(until_ms) => {
                let (space, key) = place_in(rest)?;
                (until_ms, Timed::Due(Due::Key(space, key.into())))
            }
            Bond::Lease(_) => return None,
        },
        _ => return None,
    })
}

/// A record that comes from a group where it is `there_ms`, as it is here: as long ago, and with as much time left. `None` for
/// one that tells of no time.
pub(super) fn rebased(key: &[u8], record: &[u8], there_ms: u64, here_ms: u64) -> Option<Vec<u8>> {
    let here = |at_ms: u64| match at_ms.checked_sub(there_ms) {
        Some(later) => here_ms.saturating_add(later),
        None => here_ms.saturating_sub(there_ms - at_ms),
    };
    Some(match *key.first()? {
        PREPARED | ENDED => prepared_record(here(number_in(record)?), record.get(8..)?),
        DECIDED => {
            let decision: Decision = proto::decode(record).ok()?;
            proto::encode(&Decision { since_ms: here(decision.since_ms), ..decision })
        }
        ALIVE => {
            let term: Term = proto::decode(record).ok()?;
            proto::encode(&Term { expires_ms: here(term.expires_ms), ..term })
        }
        BOND => match proto::decode(record).ok()? {
            Bond::Until(until_ms) => proto::encode(&Bond::Until(here(until_ms))),
            Bond::Lease(_) => return None,
        },
        _ => return None,
    })
}

/// Refuses a shard's own record that no machine has written.
pub(super) fn check_record(key: &[u8], record: &[u8]) -> Result<(), String> {
    if is_record(key, record) { Ok(()) } else { Err("a record of the shard's own is none".into()) }
}

fn is_record(key: &[u8], record: &[u8]) -> bool {
    let Some((kind, rest)) = key.split_first() else { return false };
    match *kind {
        PREPARED => match prepared(key, record) {
            Some(Step::Prepare { part, .. }) => rest.len() == 16 && part.effects.iter().all(can_be_made),
            _ => false,
        },
        DECIDED => rest.len() == 16 && proto::decode::<Decision>(record).is_ok(),
        COUNTER => rest.is_empty() && record.len() == 8,
        ALIVE => rest.len() == 8 && proto::decode::<Term>(record).is_ok(),
        ENDED => rest.len() == 8 && record.len() == 8,
        HOME => rest.len() == 12 && record.is_empty(),
        ATTACHED => record.is_empty() && rest.get(8..).is_some_and(is_place),
        BOND => proto::decode::<Bond>(record).is_ok() && is_place(rest),
        SEQUENCE => record.len() == 8 && is_place(rest),
        LAST_CHANGE => proto::decode::<LastChange>(record).is_ok() && is_place(rest),
        AUTHOR => rest.len() == 16 && proto::decode::<Author>(record).is_ok(),
        _ => false,
    }
}

fn can_be_made(effect: &Effect<'_>) -> bool {
    effect.space != SpaceId::SYSTEM && effect.key.len() <= KEY_BYTES_MAX
}

/// Whether it is where a caller's key can be.
fn is_place(bytes: &[u8]) -> bool {
    place_in(bytes).is_some_and(|(space, _)| space != SpaceId::SYSTEM)
}
