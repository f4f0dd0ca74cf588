//! Lists: items are stored under consecutive numbers, so that both ends can grow.
//!
//! A commit need not delete many items popped from the left: the head records where the list starts, and the sweep deletes
//! the earlier items. On the right it must delete them, because nodes of earlier builds take the last stored item for the
//! end of the list.

use crate::head::{Kind, LIST_ITEMS as ITEMS};
use crate::reply::Reply;
use crate::request::{integer, is};
use crate::stop::{Done, Stop, refused, syntax};
use crate::strings::range;
use crate::view::{Collection, SWEPT_ITEMS_MIN, View};
use bytes::Bytes;

/// How many items a search reads first. Each further step reads as many as all before.
const SEARCH_STEP_MIN: usize = 64;

/// A list is rewritten if that takes this many times fewer writes than deleting its right end.
const REWRITE_FACTOR: usize = 4;

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

impl End {
    fn read(argument: &[u8]) -> Result<Self, Stop> {
        match () {
            () if is(argument, "LEFT") => Ok(Self::Left),
            () if is(argument, "RIGHT") => Ok(Self::Right),
            () => syntax(),
        }
    }
}

fn place(list: &Collection, at: usize) -> [u8; 8] {
    list.many.more[0].wrapping_add(at as u64).to_be_bytes()
}

fn add(view: &mut View<'_>, list: &mut Collection, end: End, item: &Bytes) {
    let at = match end {
        End::Left => {
            list.many.more[0] = list.many.more[0].wrapping_sub(1);
            0
        }
        End::Right => list.count(),
    };
    list.many.count += 1;
    view.put(list, ITEMS, &place(list, at), item.clone());
}

fn take(view: &mut View<'_>, list: &mut Collection, end: End) -> Result<Option<Bytes>, Stop> {
    let item = at_end(view, list, end, 0, 1)?.pop();
    cut(view, list, end, usize::from(item.is_some()))?;
    Ok(item)
}

fn items(view: &mut View<'_>, list: &Collection, from: usize, count: usize) -> Result<Vec<Bytes>, Stop> {
    // Start right after the previous item, so that the view detects a sequential scan and reads further ahead.
    let before = u64::from_be_bytes(place(list, from)).wrapping_sub(1);
    view.first_values(list, ITEMS, &[&before.to_be_bytes()[..], &[0]].concat(), count)
}

/// At most `count` items from an end inwards, after `skipped` others.
fn at_end(
    view: &mut View<'_>,
    list: &Collection,
    end: End,
    skipped: usize,
    count: usize,
) -> Result<Vec<Bytes>, Stop> {
    let left = list.count().saturating_sub(skipped);
    let count = count.min(left);
    match end {
        End::Left => items(view, list, skipped, count),
        // The view reads ahead in the scan's direction, where the next pops will be.
        End::Right if count <= SEARCH_STEP_MIN => {
            let found = view.last(list, ITEMS, Some(&place(list, left)), count)?;
            Ok(found.into_iter().map(|(_, item)| item).collect())
        }
        End::Right => {
            let mut found = items(view, list, left - count, count)?;
            found.reverse();
            Ok(found)
        }
    }
}

/// Removes `count` items at an end.
fn cut(view: &mut View<'_>, list: &mut Collection, end: End, count: usize) -> Result<(), Stop> {
    if view.take_all(list, count) {
        return Ok(());
    }
    let kept = list.count() - count;
    match end {
        End::Left => {
            if !view.leave_popped(list, count) {
                (0..count).for_each(|at| view.take(list, ITEMS, &place(list, at)));
            }
            list.many.more[0] = list.many.more[0].wrapping_add(count as u64);
        }
        End::Right if count >= SWEPT_ITEMS_MIN && count / REWRITE_FACTOR >= kept => {
            let items = items(view, list, 0, kept)?;
            *list = view.successor(list);
            put_all(view, list, 0, items);
        }
        End::Right => (kept..list.count()).for_each(|at| view.take(list, ITEMS, &place(list, at))),
    }
    list.many.count = kept as u64;
    Ok(())
}

fn put_all(view: &mut View<'_>, list: &Collection, from: usize, items: impl IntoIterator<Item = Bytes>) {
    for (at, item) in (from..).zip(items) {
        view.put(list, ITEMS, &place(list, at), item);
    }
}

