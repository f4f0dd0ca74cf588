//! The storage of sorted sets: each member has a record by name with its score, and another in an index by score.

use crate::hashes::take_names;
use crate::head::Kind;
use crate::names::{NAMES, placed};
use crate::reply::Reply;
use crate::stop::{Done, Stop};
use crate::view::{Collection, View};
use bytes::Bytes;

/// The section of the score index.
pub(crate) const SCORES: u8 = b's';

/// A member with its score.
pub(crate) type Scored = (Bytes, f64);

/// Encodes a score so that byte order equals numeric order.
pub(crate) fn ordered(score: f64) -> [u8; 8] {
    let bits = if score == 0.0 { 0 } else { score.to_bits() };
    let bits = if bits >> 63 == 0 { bits | 1 << 63 } else { !bits };
    bits.to_be_bytes()
}

pub(crate) fn score_of(bytes: &[u8]) -> f64 {
    let bits = bytes.first_chunk::<8>().map_or(0, |bits| u64::from_be_bytes(*bits));
    f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
}

/// Decodes a key of the score index.
pub(crate) fn scored(place: &[u8]) -> Scored {
    (Bytes::copy_from_slice(place.get(8..).unwrap_or_default()), score_of(place))
}

pub(crate) fn ranked(score: f64, name: &[u8]) -> Vec<u8> {
    [&ordered(score)[..], name].concat()
}

pub(crate) fn score(view: &mut View<'_>, set: &Collection, name: &[u8]) -> Result<Option<f64>, Stop> {
    Ok(view.item(set, NAMES, &placed(name)?)?.map(|bytes| score_of(&bytes)))
}

pub(crate) fn put(
    view: &mut View<'_>,
    set: &mut Collection,
    name: &[u8],
    before: Option<f64>,
    score: f64,
) -> Result<(), Stop> {
    match before {
        Some(before) => view.take(set, SCORES, &ranked(before, name)),
        None => set.many.count += 1,
    }
    view.put(set, NAMES, &placed(name)?, ordered(score).to_vec());
    view.put(set, SCORES, &ranked(score, name), Bytes::new());
    Ok(())
}

/// Removes members from a sorted set and replies with their count.
pub(crate) fn take(view: &mut View<'_>, set: Collection, names: &[Bytes]) -> Done {
    take_names(view, set, names, |view, set, name, score| {
        view.take(set, SCORES, &[score, &name[..]].concat());
    })
}

/// Removes members whose scores are already known, without looking them up.
pub(crate) fn take_scored(view: &mut View<'_>, mut set: Collection, members: &[Scored]) -> Result<(), Stop> {
    if members.is_empty() {
        return Ok(());
    }
    if !view.take_all(&mut set, members.len()) {
        for (name, score) in members {
            view.take(&set, NAMES, &placed(name)?);
            view.take(&set, SCORES, &ranked(*score, name));
        }
        // Items that were read after their head has changed can be more; such a view is never committed.
        set.many.count = set.many.count.saturating_sub(members.len() as u64);
    }
    view.save(&set);
    Ok(())
}

/// Builds a reply of members with their scores.
pub(crate) fn with_scores(all: Vec<Scored>) -> Reply {
    Reply::Pairs(all.into_iter().map(|(name, score)| (Reply::Bulk(name), Reply::Double(score))).collect())
}

/// Replaces a key with a sorted set of these members.
pub(crate) fn write(view: &mut View<'_>, key: &[u8], all: Vec<Scored>) -> Done {
    view.remove(key)?;
    let mut set = view.begin_collection(key, Kind::Sorted);
    for (name, score) in &all {
        put(view, &mut set, name, None, *score)?;
    }
    view.save(&set);
    Ok(Reply::count(all.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encoded scores sort like the numbers, and round-trip.
    #[test]
    fn scores_are_in_order() {
        let scores = [f64::NEG_INFINITY, -1.5, -1e-300, 0.0, 1e-300, 2.0, 10.0, f64::INFINITY];
        assert!(scores.map(ordered).is_sorted());
        assert_eq!(scores.map(|score| score_of(&ordered(score))), scores);
        assert_eq!(ordered(-0.0), ordered(0.0));
    }
}
