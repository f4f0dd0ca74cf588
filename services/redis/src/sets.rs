//! Set commands.

use crate::hashes::{count_to_draw, take_names};
use crate::head::Kind;
use crate::lists::{count_of, numbered};
use crate::names::{NAMES, name_at, placed};
use crate::reply::Reply;
use crate::request::{integer, is};
use crate::sample::sample;
use crate::scan::Scan;
use crate::stop::{Done, Stop, refused, syntax};
use crate::view::{Collection, View};
use bytes::Bytes;
use std::collections::BTreeSet;

pub(crate) fn all(view: &mut View<'_>, key: &[u8]) -> Result<BTreeSet<Bytes>, Stop> {
    let Some(set) = view.open(key, Kind::Set)? else { return Ok(BTreeSet::new()) };
    Ok(view.first(&set, NAMES, &[], usize::MAX)?.into_iter().map(|(place, _)| name_at(&place)).collect())
}

/// Adds members to a set; returns how many are new.
fn add(view: &mut View<'_>, key: &[u8], names: &[Bytes]) -> Result<usize, Stop> {
    let places = names.iter().map(|name| placed(name)).collect::<Result<BTreeSet<_>, _>>()?;
    let mut set = view.open_or_begin(key, Kind::Set)?;
    let found: Vec<_> = places.iter().map(|place| view.item(&set, NAMES, place)).collect();
    let mut new = 0;
    for (place, found) in places.iter().zip(found) {
        if found?.is_none() {
            view.put(&set, NAMES, place, Bytes::new());
            new += 1;
        }
    }
    if new > 0 {
        set.many.count += new as u64;
        view.save(&set);
    }
    Ok(new)
}

/// Replaces a key with a set of these members.
fn write(view: &mut View<'_>, key: &[u8], names: &[Bytes]) -> Done {
    view.remove(key)?;
    let mut set = view.begin_collection(key, Kind::Set);
    for name in names {
        view.put(&set, NAMES, &placed(name)?, Bytes::new());
    }
    set.many.count = names.len() as u64;
    view.save(&set);
    Ok(Reply::count(names.len()))
}

pub(crate) fn sadd(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::count(add(view, &arguments[0], &arguments[1..])?))
}

pub(crate) fn srem(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    match view.open_to_change(&arguments[0], Kind::Set)? {
        Some(set) => take_names(view, set, &arguments[1..], |_, _, _, _| {}),
        None => Ok(Reply::Integer(0)),
    }
}

pub(crate) fn scard(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::count(view.open(&arguments[0], Kind::Set)?.map_or(0, |set| set.count())))
}

pub(crate) fn smembers(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::Set(all(view, &arguments[0])?.into_iter().map(Reply::Bulk).collect()))
}

fn has(view: &mut View<'_>, key: &[u8], names: &[Bytes]) -> Result<Vec<Reply>, Stop> {
    let set = view.open(key, Kind::Set)?;
    let found: Vec<Result<bool, Stop>> = names
        .iter()
        .map(|name| match &set {
            Some(set) => Ok(view.item(set, NAMES, &placed(name)?)?.is_some()),
            None => Ok(false),
        })
        .collect();
    found.into_iter().map(|found| Ok(Reply::Integer(found?.into()))).collect()
}

pub(crate) fn sismember(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(has(view, &arguments[0], &arguments[1..])?.remove(0))
}

pub(crate) fn smismember(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::Array(has(view, &arguments[0], &arguments[1..])?))
}

pub(crate) fn smove(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (from, to, name) = (&arguments[0], &arguments[1], &arguments[2..3]);
    let source = view.open_to_change(from, Kind::Set)?;
    view.open(to, Kind::Set)?;
    let Some(source) = source else { return Ok(Reply::Integer(0)) };
    if view.item(&source, NAMES, &placed(&name[0])?)?.is_none() {
        return Ok(Reply::Integer(0));
    }
    if from != to {
        add(view, to, name)?;
        take_names(view, source, name, |_, _, _, _| {})?;
    }
    Ok(Reply::Integer(1))
}