/// The indexes of the first `wanted` items that equal `item`, among at most `most` from an end inwards.
fn search(
    view: &mut View<'_>,
    list: &Collection,
    end: End,
    item: &Bytes,
    (wanted, most): (usize, usize),
) -> Result<Vec<usize>, Stop> {
    let (mut found, mut seen, most) = (Vec::new(), 0, most.min(list.count()));
    while seen < most && found.len() < wanted {
        let step = if wanted >= most { most } else { seen.max(SEARCH_STEP_MIN).min(most - seen) };
        let equal = (seen..).zip(at_end(view, list, end, seen, step)?).filter(|(_, other)| other == item);
        found.extend(equal.map(|(at, _)| if end == End::Left { at } else { list.count() - 1 - at }));
        seen += step;
    }
    found.truncate(wanted);
    Ok(found)
}

/// A part of a list by its offset from the left, or from the right if `is_backwards`.
pub(crate) fn part(
    view: &mut View<'_>,
    key: &[u8],
    is_backwards: bool,
    (skipped, count): (usize, usize),
) -> Result<Vec<Bytes>, Stop> {
    let Some(list) = view.open(key, Kind::List)? else { return Ok(Vec::new()) };
    at_end(view, &list, if is_backwards { End::Right } else { End::Left }, skipped, count)
}

/// Replaces a key with a list of these items.
pub(crate) fn write(
    view: &mut View<'_>,
    key: &[u8],
    items: impl IntoIterator<Item = Bytes>,
    until: u64,
) -> Result<usize, Stop> {
    view.remove(key)?;
    let mut list = view.begin_collection(key, Kind::List);
    items.into_iter().for_each(|item| add(view, &mut list, End::Right, &item));
    list.until = until;
    view.save(&list);
    Ok(list.count())
}

fn push(view: &mut View<'_>, arguments: &[Bytes], end: End, begins: bool) -> Done {
    let mut list = match begins {
        true => view.open_or_begin(&arguments[0], Kind::List)?,
        false => match view.open_to_change(&arguments[0], Kind::List)? {
            Some(list) => list,
            None => return Ok(Reply::Integer(0)),
        },
    };
    arguments[1..].iter().for_each(|item| add(view, &mut list, end, item));
    view.save(&list);
    Ok(Reply::count(list.count()))
}

pub(crate) fn lpush(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    push(view, arguments, End::Left, true)
}

pub(crate) fn rpush(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    push(view, arguments, End::Right, true)
}

pub(crate) fn lpushx(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    push(view, arguments, End::Left, false)
}

pub(crate) fn rpushx(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    push(view, arguments, End::Right, false)
}

fn take_some(view: &mut View<'_>, key: &[u8], end: End, count: usize) -> Result<Option<Vec<Bytes>>, Stop> {
    let Some(mut list) = view.open_to_change(key, Kind::List)? else { return Ok(None) };
    let taken = at_end(view, &list, end, 0, count)?;
    if count > 0 {
        cut(view, &mut list, end, taken.len())?;
        view.save(&list);
    }
    Ok(Some(taken))
}

/// Parses a non-negative count.
pub(crate) fn count_of(argument: &[u8]) -> Result<usize, Stop> {
    let count = integer(argument).ok().and_then(|count| usize::try_from(count).ok());
    count.ok_or(Stop::Refused("ERR value is out of range, must be positive".into()))
}

fn pop(view: &mut View<'_>, arguments: &[Bytes], end: End) -> Done {
    match &arguments[1..] {
        [] => {
            let taken = take_some(view, &arguments[0], end, 1)?;
            Ok(Reply::maybe(taken.and_then(|taken| taken.into_iter().next())))
        }
        [count] => {
            let taken = take_some(view, &arguments[0], end, count_of(count)?)?;
            Ok(taken.map_or(Reply::NoArray, Reply::bulks))
        }
        _ => refused("ERR wrong number of arguments for 'lpop' command"),
    }
}

pub(crate) fn lpop(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    pop(view, arguments, End::Left)
}

pub(crate) fn rpop(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    pop(view, arguments, End::Right)
}

pub(crate) fn llen(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::count(view.open(&arguments[0], Kind::List)?.map_or(0, |list| list.count())))
}

fn index(list: &Collection, argument: &[u8]) -> Result<Option<usize>, Stop> {
    let at = integer(argument)?;
    Ok(range(at, at, list.count())
        .filter(|_| at >= 0 || at.unsigned_abs() <= list.many.count)
        .map(|(at, _)| at))
}

pub(crate) fn lindex(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let Some(list) = view.open(&arguments[0], Kind::List)? else { return Ok(Reply::Nothing) };
    match index(&list, &arguments[1])? {
        Some(at) => Ok(Reply::maybe(view.item(&list, ITEMS, &place(&list, at))?)),
        None => Ok(Reply::Nothing),
    }
}

