//! The storage of sorted sets: each member has a record by name with its score, and another in an index by score.
//!
//! An index key holds the score and the name, or a long name's first 2,000 bytes and its digest. So the index is in order, except
//! within a *tie*: the long names with one score and one prefix. There the nth key stands for the nth name, whichever digest it has.
//! Commands count and select keys, and read a tie's names only to return them or to place a bound among them.

use crate::error::{CommandError, CommandResult, collect_all};
use crate::hashes::remove_members;
use crate::head::CollectionType;
use crate::limits::SHORT_MEMBER_BYTES_MAX;
use crate::member_key::{
    NAMES, encode_member_key, load_long_name, long_name_digest, remove_member, store_name,
};
use crate::read_cache::prefix_end;
use crate::reply::Reply;
use crate::view::{CollectionHandle, ScanDirection, TxnView};
use bytes::Bytes;

/// The section of the score index.
pub(crate) const SCORES: u8 = b's';

/// The length of the score and the prefix that the keys of a tie share.
const TIE_PREFIX_BYTES: usize = 8 + SHORT_MEMBER_BYTES_MAX;

/// A member with its score.
pub(crate) type ScoredMember = (Bytes, f64);

/// Encodes a score so that byte order equals numeric order.
pub(crate) fn encode_score(score: f64) -> [u8; 8] {
    let bits = if score == 0.0 { 0 } else { score.to_bits() };
    let bits = if bits >> 63 == 0 { bits | 1 << 63 } else { !bits };
    bits.to_be_bytes()
}

pub(crate) fn decode_score(bytes: &[u8]) -> f64 {
    let bits = bytes.first_chunk::<8>().map_or(0, |bits| u64::from_be_bytes(*bits));
    f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
}

/// The members that records of the index stand for.
pub(crate) fn load_indexed_members(
    view: &mut TxnView<'_>,
    set: &CollectionHandle,
    records: &[(Vec<u8>, Bytes)],
) -> Result<Vec<ScoredMember>, CommandError> {
    let mut members = Vec::with_capacity(records.len());
    collect_all(records.chunk_by(|(one, _), (other, _)| tie_prefix(one) == tie_prefix(other)).map(|run| {
        let tie =
            tie_prefix(&run[0].0).map(|prefix| read_tie(view, set, prefix)).transpose()?.unwrap_or_default();
        members.extend(run.iter().map(|(place, _)| {
            let name = match tie.binary_search_by(|(key, _)| key.cmp(place)) {
                Ok(index) => tie[index].1.clone(),
                Err(_) => Bytes::copy_from_slice(place.get(8..).unwrap_or_default()),
            };
            (name, decode_score(place))
        }));
        Ok(())
    }))?;
    Ok(members)
}

/// The index key just before a name among the members with `score`, or just after it. The name need not be a member.
pub(crate) fn find_index_bound(
    view: &mut TxnView<'_>,
    set: &CollectionHandle,
    (name, score): (&[u8], f64),
    is_behind: bool,
) -> Result<Vec<u8>, CommandError> {
    let mut place = encode_score_key(score, name);
    let Some(prefix) = tie_prefix(&place) else {
        place.extend(is_behind.then_some(0));
        return Ok(place);
    };
    let mut tie = read_tie(view, set, prefix)?.into_iter();
    let next = tie.find(|(_, other)| if is_behind { &other[..] > name } else { &other[..] >= name });
    Ok(next.map_or_else(|| prefix_end(prefix), |(key, _)| key))
}

/// `None` for the index key of a short name.
fn tie_prefix(place: &[u8]) -> Option<&[u8]> {
    (place.len() > TIE_PREFIX_BYTES).then(|| &place[..TIE_PREFIX_BYTES])
}

