//! The bytes of log entries, votes and memberships, on disk and on the wire alike.
//!
//! Integers are little-endian and fixed. Nothing here carries a version: the record (disk) or frame (wire)
//! around it does. Reading takes slices out of the buffer it is given, so an entry's data is never copied.
//!
//! ```text
//! log id      term u64 · index u64                       optional: a byte 0 or 1 before it
//! vote        term u64 · node u64 · committed u8         optional: likewise
//! entry       log id · kind u8 (0 blank, 1 data, 2 membership) · length u32 · bytes
//! membership  configs u16 · per config: ids u16, id u64 … · nodes u16 ·
//!             per node: id u64, peer, http, incarnation u128, generation u64
//! text        length u16 · UTF-8
//! ```

use crate::types::{
    CommittedLeaderId, Entry, LogEntryPayload, LogId, Membership, MembershipNodeRecord, Payload,
    RaftMemberAddresses, ReplicaIncarnationId, SnapshotMeta, StoredMembership, Vote,
};
use bytes::{Buf, BufMut, Bytes};
use proto::Incarnation;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Why bytes could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed {what}: {why}")]
pub(crate) struct DecodeError {
    pub(crate) what: &'static str,
    pub(crate) why: &'static str,
}

fn decode_error<T>(what: &'static str, why: &'static str) -> Result<T, DecodeError> {
    Err(DecodeError { what, why })
}

pub(crate) type DecodeResult<T> = Result<T, DecodeError>;

const BLANK: u8 = 0;
const DATA: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// The bytes that an entry takes beyond its payload.
pub(crate) const ENTRY_OVERHEAD: usize = 8 + 8 + 1 + 4;

pub(crate) fn take_u8(from: &mut impl Buf, what: &'static str) -> DecodeResult<u8> {
    from.try_get_u8().or_else(|_| decode_error(what, "ends early"))
}

pub(crate) fn take_u16(from: &mut impl Buf, what: &'static str) -> DecodeResult<u16> {
    from.try_get_u16_le().or_else(|_| decode_error(what, "ends early"))
}

pub(crate) fn take_u32(from: &mut impl Buf, what: &'static str) -> DecodeResult<u32> {
    from.try_get_u32_le().or_else(|_| decode_error(what, "ends early"))
}

pub(crate) fn take_u64(from: &mut impl Buf, what: &'static str) -> DecodeResult<u64> {
    from.try_get_u64_le().or_else(|_| decode_error(what, "ends early"))
}

pub(crate) fn take_u128(from: &mut impl Buf, what: &'static str) -> DecodeResult<u128> {
    from.try_get_u128_le().or_else(|_| decode_error(what, "ends early"))
}

/// A slice of `length` bytes, sharing memory with `from`.
pub(crate) fn take_bytes(from: &mut Bytes, length: usize, what: &'static str) -> DecodeResult<Bytes> {
    if from.len() < length {
        return decode_error(what, "ends early");
    }
    Ok(from.split_to(length))
}

fn encode_string(into: &mut impl BufMut, text: &str) {
    let length =
        u16::try_from(text.len()).expect("addresses are shorter than 64 KiB: configuration refuses others");
    into.put_u16_le(length);
    into.put_slice(text.as_bytes());
}

/// Returns `value` if it was decoded from all of the input, so that `rest` is empty.
pub(crate) fn expect_end<T>(rest: &[u8], what: &'static str, value: T) -> DecodeResult<T> {
    if rest.is_empty() { Ok(value) } else { decode_error(what, "stray bytes follow") }
}

pub(crate) fn decode_string(from: &mut Bytes, what: &'static str) -> DecodeResult<String> {
    let length = take_u16(from, what)?;
    let bytes = take_bytes(from, usize::from(length), what)?;
    String::from_utf8(bytes.to_vec()).or_else(|_| decode_error(what, "text is not UTF-8"))
}

