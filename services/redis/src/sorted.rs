//! Sorted set commands.

use crate::hashes::random_members;
use crate::head::Kind;
use crate::lists::{count_of, count_of_some, numbered};
use crate::ranges::{Range, ranged};
use crate::reply::Reply;
use crate::request::{float, is};
use crate::scan::Scan;
use crate::scores::{
    SCORES, Scored, put, ranked, score, score_of, scored, take, take_scored, with_scores, write,
};
use crate::sets::{self, Of, limit};
use crate::stop::{Done, Stop, refused, syntax};
use crate::view::{Collection, Direction, View};
use bytes::Bytes;
use std::collections::BTreeMap;

pub(crate) fn zadd(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (mut only_new, mut only_old, mut only_more, mut only_less) = (false, false, false, false);
    let (mut counts_changes, mut adds) = (false, false);
    let mut from = 1;
    while let Some(option) = arguments.get(from) {
        match () {
            () if is(option, "NX") => only_new = true,
            () if is(option, "XX") => only_old = true,
            () if is(option, "GT") => only_more = true,
            () if is(option, "LT") => only_less = true,
            () if is(option, "CH") => counts_changes = true,
            () if is(option, "INCR") => adds = true,
            () => break,
        }
        from += 1;
    }
    let (pairs, []) = arguments[from..].as_chunks::<2>() else { return syntax() };
    if pairs.is_empty() {
        return syntax();
    }
    if only_new && only_old {
        return refused("ERR XX and NX options at the same time are not compatible");
    }
    if (only_new && (only_more || only_less)) || (only_more && only_less) {
        return refused("ERR GT, LT, and/or NX options at the same time are not compatible");
    }
    if adds && pairs.len() > 1 {
        return refused("ERR INCR option supports a single increment-element pair");
    }
    let pairs = pairs.iter().map(|[score, name]| Ok((float(score)?, name)));
    let pairs = pairs.collect::<Result<Vec<_>, Stop>>()?;
    let mut set = match only_old {
        true => match view.open_to_change(&arguments[0], Kind::Sorted)? {
            Some(set) => set,
            None => return Ok(if adds { Reply::Nothing } else { Reply::Integer(0) }),
        },
        false => view.open_or_begin(&arguments[0], Kind::Sorted)?,
    };
    // Collect first, so that all missing records are fetched at once.
    let read: Vec<_> = pairs.iter().map(|(_, name)| score(view, &set, name)).collect();
    read.into_iter().try_for_each(|score| score.map(drop))?;
    let (mut new, mut changed, mut last) = (0, 0, None);
    for (given, name) in pairs {
        let before = score(view, &set, name)?;
        let after = match before {
            Some(before) if adds => before + given,
            _ => given,
        };
        if after.is_nan() {
            return refused("ERR resulting score is not a number (NaN)");
        }
        let is_wanted = match before {
            None => !only_old,
            Some(before) => !(only_new || (only_more && after <= before) || (only_less && after >= before)),
        };
        last = is_wanted.then_some(after);
        if is_wanted && before != Some(after) {
            put(view, &mut set, name, before, after)?;
            new += usize::from(before.is_none());
            changed += 1;
        }
    }
    if changed > 0 {
        view.save(&set);
    }
    Ok(match adds {
        true => last.map_or(Reply::Nothing, Reply::Double),
        false => Reply::count(if counts_changes { changed } else { new }),
    })
}

pub(crate) fn zincrby(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    zadd(view, &[arguments[0].clone(), "INCR".into(), arguments[1].clone(), arguments[2].clone()])
}

pub(crate) fn zrem(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    match view.open_to_change(&arguments[0], Kind::Sorted)? {
        Some(set) => take(view, set, &arguments[1..]),
        None => Ok(Reply::Integer(0)),
    }
}

pub(crate) fn zcard(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::count(view.open(&arguments[0], Kind::Sorted)?.map_or(0, |set| set.count())))
}

fn scores(view: &mut View<'_>, arguments: &[Bytes]) -> Result<Vec<Reply>, Stop> {
    let set = view.open(&arguments[0], Kind::Sorted)?;
    let found: Vec<Result<Option<f64>, Stop>> = arguments[1..]
        .iter()
        .map(|name| set.as_ref().map_or(Ok(None), |set| score(view, set, name)))
        .collect();
    found.into_iter().map(|found| Ok(found?.map_or(Reply::Nothing, Reply::Double))).collect()
}

pub(crate) fn zscore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(scores(view, arguments)?.remove(0))
}

pub(crate) fn zmscore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::Array(scores(view, arguments)?))
}

