//! Hash commands.

use crate::head::Kind;
use crate::names::{NAMES, name_at, placed};
use crate::reply::Reply;
use crate::request::{integer, is};
use crate::sample::sample;
use crate::scan::Scan;
use crate::stop::{Done, Stop, refused, syntax};
use crate::strings::sum;
use crate::view::{Collection, View};
use bytes::Bytes;

fn get(view: &mut View<'_>, of: Option<&Collection>, name: &[u8]) -> Result<Option<Bytes>, Stop> {
    match of {
        Some(of) => view.item(of, NAMES, &placed(name)?),
        None => Ok(None),
    }
}

/// Sets a field's value; returns whether the field is new.
fn put(view: &mut View<'_>, of: &mut Collection, name: &[u8], value: &Bytes) -> Result<bool, Stop> {
    let place = placed(name)?;
    let is_new = view.item(of, NAMES, &place)?.is_none();
    of.many.count += u64::from(is_new);
    view.put(of, NAMES, &place, value.clone());
    Ok(is_new)
}

fn put_all(view: &mut View<'_>, arguments: &[Bytes], command: &str) -> Result<usize, Stop> {
    let (pairs, []) = arguments[1..].as_chunks::<2>() else {
        return refused(format!("ERR wrong number of arguments for '{command}' command"));
    };
    let mut hash = view.open_or_begin(&arguments[0], Kind::Hash)?;
    // Collect first, so that all missing records are fetched at once.
    let put: Vec<_> = pairs.iter().map(|[name, value]| put(view, &mut hash, name, value)).collect();
    let new = put.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().filter(|is_new| *is_new).count();
    view.save(&hash);
    Ok(new)
}

pub(crate) fn hset(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::count(put_all(view, arguments, "hset")?))
}

pub(crate) fn hmset(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    put_all(view, arguments, "hmset")?;
    Ok(Reply::OK)
}

pub(crate) fn hsetnx(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let hash = view.open(&arguments[0], Kind::Hash)?;
    if get(view, hash.as_ref(), &arguments[1])?.is_some() {
        return Ok(Reply::Integer(0));
    }
    hset(view, arguments)
}

pub(crate) fn hget(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let hash = view.open(&arguments[0], Kind::Hash)?;
    Ok(Reply::maybe(get(view, hash.as_ref(), &arguments[1])?))
}

pub(crate) fn hmget(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let hash = view.open(&arguments[0], Kind::Hash)?;
    let found: Vec<_> = arguments[1..].iter().map(|name| get(view, hash.as_ref(), name)).collect();
    Ok(Reply::Array(found.into_iter().map(|found| Ok(Reply::maybe(found?))).collect::<Result<_, Stop>>()?))
}

pub(crate) fn hstrlen(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let hash = view.open(&arguments[0], Kind::Hash)?;
    Ok(Reply::count(get(view, hash.as_ref(), &arguments[1])?.map_or(0, |value| value.len())))
}

pub(crate) fn hexists(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let hash = view.open(&arguments[0], Kind::Hash)?;
    Ok(Reply::Integer(get(view, hash.as_ref(), &arguments[1])?.is_some().into()))
}

pub(crate) fn hdel(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let Some(hash) = view.open_to_change(&arguments[0], Kind::Hash)? else { return Ok(Reply::Integer(0)) };
    take_names(view, hash, &arguments[1..], |_, _, _, _| {})
}

/// Removes members from a collection, passes each with its value to the closure, and replies with their count.
pub(crate) fn take_names(
    view: &mut View<'_>,
    mut of: Collection,
    names: &[Bytes],
    mut taken: impl FnMut(&mut View<'_>, &Collection, &Bytes, &Bytes),
) -> Done {
    let places = names.iter().map(|name| placed(name)).collect::<Result<Vec<_>, _>>()?;
    let found: Vec<_> = places.iter().map(|place| view.item(&of, NAMES, place)).collect();
    let found = found.into_iter().collect::<Result<Vec<_>, _>>()?;
    let mut count = 0;
    for ((place, name), value) in places.iter().zip(names).zip(found) {
        let Some(value) = value else { continue };
        // The command may list it twice.
        if view.item(&of, NAMES, place)?.is_some() {
            view.take(&of, NAMES, place);
            taken(view, &of, name, &value);
            count += 1;
        }
    }
    if count > 0 {
        // Items that were read after their head has changed can be more; such a view is never committed.
        of.many.count = of.many.count.saturating_sub(count as u64);
        view.save(&of);
    }
    Ok(Reply::count(count))
}

pub(crate) fn hlen(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::count(view.open(&arguments[0], Kind::Hash)?.map_or(0, |hash| hash.count())))
}