pub(crate) fn lset(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let Some(list) = view.open_to_change(&arguments[0], Kind::List)? else {
        return refused("ERR no such key");
    };
    let Some(at) = index(&list, &arguments[1])? else { return refused("ERR index out of range") };
    view.put(&list, ITEMS, &place(&list, at), arguments[2].clone());
    view.save(&list);
    Ok(Reply::OK)
}

pub(crate) fn lrange(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (from, to) = (integer(&arguments[1])?, integer(&arguments[2])?);
    let Some(list) = view.open(&arguments[0], Kind::List)? else { return Ok(Reply::Array(Vec::new())) };
    match range(from, to, list.count()) {
        Some((from, to)) => Ok(Reply::bulks(items(view, &list, from, to + 1 - from)?)),
        None => Ok(Reply::Array(Vec::new())),
    }
}

pub(crate) fn ltrim(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (from, to) = (integer(&arguments[1])?, integer(&arguments[2])?);
    let Some(mut list) = view.open_to_change(&arguments[0], Kind::List)? else { return Ok(Reply::OK) };
    let Some((from, to)) = range(from, to, list.count()) else {
        view.remove(&arguments[0])?;
        return Ok(Reply::OK);
    };
    let behind = list.count() - 1 - to;
    cut(view, &mut list, End::Left, from)?;
    cut(view, &mut list, End::Right, behind)?;
    view.save(&list);
    Ok(Reply::OK)
}

pub(crate) fn lrem(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let count = integer(&arguments[1])?;
    let Some(mut list) = view.open_to_change(&arguments[0], Kind::List)? else {
        return Ok(Reply::Integer(0));
    };
    let wanted =
        if count == 0 { usize::MAX } else { usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX) };
    let end = if count < 0 { End::Right } else { End::Left };
    let mut removed = search(view, &list, end, &arguments[2], (wanted, usize::MAX))?;
    if !removed.is_empty() {
        removed.sort_unstable();
        close_up(view, &mut list, &removed)?;
        view.save(&list);
    }
    Ok(Reply::count(removed.len()))
}

/// Removes the items at these sorted indexes. The longest run between them stays in its place, and the others move up to it.
fn close_up(view: &mut View<'_>, list: &mut Collection, removed: &[usize]) -> Result<(), Stop> {
    let length = list.count();
    let run = |index: usize| {
        let from = index.checked_sub(1).map_or(0, |before| removed[before] + 1);
        from..removed.get(index).copied().unwrap_or(length)
    };
    let removed_before = (0..=removed.len()).max_by_key(|index| run(*index).len()).unwrap_or_default();
    let staying = run(removed_before);
    for (from, to, new_from) in [(0, staying.start, removed_before), (staying.end, length, staying.end)] {
        let moving = (from..).zip(items(view, list, from, to - from)?);
        let moving = moving.filter(|(at, _)| removed.binary_search(at).is_err()).map(|(_, item)| item);
        put_all(view, list, new_from, moving);
    }
    cut(view, list, End::Left, removed_before)?;
    cut(view, list, End::Right, removed.len() - removed_before)
}

pub(crate) fn linsert(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let behind = match () {
        () if is(&arguments[1], "BEFORE") => 0,
        () if is(&arguments[1], "AFTER") => 1,
        () => return syntax(),
    };
    let Some(mut list) = view.open_to_change(&arguments[0], Kind::List)? else {
        return Ok(Reply::Integer(0));
    };
    let Some(pivot) = search(view, &list, End::Left, &arguments[2], (1, usize::MAX))?.pop() else {
        return Ok(Reply::Integer(-1));
    };
    // Shift the shorter side.
    let at = pivot + behind;
    if at <= list.count() / 2 {
        let moving = items(view, &list, 0, at)?;
        list.many.more[0] = list.many.more[0].wrapping_sub(1);
        put_all(view, &list, 0, moving);
    } else {
        let moving = items(view, &list, at, list.count() - at)?;
        put_all(view, &list, at + 1, moving);
    }
    view.put(&list, ITEMS, &place(&list, at), arguments[3].clone());
    list.many.count += 1;
    view.save(&list);
    Ok(Reply::count(list.count()))
}