/// The keys of a tie, each with the name that it stands for.
fn read_tie(
    view: &mut TxnView<'_>,
    set: &CollectionHandle,
    prefix: &[u8],
) -> Result<Vec<(Vec<u8>, Bytes)>, CommandError> {
    let (start, end) = ([prefix, &[0]].concat(), prefix_end(prefix));
    let records =
        view.items_in_range(set, SCORES, (&start, Some(&end)), usize::MAX, ScanDirection::Ascending)?;
    let mut names =
        collect_all(records.iter().map(|(place, _)| load_long_name(view, set, &place[TIE_PREFIX_BYTES..])))?;
    names.sort_unstable();
    Ok(records.into_iter().map(|(place, _)| place).zip(names).collect())
}

fn encode_score_key(score: f64, name: &[u8]) -> Vec<u8> {
    match long_name_digest(name) {
        Some(digest) => [&encode_score(score)[..], &name[..SHORT_MEMBER_BYTES_MAX], &digest].concat(),
        None => [&encode_score(score)[..], name].concat(),
    }
}

pub(crate) fn read_score(
    view: &mut TxnView<'_>,
    set: &CollectionHandle,
    name: &[u8],
) -> Result<Option<f64>, CommandError> {
    Ok(view.read_item(set, NAMES, &encode_member_key(name))?.map(|bytes| decode_score(&bytes)))
}

pub(crate) fn put_member(
    view: &mut TxnView<'_>,
    set: &mut CollectionHandle,
    name: &Bytes,
    before: Option<f64>,
    score: f64,
) -> Result<(), CommandError> {
    let place = encode_member_key(name);
    match before {
        Some(before) => view.remove_item(set, SCORES, &encode_score_key(before, name)),
        None => {
            store_name(view, set, &place, name)?;
            set.meta.count += 1;
        }
    }
    view.put_item(set, NAMES, &place, encode_score(score).to_vec());
    view.put_item(set, SCORES, &encode_score_key(score, name), Bytes::new());
    Ok(())
}

/// Removes members from a sorted set and replies with their count.
pub(crate) fn remove_zset_members(
    view: &mut TxnView<'_>,
    set: CollectionHandle,
    names: &[Bytes],
) -> CommandResult {
    remove_members(view, set, names, |view, set, name, score| {
        view.remove_item(set, SCORES, &encode_score_key(decode_score(score), name));
    })
}

/// Removes members whose scores are already known, without looking them up.
pub(crate) fn remove_scored_members(
    view: &mut TxnView<'_>,
    mut set: CollectionHandle,
    members: &[ScoredMember],
) -> Result<(), CommandError> {
    if members.is_empty() {
        return Ok(());
    }
    if !view.try_bulk_clear(&mut set, members.len()) {
        for (name, score) in members {
            remove_member(view, &set, &encode_member_key(name))?;
            view.remove_item(&set, SCORES, &encode_score_key(*score, name));
        }
        // Items read after the head has changed can outnumber its count; such a view is never committed.
        set.meta.count = set.meta.count.saturating_sub(members.len() as u64);
    }
    view.save_head(&set);
    Ok(())
}

/// Builds a reply of members with their scores.
pub(crate) fn reply_with_scores(all: Vec<ScoredMember>) -> Reply {
    Reply::Pairs(all.into_iter().map(|(name, score)| (Reply::Bulk(name), Reply::Double(score))).collect())
}

/// Replaces a key with a sorted set of these members.
pub(crate) fn replace_sorted_set(
    view: &mut TxnView<'_>,
    key: &[u8],
    all: Vec<ScoredMember>,
) -> CommandResult {
    view.remove_key(key)?;
    let mut set = view.create_collection(key, CollectionType::Sorted)?;
    for (name, score) in &all {
        put_member(view, &mut set, name, None, *score)?;
    }
    view.save_head(&set);
    Ok(Reply::integer_from_count(all.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encoded scores sort like the numbers, and round-trip.
    #[test]
    fn scores_are_in_order() {
        let scores = [f64::NEG_INFINITY, -1.5, -1e-300, 0.0, 1e-300, 2.0, 10.0, f64::INFINITY];
        assert!(scores.map(encode_score).is_sorted());
        assert_eq!(scores.map(|score| decode_score(&encode_score(score))), scores);
        assert_eq!(encode_score(-0.0), encode_score(0.0));
    }
}