fn all(view: &mut View<'_>, key: &[u8]) -> Result<Vec<(Bytes, Bytes)>, Stop> {
    let Some(hash) = view.open(key, Kind::Hash)? else { return Ok(Vec::new()) };
    let all = view.first(&hash, NAMES, &[], usize::MAX)?;
    Ok(all.into_iter().map(|(place, value)| (name_at(&place), value)).collect())
}

pub(crate) fn hgetall(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let all = all(view, &arguments[0])?.into_iter();
    Ok(Reply::Map(all.map(|(name, value)| (Reply::Bulk(name), Reply::Bulk(value))).collect()))
}

pub(crate) fn hkeys(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::bulks(all(view, &arguments[0])?.into_iter().map(|(name, _)| name)))
}

pub(crate) fn hvals(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::bulks(all(view, &arguments[0])?.into_iter().map(|(_, value)| value)))
}

pub(crate) fn hincrby(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let by = integer(&arguments[2])?;
    let mut hash = view.open_or_begin(&arguments[0], Kind::Hash)?;
    let before = get(view, Some(&hash), &arguments[1])?;
    let before = before.map_or(Ok(0), |before| integer(&before));
    let before = before.or_else(|_| refused("ERR hash value is not an integer"))?;
    let Some(number) = before.checked_add(by) else {
        return refused("ERR increment or decrement would overflow");
    };
    put(view, &mut hash, &arguments[1], &number.to_string().into())?;
    view.save(&hash);
    Ok(Reply::Integer(number))
}

pub(crate) fn hincrbyfloat(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let mut hash = view.open_or_begin(&arguments[0], Kind::Hash)?;
    let before = get(view, Some(&hash), &arguments[1])?;
    let text = Bytes::from(sum(before.as_ref(), &arguments[2], "ERR hash value is not a float")?);
    put(view, &mut hash, &arguments[1], &text)?;
    view.save(&hash);
    Ok(Reply::Bulk(text))
}

/// The most items in a random sample with repetitions.
pub(crate) const DRAWN_MAX: i64 = 1 << 20;

pub(crate) fn count_to_draw(argument: &[u8]) -> Result<i64, Stop> {
    match integer(argument)? {
        count if (-DRAWN_MAX..=i64::MAX / 2).contains(&count) => Ok(count),
        _ => refused("ERR value is out of range"),
    }
}

pub(crate) fn hrandfield(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    random_members(view, arguments, Kind::Hash, "WITHVALUES", Reply::Bulk)
}

/// `HRANDFIELD` and `ZRANDMEMBER`. With `option`, each name is paired with the reply for its stored value.
pub(crate) fn random_members(
    view: &mut View<'_>,
    arguments: &[Bytes],
    kind: Kind,
    option: &str,
    value_reply: fn(Bytes) -> Reply,
) -> Done {
    let (count, has_values) = match &arguments[1..] {
        [] => (None, false),
        [count] => (Some(count_to_draw(count)?), false),
        [count, with] if is(with, option) => (Some(count_to_draw(count)?), true),
        _ => return syntax(),
    };
    let of = view.open(&arguments[0], kind)?;
    let drawn = of.map(|of| sample(view, &of, count.unwrap_or(1))).transpose()?.unwrap_or_default();
    let pair = |(name, value)| (Reply::Bulk(name), value_reply(value));
    Ok(match count {
        None => Reply::maybe(drawn.into_iter().next().map(|(name, _)| name)),
        Some(_) if has_values => Reply::Pairs(drawn.into_iter().map(pair).collect()),
        Some(_) => Reply::bulks(drawn.into_iter().map(|(name, _)| name)),
    })
}

pub(crate) fn hscan(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let scan = Scan::read(&arguments[1..], &["NOVALUES"])?;
    let hash = view.open(&arguments[0], Kind::Hash)?;
    let names_alone = scan.has_word;
    scan.answer(view, hash.as_ref(), |name, value, into| {
        into.push(Reply::Bulk(name));
        if !names_alone {
            into.push(Reply::Bulk(value));
        }
    })
}