pub(crate) fn encode_option<B: BufMut, T>(into: &mut B, value: Option<T>, put: impl FnOnce(&mut B, T)) {
    match value {
        None => into.put_u8(0),
        Some(value) => {
            into.put_u8(1);
            put(into, value);
        }
    }
}

pub(crate) fn decode_option<T>(
    from: &mut Bytes,
    what: &'static str,
    take: impl FnOnce(&mut Bytes) -> DecodeResult<T>,
) -> DecodeResult<Option<T>> {
    match take_u8(from, what)? {
        0 => Ok(None),
        1 => take(from).map(Some),
        _ => decode_error(what, "option is neither absent nor present"),
    }
}

pub(crate) fn encode_log_id(into: &mut impl BufMut, id: &LogId) {
    into.put_u64_le(id.committed_leader_id().term);
    into.put_u64_le(id.index());
}

pub(crate) fn decode_log_id(from: &mut Bytes) -> DecodeResult<LogId> {
    let term = take_u64(from, "log id")?;
    let index = take_u64(from, "log id")?;
    Ok(LogId::new(CommittedLeaderId::new(term), index))
}

pub(crate) fn encode_vote(into: &mut impl BufMut, vote: &Vote) {
    into.put_u64_le(vote.leader_id().term);
    into.put_u64_le(vote.leader_id().voted_for);
    into.put_u8(u8::from(vote.is_committed()));
}

pub(crate) fn decode_vote(from: &mut Bytes) -> DecodeResult<Vote> {
    let term = take_u64(from, "vote")?;
    let node = take_u64(from, "vote")?;
    match take_u8(from, "vote")? {
        0 => Ok(Vote::new(term, node)),
        1 => Ok(Vote::new_committed(term, node)),
        _ => decode_error("vote", "committed is neither 0 nor 1"),
    }
}

pub(crate) fn encode_entry(into: &mut Vec<u8>, entry: &Entry) {
    encode_log_id(into, &entry.log_id);
    let kind = match &entry.payload {
        Payload::Blank => BLANK,
        Payload::Normal(_) => DATA,
        Payload::Membership(_) => MEMBERSHIP,
    };
    into.put_u8(kind);
    let length_at = into.len();
    into.put_u32_le(0);
    match &entry.payload {
        Payload::Blank => {}
        Payload::Normal(LogEntryPayload(bytes)) => into.put_slice(bytes),
        Payload::Membership(membership) => encode_membership(into, membership),
    }
    let length = u32::try_from(into.len() - length_at - 4)
        .expect("an entry is bounded by the proposer's batch limit, far below 4 GiB");
    into[length_at..length_at + 4].copy_from_slice(&length.to_le_bytes());
}

/// Copies the entry's bytes: entries outlive the buffer they were read from, and a slice would keep that whole buffer in
/// memory.
pub(crate) fn decode_entry(from: &mut Bytes) -> DecodeResult<Entry> {
    let log_id = decode_log_id(from)?;
    let kind = take_u8(from, "entry")?;
    let length = take_u32(from, "entry")?;
    let mut payload = take_bytes(from, length as usize, "entry")?;
    let payload = match kind {
        BLANK if payload.is_empty() => Payload::Blank,
        BLANK => return decode_error("entry", "a blank entry carries bytes"),
        DATA => Payload::Normal(LogEntryPayload(Bytes::copy_from_slice(&payload))),
        MEMBERSHIP => {
            let membership = decode_membership(&mut payload)?;
            Payload::Membership(expect_end(&payload, "membership", membership)?)
        }
        _ => return decode_error("entry", "unknown kind"),
    };
    Ok(Entry { log_id, payload })
}

fn encode_count(into: &mut impl BufMut, count: usize) {
    into.put_u16_le(u16::try_from(count).expect("a membership names fewer than 65,536 nodes"));
}