pub(crate) fn spop(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let count = match &arguments[1..] {
        [] => None,
        [count] => Some(count_of(count)?),
        _ => return syntax(),
    };
    let Some(mut set) = view.open_to_change(&arguments[0], Kind::Set)? else {
        return Ok(if count.is_some() { Reply::Set(Vec::new()) } else { Reply::Nothing });
    };
    let wanted = i64::try_from(count.unwrap_or(1)).unwrap_or(i64::MAX);
    let taken = some(view, &set, wanted)?;
    if view.take_all(&mut set, taken.len()) {
        view.save(&set);
    } else {
        take_names(view, set, &taken, |_, _, _, _| {})?;
    }
    Ok(match count {
        None => Reply::maybe(taken.into_iter().next()),
        Some(_) => Reply::Set(taken.into_iter().map(Reply::Bulk).collect()),
    })
}

fn some(view: &mut View<'_>, set: &Collection, count: i64) -> Result<Vec<Bytes>, Stop> {
    Ok(sample(view, set, count)?.into_iter().map(|(name, _)| name).collect())
}

pub(crate) fn srandmember(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let count = match &arguments[1..] {
        [] => None,
        [count] => Some(count_to_draw(count)?),
        _ => return syntax(),
    };
    let set = view.open(&arguments[0], Kind::Set)?;
    let drawn = set.map(|set| some(view, &set, count.unwrap_or(1))).transpose()?.unwrap_or_default();
    Ok(if count.is_some() { Reply::bulks(drawn) } else { Reply::maybe(drawn.into_iter().next()) })
}

/// How several sets are combined.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Of {
    Inter,
    Union,
    Diff,
}

fn combined(view: &mut View<'_>, keys: &[Bytes], of: Of) -> Result<Vec<Bytes>, Stop> {
    let sets: Vec<_> = keys.iter().map(|key| all(view, key)).collect();
    let sets = sets.into_iter().collect::<Result<Vec<_>, _>>()?;
    let combine = |one: BTreeSet<Bytes>, other: BTreeSet<Bytes>| match of {
        Of::Inter => &one & &other,
        Of::Union => &one | &other,
        Of::Diff => &one - &other,
    };
    Ok(sets.into_iter().reduce(combine).unwrap_or_default().into_iter().collect())
}

fn told(view: &mut View<'_>, keys: &[Bytes], of: Of) -> Done {
    Ok(Reply::Set(combined(view, keys, of)?.into_iter().map(Reply::Bulk).collect()))
}

fn stored(view: &mut View<'_>, arguments: &[Bytes], of: Of) -> Done {
    let names = combined(view, &arguments[1..], of)?;
    write(view, &arguments[0], &names)
}

pub(crate) fn sinter(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    told(view, arguments, Of::Inter)
}

pub(crate) fn sunion(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    told(view, arguments, Of::Union)
}

pub(crate) fn sdiff(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    told(view, arguments, Of::Diff)
}

pub(crate) fn sinterstore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    stored(view, arguments, Of::Inter)
}

pub(crate) fn sunionstore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    stored(view, arguments, Of::Union)
}

pub(crate) fn sdiffstore(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    stored(view, arguments, Of::Diff)
}

/// Parses the `LIMIT` option of `SINTERCARD` and `ZINTERCARD`; an argument of 0 means no limit.
pub(crate) fn limit(options: &[Bytes]) -> Result<usize, Stop> {
    match options {
        [] => Ok(usize::MAX),
        [word, limit] if is(word, "LIMIT") => match usize::try_from(integer(limit)?) {
            Ok(0) => Ok(usize::MAX),
            Ok(limit) => Ok(limit),
            Err(_) => refused("ERR LIMIT can't be negative"),
        },
        _ => syntax(),
    }
}

pub(crate) fn sintercard(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (keys, options) = numbered(arguments)?;
    let limit = limit(options)?;
    Ok(Reply::count(combined(view, keys, Of::Inter)?.len().min(limit)))
}

pub(crate) fn sscan(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let scan = Scan::read(&arguments[1..], &[])?;
    let set = view.open(&arguments[0], Kind::Set)?;
    scan.answer(view, set.as_ref(), |name, _, into| into.push(Reply::Bulk(name)))
}
