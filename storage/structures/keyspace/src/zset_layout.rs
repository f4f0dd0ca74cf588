//! The storage of sorted sets: each member has a record by name with its score, and another in an index by score.

use crate::error::{CommandError, CommandResult};
use crate::hashes::remove_members;
use crate::head::CollectionType;
use crate::member_key::{NAMES, encode_member_key};
use crate::reply::Reply;
use crate::view::{CollectionHandle, TxnView};
use bytes::Bytes;

/// The section of the score index.
pub(crate) const SCORES: u8 = b's';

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

/// Decodes a key of the score index.
pub(crate) fn decode_score_key(place: &[u8]) -> ScoredMember {
    (Bytes::copy_from_slice(place.get(8..).unwrap_or_default()), decode_score(place))
}

pub(crate) fn encode_score_key(score: f64, name: &[u8]) -> Vec<u8> {
    [&encode_score(score)[..], name].concat()
}

pub(crate) fn read_score(
    view: &mut TxnView<'_>,
    set: &CollectionHandle,
    name: &[u8],
) -> Result<Option<f64>, CommandError> {
    Ok(view.read_item(set, NAMES, &encode_member_key(name)?)?.map(|bytes| decode_score(&bytes)))
}

pub(crate) fn put_member(
    view: &mut TxnView<'_>,
    set: &mut CollectionHandle,
    name: &[u8],
    before: Option<f64>,
    score: f64,
) -> Result<(), CommandError> {
    match before {
        Some(before) => view.remove_item(set, SCORES, &encode_score_key(before, name)),
        None => set.meta.count += 1,
    }
    view.put_item(set, NAMES, &encode_member_key(name)?, encode_score(score).to_vec());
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
        view.remove_item(set, SCORES, &[score, &name[..]].concat());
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
            view.remove_item(&set, NAMES, &encode_member_key(name)?);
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
    let mut set = view.create_collection(key, CollectionType::Sorted);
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