fn encode_membership(into: &mut impl BufMut, membership: &Membership) {
    let configs = membership.get_joint_config();
    encode_count(into, configs.len());
    for config in configs {
        encode_count(into, config.len());
        config.iter().for_each(|&id| into.put_u64_le(id));
    }
    encode_count(into, membership.nodes().count());
    for (&id, node) in membership.nodes() {
        let MembershipNodeRecord { address, replica } = &**node;
        into.put_u64_le(id);
        encode_string(into, &address.peer);
        encode_string(into, &address.http);
        encode_replica_id(into, *replica);
    }
}

pub(crate) fn encode_replica_id(
    into: &mut impl BufMut,
    ReplicaIncarnationId { incarnation, generation }: ReplicaIncarnationId,
) {
    into.put_u128_le(incarnation.0);
    into.put_u64_le(generation);
}

pub(crate) fn decode_replica_id(from: &mut Bytes) -> DecodeResult<ReplicaIncarnationId> {
    let incarnation = Incarnation(take_u128(from, "replica id")?);
    Ok(ReplicaIncarnationId { incarnation, generation: take_u64(from, "replica id")? })
}

fn decode_membership(from: &mut Bytes) -> DecodeResult<Membership> {
    let what = "membership";
    let mut configs = Vec::new();
    for _ in 0..take_u16(from, what)? {
        let mut config = BTreeSet::new();
        for _ in 0..take_u16(from, what)? {
            config.insert(take_u64(from, what)?);
        }
        configs.push(config);
    }
    let mut nodes = BTreeMap::new();
    for _ in 0..take_u16(from, what)? {
        let id = take_u64(from, what)?;
        let peer = decode_string(from, what)?;
        let address = RaftMemberAddresses { peer, http: decode_string(from, what)? };
        nodes.insert(id, Arc::new(MembershipNodeRecord { address, replica: decode_replica_id(from)? }));
    }
    if configs.is_empty() {
        return Ok(Membership::default());
    }
    if configs.iter().any(BTreeSet::is_empty) {
        return decode_error(what, "a configuration has no voter");
    }
    Membership::new(configs, nodes).or_else(|_| decode_error(what, "a voter has no address"))
}

pub(crate) fn encode_stored_membership(into: &mut impl BufMut, stored: &StoredMembership) {
    encode_option(into, stored.log_id().as_ref(), |into, id| encode_log_id(into, id));
    encode_membership(into, stored.membership());
}

pub(crate) fn decode_stored_membership(from: &mut Bytes) -> DecodeResult<StoredMembership> {
    let log_id = decode_option(from, "membership", decode_log_id)?;
    Ok(StoredMembership::new(log_id, decode_membership(from)?))
}

pub(crate) fn encode_snapshot_meta(into: &mut impl BufMut, meta: &SnapshotMeta) {
    encode_option(into, meta.last_log_id.as_ref(), |into, id| encode_log_id(into, id));
    encode_stored_membership(into, &meta.last_membership);
}

