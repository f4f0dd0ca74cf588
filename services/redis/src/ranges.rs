//! Ranges of sorted sets: by rank, by score, or lexicographic if all members have the same score.

use crate::head::Kind;
use crate::names::NAME_BYTES_MAX;
use crate::reply::Reply;
use crate::request::{float, integer, is};
use crate::scores::{SCORES, Scored, ordered, ranked, scored, take_scored, with_scores, write};
use crate::stop::{Done, Stop, refused, syntax};
use crate::strings::range;
use crate::view::{Collection, Direction, Row, View};
use bytes::Bytes;

/// An inclusive or exclusive bound of a range of scores or names.
#[derive(Clone, Debug, PartialEq)]
struct Bound<T> {
    at: T,
    is_open: bool,
}

/// A lexicographic bound: a name, or before or after all names.
#[derive(Clone, Debug, PartialEq, PartialOrd)]
enum Name {
    First,
    At(Bytes),
    Last,
}

#[derive(Clone, Debug, PartialEq)]
enum By {
    Place(i64, i64),
    Score(Bound<f64>, Bound<f64>),
    Name(Bound<Name>, Bound<Name>),
}

/// A range query on a sorted set.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Range {
    by: By,
    is_backwards: bool,
    skipped: usize,
    most: usize,
}

impl Range {
    pub(crate) const ALL: Self =
        Self { by: By::Place(0, -1), is_backwards: false, skipped: 0, most: usize::MAX };

    fn of(by: By) -> Self {
        Self { by, ..Self::ALL }
    }

    /// At most `count` members from one end, after `skipped` others.
    pub(crate) fn at_end(is_backwards: bool, (skipped, count): (usize, usize)) -> Self {
        let rank = |rank: usize| i64::try_from(rank).unwrap_or(i64::MAX);
        let by = By::Place(rank(skipped), rank(skipped.saturating_add(count.max(1)) - 1));
        Self { by, is_backwards, skipped: 0, most: count }
    }
}

fn score_bound(argument: &[u8]) -> Result<Bound<f64>, Stop> {
    let (text, is_open) = match argument.strip_prefix(b"(") {
        Some(rest) => (rest, true),
        None => (argument, false),
    };
    let at = float(text).or_else(|_| refused("ERR min or max is not a float"))?;
    Ok(Bound { at, is_open })
}

fn name_bound(argument: &Bytes) -> Result<Bound<Name>, Stop> {
    match argument.first() {
        Some(b'-') if argument.len() == 1 => Ok(Bound { at: Name::First, is_open: false }),
        Some(b'+') if argument.len() == 1 => Ok(Bound { at: Name::Last, is_open: false }),
        Some(first @ (b'(' | b'[')) => {
            Ok(Bound { at: Name::At(argument.slice(1..)), is_open: *first == b'(' })
        }
        _ => refused("ERR min or max not valid string range item"),
    }
}

fn by_scores(from: &[u8], to: &[u8]) -> Result<By, Stop> {
    Ok(By::Score(score_bound(from)?, score_bound(to)?))
}

fn by_names(from: &Bytes, to: &Bytes) -> Result<By, Stop> {
    Ok(By::Name(name_bound(from)?, name_bound(to)?))
}

/// Reads a range of a sorted set in the requested order. A range by score or name does not read the members before it.
pub(crate) fn ranged(view: &mut View<'_>, key: &[u8], wanted: &Range) -> Result<Vec<Scored>, Stop> {
    let Some(set) = view.open(key, Kind::Sorted)? else { return Ok(Vec::new()) };
    let Range { by, is_backwards, skipped, most } = wanted;
    let enough = if *most == 0 { 0 } else { skipped.saturating_add(*most) };
    let direction = if *is_backwards { Direction::Descending } else { Direction::Ascending };
    let found = match by {
        By::Place(from, to) => match range(*from, *to, set.count()) {
            Some(ranks) => by_rank(view, &set, ranks, *is_backwards)?,
            None => Vec::new(),
        },
        By::Score(from, to) => {
            let (from, to) = (score_edge(from.at, from.is_open), score_edge(to.at, !to.is_open));
            view.range(&set, SCORES, (&from, Some(&to)), enough, direction)?
        }
        By::Name(from, to) => match common_score(view, &set)? {
            Some(score) => {
                let (from, to) =
                    (name_edge(score, &from.at, from.is_open), name_edge(score, &to.at, !to.is_open));
                view.range(&set, SCORES, (&from, Some(&to)), enough, direction)?
            }
            // Redis leaves a lexicographic range unspecified if scores differ.
            None => {
                let mut all = view.range(&set, SCORES, (&[], None), usize::MAX, direction)?;
                all.retain(|(place, _)| is_between(&Name::At(scored(place).0), from, to));
                all
            }
        },
    };
    Ok(found.iter().skip(*skipped).take(*most).map(|(place, _)| scored(place)).collect())
}