pub(crate) fn lpos(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (mut rank, mut count, mut most) = (1, None, usize::MAX);
    let (options, []) = arguments[2..].as_chunks::<2>() else { return syntax() };
    for [option, value] in options {
        match () {
            () if is(option, "RANK") => match integer(value)? {
                0 => {
                    return refused(
                        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                         or use negative to start from the end of the list",
                    );
                }
                i64::MIN => return refused("ERR value is out of range"),
                other => rank = other,
            },
            () if is(option, "COUNT") => count = Some(count_of_option(value, "COUNT")?),
            () if is(option, "MAXLEN") => most = count_of_option(value, "MAXLEN")?,
            () => return syntax(),
        }
    }
    let most = if most == 0 { usize::MAX } else { most };
    let skipped = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let wanted = match count {
        None => 1,
        Some(0) => usize::MAX,
        Some(count) => count,
    };
    let end = if rank < 0 { End::Right } else { End::Left };
    let found = match view.open(&arguments[0], Kind::List)? {
        Some(list) => search(view, &list, end, &arguments[1], (skipped.saturating_add(wanted), most))?,
        None => Vec::new(),
    };
    let places: Vec<usize> = found.into_iter().skip(skipped).collect();
    Ok(match count {
        None => places.first().map_or(Reply::Nothing, |at| Reply::count(*at)),
        Some(_) => Reply::Array(places.into_iter().map(Reply::count).collect()),
    })
}

fn count_of_option(argument: &[u8], name: &str) -> Result<usize, Stop> {
    usize::try_from(integer(argument)?).or_else(|_| refused(format!("ERR {name} can't be negative")))
}

fn shift(view: &mut View<'_>, from: &[u8], to: &[u8], (taken, added): (End, End)) -> Done {
    let Some(mut source) = view.open_to_change(from, Kind::List)? else { return Ok(Reply::Nothing) };
    if from == to {
        let Some(item) = take(view, &mut source, taken)? else { return Ok(Reply::Nothing) };
        add(view, &mut source, added, &item);
        view.save(&source);
        return Ok(Reply::Bulk(item));
    }
    let mut target = view.open_or_begin(to, Kind::List)?;
    let Some(item) = take(view, &mut source, taken)? else { return Ok(Reply::Nothing) };
    add(view, &mut target, added, &item);
    view.save(&source);
    view.save(&target);
    Ok(Reply::Bulk(item))
}

pub(crate) fn lmove(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let ends = (End::read(&arguments[2])?, End::read(&arguments[3])?);
    shift(view, &arguments[0], &arguments[1], ends)
}

pub(crate) fn rpoplpush(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    shift(view, &arguments[0], &arguments[1], (End::Right, End::Left))
}

/// Splits arguments that begin with `numkeys` into the keys and the rest.
pub(crate) fn numbered(arguments: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Stop> {
    let count = integer(&arguments[0]).ok().and_then(|count| usize::try_from(count).ok());
    match count {
        Some(count @ 1..) if count < arguments.len() => Ok(arguments[1..].split_at(count)),
        Some(1..) => syntax(),
        _ => refused("ERR numkeys should be greater than 0"),
    }
}

pub(crate) fn lmpop(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (keys, options) = numbered(arguments)?;
    let (end, count) = match options {
        [end] => (End::read(end)?, 1),
        [end, word, count] if is(word, "COUNT") => (End::read(end)?, count_of_some(count)?),
        _ => return syntax(),
    };
    for key in keys {
        if let Some(taken) = take_some(view, key, end, count)?.filter(|taken| !taken.is_empty()) {
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), Reply::bulks(taken)]));
        }
    }
    Ok(Reply::NoArray)
}

pub(crate) fn count_of_some(argument: &[u8]) -> Result<usize, Stop> {
    match integer(argument).ok().and_then(|count| usize::try_from(count).ok()) {
        Some(count @ 1..) => Ok(count),
        _ => refused("ERR count should be greater than 0"),
    }
}

/// Pops from the first non-empty list, for `BLPOP` and `BRPOP`.
fn pop_first(view: &mut View<'_>, keys: &[Bytes], end: End) -> Done {
    for key in keys {
        if let Some(item) = take_some(view, key, end, 1)?.and_then(|taken| taken.into_iter().next()) {
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), Reply::Bulk(item)]));
        }
    }
    Ok(Reply::NoArray)
}

pub(crate) fn blpop(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    pop_first(view, &arguments[..arguments.len() - 1], End::Left)
}

pub(crate) fn brpop(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    pop_first(view, &arguments[..arguments.len() - 1], End::Right)
}

pub(crate) fn blmpop(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    lmpop(view, &arguments[1..])
}