pub(crate) fn decode_snapshot_meta(from: &mut Bytes) -> DecodeResult<SnapshotMeta> {
    let last_log_id = decode_option(from, "snapshot meta", decode_log_id)?;
    let last_membership = decode_stored_membership(from)?;
    Ok(SnapshotMeta { last_log_id, last_membership })
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::btree::CollectBTree;
    use proptest::prelude::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term), index)
    }

    fn membership() -> Membership {
        let node = |n: u64| {
            let address = RaftMemberAddresses { peer: format!("h:{n}"), http: format!("w:{n}") };
            let replica =
                ReplicaIncarnationId { incarnation: Incarnation(u128::MAX / u128::from(n)), generation: n };
            Arc::new(MembershipNodeRecord { address, replica })
        };
        Membership::new(
            vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])],
            (1..=4).map(|n| (n, node(n))).collect_map(),
        )
        .unwrap()
    }

    fn entries() -> Vec<Entry> {
        vec![
            Entry { log_id: id(1, 0), payload: Payload::Blank },
            Entry { log_id: id(2, 7), payload: Payload::Normal(LogEntryPayload(Bytes::from_static(b"abc"))) },
            Entry { log_id: id(3, 9), payload: Payload::Membership(membership()) },
        ]
    }

    /// The layout on disk and wire does not drift.
    #[test]
    fn golden_bytes() {
        let mut bytes = Vec::new();
        encode_entry(&mut bytes, &entries()[1]);
        let want: &[u8] = &[2, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 1, 3, 0, 0, 0, b'a', b'b', b'c'];
        assert_eq!(bytes, want);
        assert_eq!(bytes.len(), ENTRY_OVERHEAD + 3);

        let mut bytes = Vec::new();
        encode_vote(&mut bytes, &Vote::new_committed(5, 2));
        assert_eq!(bytes, [5, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1]);

        let mut bytes = Vec::new();
        let address = RaftMemberAddresses { peer: "p".into(), http: "w".into() };
        let replica = ReplicaIncarnationId { incarnation: Incarnation(5 << 120 | 7), generation: 3 };
        let one = Arc::new(MembershipNodeRecord { address, replica });
        let one = Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, one)]));
        encode_membership(&mut bytes, &one.unwrap());
        let want: &[u8] =
            &[1, 0, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, b'p', 1, 0, b'w'];
        assert_eq!(bytes[..want.len()], *want);
        let want: &[u8] = &[7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 5, 3, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(bytes[28..], *want);
    }

    /// Encoded values round-trip, with no bytes left over.
    #[test]
    fn everything_comes_back() {
        let mut bytes = Vec::new();
        entries().iter().for_each(|entry| encode_entry(&mut bytes, entry));
        let meta = SnapshotMeta {
            last_log_id: Some(id(3, 9)),
            last_membership: StoredMembership::new(Some(id(3, 9)), membership()),
        };
        encode_snapshot_meta(&mut bytes, &meta);
        encode_snapshot_meta(&mut bytes, &SnapshotMeta::default());
        let mut from = Bytes::from(bytes);
        for entry in entries() {
            assert_eq!(decode_entry(&mut from).unwrap(), entry);
        }
        assert_eq!(decode_snapshot_meta(&mut from).unwrap(), meta);
        assert_eq!(decode_snapshot_meta(&mut from).unwrap(), SnapshotMeta::default());
        assert!(from.is_empty());
    }

    /// A configuration without voters is refused.
    #[test]
    fn an_empty_configuration_is_refused() {
        let error = decode_membership(&mut Bytes::from_static(&[1, 0, 0, 0, 0, 0])).unwrap_err();
        assert_eq!(error.why, "a configuration has no voter");
    }

    proptest! {
        /// Hostile bytes give an error, or a value that is written as it was read; never a panic.
        #[test]
        fn arbitrary_bytes_are_refused_or_exact(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let bytes = Bytes::from(bytes);
            let mut from = bytes.clone();
            // A membership may name its nodes in any order; it is written in theirs.
            if let Ok(entry) = decode_entry(&mut from) && !matches!(entry.payload, Payload::Membership(_)) {
                let mut written = Vec::new();
                encode_entry(&mut written, &entry);
                prop_assert_eq!(&written[..], &bytes[..bytes.len() - from.len()]);
            }
            let mut from = bytes.clone();
            if let Ok(vote) = decode_vote(&mut from) {
                let mut written = Vec::new();
                encode_vote(&mut written, &vote);
                prop_assert_eq!(&written[..], &bytes[..17]);
            }
            let mut from = bytes.clone();
            if let Ok(meta) = decode_snapshot_meta(&mut from) {
                prop_assert!(meta.last_log_id.is_none() || bytes[0] == 1);
            }
        }

        /// Every cut of valid bytes is refused.
        #[test]
        fn a_cut_entry_is_refused(at in 0usize..1000) {
            let mut bytes = Vec::new();
            encode_entry(&mut bytes, &entries()[2]);
            let cut = Bytes::copy_from_slice(&bytes[..at % bytes.len()]);
            prop_assert!(decode_entry(&mut cut.clone()).is_err());
        }
    }
}