/// Reads the members between two ranks, from the nearer end.
fn by_rank(
    view: &mut View<'_>,
    set: &Collection,
    (from, to): (usize, usize),
    is_backwards: bool,
) -> Result<Row, Stop> {
    let behind = set.count() - 1 - to;
    let (is_from_far_end, skipped) = (behind < from, from.min(behind));
    let count = skipped + to + 1 - from;
    let mut part = match is_backwards == is_from_far_end {
        true => view.first(set, SCORES, &[], count)?,
        false => view.last(set, SCORES, None, count)?,
    };
    part.drain(..skipped.min(part.len()));
    if is_from_far_end {
        part.reverse();
    }
    Ok(part)
}

/// The key just before all members with a score, or just after them.
fn score_edge(score: f64, is_behind: bool) -> Vec<u8> {
    // Even infinity leaves room above it.
    (u64::from_be_bytes(ordered(score)) + u64::from(is_behind)).to_be_bytes().to_vec()
}

/// The key just before a name among the members with `score`, or just after it.
fn name_edge(score: f64, name: &Name, is_behind: bool) -> Vec<u8> {
    match name {
        Name::First => score_edge(score, false),
        Name::Last => score_edge(score, true),
        Name::At(name) => {
            // The rest of a longer bound cannot decide a comparison.
            let mut place = ranked(score, &name[..name.len().min(NAME_BYTES_MAX + 1)]);
            place.extend(is_behind.then_some(0));
            place
        }
    }
}

/// The score that all members have, if there is one.
fn common_score(view: &mut View<'_>, set: &Collection) -> Result<Option<f64>, Stop> {
    let (lowest, highest) = (view.first(set, SCORES, &[], 1), view.last(set, SCORES, None, 1));
    let score = |row: Row| row.first().map(|(place, _)| scored(place).1);
    let (lowest, highest) = (score(lowest?), score(highest?));
    Ok(lowest.filter(|_| lowest == highest))
}

fn is_between(name: &Name, from: &Bound<Name>, to: &Bound<Name>) -> bool {
    let is_above = if from.is_open { *name > from.at } else { *name >= from.at };
    is_above && if to.is_open { *name < to.at } else { *name <= to.at }
}

/// Parses the `WITHSCORES` and `LIMIT` options; returns whether scores were requested.
fn options(arguments: &[Bytes], range: &mut Range, may_have_scores: bool) -> Result<bool, Stop> {
    let (mut has_scores, mut rest) = (false, arguments);
    loop {
        rest = match rest {
            [] => return Ok(has_scores),
            [word, rest @ ..] if may_have_scores && is(word, "WITHSCORES") => {
                has_scores = true;
                rest
            }
            [word, skipped, most, rest @ ..] if is(word, "LIMIT") => {
                let (skipped, most) = (integer(skipped)?, integer(most)?);
                // A negative offset selects nothing; a negative count means no limit.
                (range.skipped, range.most) = match usize::try_from(skipped) {
                    Ok(skipped) => (skipped, usize::try_from(most).unwrap_or(usize::MAX)),
                    Err(_) => (0, 0),
                };
                rest
            }
            _ => return syntax(),
        };
    }
}

fn told(found: Vec<Scored>, has_scores: bool) -> Reply {
    if has_scores { with_scores(found) } else { Reply::bulks(found.into_iter().map(|(name, _)| name)) }
}