fn rank(view: &mut View<'_>, arguments: &[Bytes], is_backwards: bool) -> Done {
    let has_score = match &arguments[2..] {
        [] => false,
        [with] if is(with, "WITHSCORE") => true,
        _ => return syntax(),
    };
    let nothing = if has_score { Reply::NoArray } else { Reply::Nothing };
    let Some(set) = view.open(&arguments[0], Kind::Sorted)? else { return Ok(nothing) };
    let Some(score) = score(view, &set, &arguments[1])? else { return Ok(nothing) };
    let before = count_before(view, &set, &ranked(score, &arguments[1]))?;
    let rank = if is_backwards { set.count().saturating_sub(before + 1) } else { before };
    Ok(match has_score {
        true => Reply::Array(vec![Reply::count(rank), Reply::Double(score)]),
        false => Reply::count(rank),
    })
}

/// Counts the members before `place`. It reads towards both ends until it reaches the nearer one.
fn count_before(view: &mut View<'_>, set: &Collection, place: &[u8]) -> Result<usize, Stop> {
    let mut most = 64;
    loop {
        let before = view.range(set, SCORES, (&[], Some(place)), most, Direction::Descending);
        let behind = view.range(set, SCORES, (place, None), most, Direction::Ascending);
        match (before?.len(), behind?.len()) {
            (before, _) if before < most => return Ok(before),
            (_, behind) if behind < most => return Ok(set.count().saturating_sub(behind)),
            _ => most *= 4,
        }
    }
}

pub(crate) fn zrank(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    rank(view, arguments, false)
}

pub(crate) fn zrevrank(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    rank(view, arguments, true)
}

fn pop_some(view: &mut View<'_>, key: &[u8], is_last: bool, count: usize) -> Result<Vec<Scored>, Stop> {
    let Some(set) = view.open_to_change(key, Kind::Sorted)? else { return Ok(Vec::new()) };
    let count = count.min(set.count());
    let found = match is_last {
        true => view.last(&set, SCORES, None, count)?,
        false => view.first(&set, SCORES, &[], count)?,
    };
    let found: Vec<Scored> = found.iter().map(|(place, _)| scored(place)).collect();
    take_scored(view, set, &found)?;
    Ok(found)
}

fn pop(view: &mut View<'_>, arguments: &[Bytes], is_last: bool) -> Done {
    let count = match &arguments[1..] {
        [] => None,
        [count] => Some(count_of(count)?),
        _ => return syntax(),
    };
    let found = pop_some(view, &arguments[0], is_last, count.unwrap_or(1))?;
    Ok(match count {
        Some(_) => with_scores(found),
        None => Reply::Array(
            found.into_iter().flat_map(|(name, score)| [Reply::Bulk(name), Reply::Double(score)]).collect(),
        ),
    })
}

pub(crate) fn zpopmin(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    pop(view, arguments, false)
}

pub(crate) fn zpopmax(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    pop(view, arguments, true)
}

fn pop_first(view: &mut View<'_>, keys: &[Bytes], is_last: bool) -> Done {
    for key in keys {
        if let Some((name, score)) = pop_some(view, key, is_last, 1)?.into_iter().next() {
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), Reply::Bulk(name), Reply::Double(score)]));
        }
    }
    Ok(Reply::NoArray)
}

pub(crate) fn bzpopmin(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    pop_first(view, &arguments[..arguments.len() - 1], false)
}

pub(crate) fn bzpopmax(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    pop_first(view, &arguments[..arguments.len() - 1], true)
}

pub(crate) fn zmpop(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (keys, options) = numbered(arguments)?;
    let (end, count) = match options {
        [end] => (end, 1),
        [end, word, count] if is(word, "COUNT") => (end, count_of_some(count)?),
        _ => return syntax(),
    };
    let is_last = match () {
        () if is(end, "MIN") => false,
        () if is(end, "MAX") => true,
        () => return syntax(),
    };
    for key in keys {
        let found = pop_some(view, key, is_last, count)?;
        if !found.is_empty() {
            let pair = |(name, score)| Reply::Array(vec![Reply::Bulk(name), Reply::Double(score)]);
            return Ok(Reply::Array(vec![
                Reply::Bulk(key.clone()),
                Reply::Array(found.into_iter().map(pair).collect()),
            ]));
        }
    }
    Ok(Reply::NoArray)
}

pub(crate) fn bzmpop(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    zmpop(view, &arguments[1..])
}

pub(crate) fn zrandmember(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    random_members(view, arguments, Kind::Sorted, "WITHSCORES", |score| Reply::Double(score_of(&score)))
}

pub(crate) fn zscan(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let scan = Scan::read(&arguments[1..], &[])?;
    let set = view.open(&arguments[0], Kind::Sorted)?;
    scan.answer(view, set.as_ref(), |name, score, into| {
        into.extend([Reply::Bulk(name), Reply::text(crate::reply::shown(score_of(&score)))]);
    })
}

/// How a member's scores in several sets are aggregated.
#[derive(Clone, Copy)]
enum Sum {
    Added,
    Min,
    Max,
}

/// The members of a set or a sorted set; those of a set have the score 1.
fn members(view: &mut View<'_>, key: &[u8]) -> Result<Vec<Scored>, Stop> {
    match view.open(key, Kind::Sorted) {
        Err(Stop::Refused(_)) => Ok(sets::all(view, key)?.into_iter().map(|name| (name, 1.0)).collect()),
        Err(stop) => Err(stop),
        Ok(None) => Ok(Vec::new()),
        Ok(Some(_)) => ranged(view, key, &Range::ALL),
    }
}

fn combined(view: &mut View<'_>, arguments: &[Bytes], of: Of) -> Result<(Vec<Scored>, bool), Stop> {
    let (keys, mut options) = numbered(arguments)?;
    let (mut weights, mut sum, mut has_scores) = (vec![1.0; keys.len()], Sum::Added, false);
    loop {
        match options {
            [] => break,
            [word, rest @ ..] if is(word, "WEIGHTS") && of != Of::Diff && rest.len() >= keys.len() => {
                let read = rest[..keys.len()].iter().map(|weight| float(weight));
                weights =
                    read.collect::<Result<_, _>>().or_else(|_| refused("ERR weight value is not a float"))?;
                options = &rest[keys.len()..];
            }
            [word, how, rest @ ..] if is(word, "AGGREGATE") && of != Of::Diff => {
                sum = match () {
                    () if is(how, "SUM") => Sum::Added,
                    () if is(how, "MIN") => Sum::Min,
                    () if is(how, "MAX") => Sum::Max,
                    () => return syntax(),
                };
                options = rest;
            }
            [word, rest @ ..] if is(word, "WITHSCORES") => {
                has_scores = true;
                options = rest;
            }
            _ => return syntax(),
        }
    }
    let sets: Vec<_> = keys.iter().map(|key| members(view, key)).collect();
    let sets = sets.into_iter().collect::<Result<Vec<_>, _>>()?;
    // The sum of opposite infinities, and zero times infinity, count as zero.
    let number = |score: f64| if score.is_nan() { 0.0 } else { score };
    let mut all = BTreeMap::<Bytes, (f64, usize)>::new();
    for (at, (set, weight)) in sets.into_iter().zip(weights).enumerate() {
        for (name, score) in set {
            let score = number(score * weight);
            match all.get_mut(&name) {
                Some((_, seen)) if of == Of::Diff => *seen += 1,
                None if of == Of::Diff && at > 0 => {}
                Some((before, seen)) => {
                    *before = match sum {
                        Sum::Added => number(*before + score),
                        Sum::Min => before.min(score),
                        Sum::Max => before.max(score),
                    };
                    *seen += 1;
                }
                None => drop(all.insert(name, (score, 1))),
            }
        }
    }
    let is_in = |seen: usize| match of {
        Of::Inter => seen == keys.len(),
        Of::Union => true,
        Of::Diff => seen == 1,
    };
    let all = all.into_iter().filter(|(_, (_, seen))| is_in(*seen));
    let mut all: Vec<Scored> = all.map(|(name, (score, _))| (name, score)).collect();
    all.sort_by(|(_, one), (_, other)| one.total_cmp(other));
    Ok((all, has_scores))
}

fn told(view: &mut View<'_>, arguments: &[Bytes], of: Of) -> Done {
    let (all, has_scores) = combined(view, arguments, of)?;
    Ok(if has_scores { with_scores(all) } else { Reply::bulks(all.into_iter().map(|(name, _)| name)) })
}

fn stored(view: &mut View<'_>, arguments: &[Bytes], of: Of) -> Done {
    let (all, _) = combined(view, &arguments[1..], of)?;
    write(view, &arguments[0], all)
}

pub(crate) fn zinter(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    told(view, arguments, Of::Inter)
}

pub(crate) fn zunion(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    told(view, arguments, Of::Union)
}

pub(crate) fn zdiff(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    told(view, arguments, Of::Diff)
}

pub(crate) fn zinterstore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    stored(view, arguments, Of::Inter)
}

pub(crate) fn zunionstore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    stored(view, arguments, Of::Union)
}

pub(crate) fn zdiffstore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    stored(view, arguments, Of::Diff)
}

pub(crate) fn zintercard(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (keys, options) = numbered(arguments)?;
    let limit = limit(options)?;
    let (all, _) = combined(view, &arguments[..=keys.len()], Of::Inter)?;
    Ok(Reply::count(all.len().min(limit)))
}