/// Parses the arguments of `ZRANGE key from to [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`.
fn any_range(arguments: &[Bytes], may_have_scores: bool) -> Result<(Range, bool), Stop> {
    let (from, to) = (&arguments[0], &arguments[1]);
    let (mut by, mut is_backwards, mut rest) = (None, false, Vec::new());
    for option in &arguments[2..] {
        match () {
            () if is(option, "BYSCORE") => by = Some(true),
            () if is(option, "BYLEX") => by = Some(false),
            () if is(option, "REV") => is_backwards = true,
            () => rest.push(option.clone()),
        }
    }
    let (low, high) = if is_backwards && by.is_some() { (to, from) } else { (from, to) };
    let mut range = Range::of(match by {
        Some(true) => by_scores(low, high)?,
        Some(false) => by_names(low, high)?,
        None => By::Place(integer(from)?, integer(to)?),
    });
    range.is_backwards = is_backwards;
    let has_scores = options(&rest, &mut range, may_have_scores)?;
    if by.is_none() && range.most != usize::MAX {
        return refused(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        );
    }
    if by == Some(false) && has_scores {
        return refused("ERR syntax error, WITHSCORES not supported in combination with BYLEX");
    }
    Ok((range, has_scores))
}

pub(crate) fn zrange(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (range, has_scores) = any_range(&arguments[1..], true)?;
    Ok(told(ranged(view, &arguments[0], &range)?, has_scores))
}

pub(crate) fn zrangestore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (range, _) = any_range(&arguments[2..], false)?;
    let found = ranged(view, &arguments[1], &range)?;
    write(view, &arguments[0], found)
}

fn one_range(
    view: &mut View<'_>,
    arguments: &[Bytes],
    by: By,
    is_backwards: bool,
    may_have_scores: bool,
) -> Done {
    let mut range = Range { is_backwards, ..Range::of(by) };
    let has_scores = options(&arguments[3..], &mut range, may_have_scores)?;
    Ok(told(ranged(view, &arguments[0], &range)?, has_scores))
}

pub(crate) fn zrevrange(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    one_range(view, arguments, By::Place(integer(&arguments[1])?, integer(&arguments[2])?), true, true)
}

pub(crate) fn zrangebyscore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    one_range(view, arguments, by_scores(&arguments[1], &arguments[2])?, false, true)
}

pub(crate) fn zrevrangebyscore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    one_range(view, arguments, by_scores(&arguments[2], &arguments[1])?, true, true)
}

pub(crate) fn zrangebylex(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    one_range(view, arguments, by_names(&arguments[1], &arguments[2])?, false, false)
}

pub(crate) fn zrevrangebylex(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    one_range(view, arguments, by_names(&arguments[2], &arguments[1])?, true, false)
}

pub(crate) fn zcount(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    count(view, &arguments[0], by_scores(&arguments[1], &arguments[2])?)
}

pub(crate) fn zlexcount(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    count(view, &arguments[0], by_names(&arguments[1], &arguments[2])?)
}

fn count(view: &mut View<'_>, key: &[u8], by: By) -> Done {
    let is_all = match &by {
        By::Score(from, to) => {
            !from.is_open && !to.is_open && (from.at, to.at) == (f64::NEG_INFINITY, f64::INFINITY)
        }
        By::Name(from, to) => from.at == Name::First && to.at == Name::Last,
        By::Place(..) => false,
    };
    Ok(Reply::count(match is_all {
        true => view.open(key, Kind::Sorted)?.map_or(0, |set| set.count()),
        false => ranged(view, key, &Range::of(by))?.len(),
    }))
}

fn remove(view: &mut View<'_>, arguments: &[Bytes], by: By) -> Done {
    let found = ranged(view, &arguments[0], &Range::of(by))?;
    if let Some(set) = view.open_to_change(&arguments[0], Kind::Sorted)? {
        take_scored(view, set, &found)?;
    }
    Ok(Reply::count(found.len()))
}

pub(crate) fn zremrangebyrank(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    remove(view, arguments, By::Place(integer(&arguments[1])?, integer(&arguments[2])?))
}

pub(crate) fn zremrangebyscore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    remove(view, arguments, by_scores(&arguments[1], &arguments[2])?)
}

pub(crate) fn zremrangebylex(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    remove(view, arguments, by_names(&arguments[1], &arguments[2])?)
}
