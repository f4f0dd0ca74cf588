//! Commands that apply to keys of any type.

use crate::deadline;
use crate::head::{Head, Kind, What};
use crate::reply::Reply;
use crate::request::{integer, is};
use crate::stop::{Done, Stop, refused, syntax, unknown_subcommand};
use crate::view::View;
use bytes::Bytes;
use client::ClusterTime;

/// The number of databases; Redis' default.
pub(crate) const DATABASES: u16 = 16;

pub(crate) fn del(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let heads: Vec<_> = arguments.iter().map(|key| view.head(key)).collect();
    heads.into_iter().try_for_each(|head| head.map(drop))?;
    let mut count = 0;
    for key in arguments {
        count += usize::from(view.remove(key)?);
    }
    Ok(Reply::count(count))
}

pub(crate) fn exists(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let heads: Vec<_> = arguments.iter().map(|key| view.head(key)).collect();
    let found = heads.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(Reply::count(found.iter().flatten().count()))
}

pub(crate) fn kind(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::Simple(view.head(&arguments[0])?.map_or("none", |head| kind_of(&head)).into()))
}

/// The Redis type name of a key's value.
pub(crate) fn kind_of(head: &Head) -> &'static str {
    match &head.what {
        What::Text(_) => "string",
        What::Many(many) => many.kind.name(),
    }
}

fn expire_at(view: &mut View<'_>, arguments: &[Bytes], (unit, is_span): (i64, bool), command: &str) -> Done {
    view.starts_duration |= is_span;
    let until = integer(&arguments[1])?
        .checked_mul(unit)
        .and_then(|ms| deadline::from_client(view.time, ms, is_span));
    let Some(until) = until else {
        return refused(format!("ERR invalid expire time in '{command}' command"));
    };
    let (mut new, mut old, mut later, mut sooner) = (false, false, false, false);
    for option in &arguments[2..] {
        match () {
            () if is(option, "NX") => new = true,
            () if is(option, "XX") => old = true,
            () if is(option, "GT") => later = true,
            () if is(option, "LT") => sooner = true,
            () => return refused(format!("ERR Unsupported option {}", String::from_utf8_lossy(option))),
        }
    }
    if new && (old || later || sooner) {
        return refused("ERR NX and XX, GT or LT options at the same time are not compatible");
    }
    if later && sooner {
        return refused("ERR GT and LT options at the same time are not compatible");
    }
    let Some(head) = view.head(&arguments[0])? else { return Ok(Reply::Integer(0)) };
    let before = if head.until == 0 { u64::MAX } else { head.until };
    let is_refused = (new && head.until != 0)
        || (old && head.until == 0)
        || (later && until <= before)
        || (sooner && until >= before);
    if is_refused {
        return Ok(Reply::Integer(0));
    }
    match view.time.has_passed(until) {
        true => drop(view.remove(&arguments[0])?),
        false => view.set_until(&arguments[0], head, until),
    }
    Ok(Reply::Integer(1))
}

pub(crate) fn expire(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    expire_at(view, arguments, (1_000, true), "expire")
}

pub(crate) fn pexpire(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    expire_at(view, arguments, (1, true), "pexpire")
}

pub(crate) fn expireat(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    expire_at(view, arguments, (1_000, false), "expireat")
}

pub(crate) fn pexpireat(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    expire_at(view, arguments, (1, false), "pexpireat")
}

/// Replies with a key's expiry as the closure converts it: -2 if the key is missing, -1 if it has no expiry.
fn until(view: &mut View<'_>, arguments: &[Bytes], tell: impl Fn(u64, ClusterTime) -> u64) -> Done {
    Ok(Reply::Integer(match view.head(&arguments[0])? {
        None => -2,
        Some(Head { until: 0, .. }) => -1,
        Some(Head { until, .. }) => i64::try_from(tell(until, view.time)).unwrap_or(i64::MAX),
    }))
}

pub(crate) fn ttl(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    until(view, arguments, |until, time| (deadline::remaining_ms(time, until) + 500) / 1_000)
}

pub(crate) fn pttl(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    until(view, arguments, |until, time| deadline::remaining_ms(time, until))
}

pub(crate) fn expiretime(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    until(view, arguments, |until, time| (time.to_wall_ms(until) + 500) / 1_000)
}

pub(crate) fn pexpiretime(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    until(view, arguments, |until, time| time.to_wall_ms(until))
}

pub(crate) fn persist(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    match view.head(&arguments[0])?.filter(|head| head.until != 0) {
        Some(head) => {
            view.set_until(&arguments[0], head, 0);
            Ok(Reply::Integer(1))
        }
        None => Ok(Reply::Integer(0)),
    }
}

fn renamed(view: &mut View<'_>, from: &[u8], to: &[u8]) -> Result<(), Stop> {
    let Some(head) = view.head(from)? else { return refused("ERR no such key") };
    if from != to {
        view.remove(to)?;
        view.copy(from, head, (view.db, to))?;
        view.remove(from)?;
    }
    Ok(())
}

pub(crate) fn rename(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    renamed(view, &arguments[0], &arguments[1])?;
    Ok(Reply::OK)
}

pub(crate) fn renamenx(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    if view.head(&arguments[0])?.is_some() && view.head(&arguments[1])?.is_some() {
        return Ok(Reply::Integer(0));
    }
    renamed(view, &arguments[0], &arguments[1])?;
    Ok(Reply::Integer(1))
}

/// Parses a database number.
pub(crate) fn database(argument: &[u8]) -> Result<u16, Stop> {
    let database = integer(argument).or_else(|_| refused("ERR invalid DB index"))?;
    match u16::try_from(database) {
        Ok(database) if database < DATABASES => Ok(database),
        _ => refused("ERR DB index is out of range"),
    }
}

/// Copies a key unless the destination exists and may not be replaced; returns whether it copied.
fn copied(view: &mut View<'_>, from: &[u8], (db, to): (u16, &[u8]), replaces: bool) -> Result<bool, Stop> {
    if db == view.db && from == to {
        return refused("ERR source and destination objects are the same");
    }
    let own = std::mem::replace(&mut view.db, db);
    let there = view.head(to);
    view.db = own;
    let Some(head) = view.head(from)? else { return Ok(false) };
    if there?.is_some() {
        if !replaces {
            return Ok(false);
        }
        view.db = db;
        let removed = view.remove(to);
        view.db = own;
        removed?;
    }
    view.copy(from, head, (db, to))?;
    Ok(true)
}

pub(crate) fn copy(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (mut db, mut replaces, mut options) = (view.db, false, arguments[2..].iter());
    while let Some(option) = options.next() {
        match () {
            () if is(option, "REPLACE") => replaces = true,
            () if is(option, "DB") => match options.next() {
                Some(number) => db = database(number)?,
                None => return syntax(),
            },
            () => return syntax(),
        }
    }
    Ok(Reply::Integer(copied(view, &arguments[0], (db, &arguments[1]), replaces)?.into()))
}

pub(crate) fn shift(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (key, db) = (&arguments[0], database(&arguments[1])?);
    let has_moved = copied(view, key, (db, key), false)?;
    if has_moved {
        view.remove(key)?;
    }
    Ok(Reply::Integer(has_moved.into()))
}

/// `OBJECT`, which administration tools use to inspect keys.
pub(crate) fn object(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let [word, key] = arguments else { return syntax() };
    let head = view.head(key)?;
    match () {
        () if is(word, "ENCODING") => Ok(head.map_or(Reply::Nothing, |head| Reply::text(encoding(&head)))),
        () if is(word, "REFCOUNT") => Ok(head.map_or(Reply::Nothing, |_| Reply::Integer(1))),
        () if is(word, "IDLETIME") => Ok(head.map_or(Reply::Nothing, |_| Reply::Integer(0))),
        () if is(word, "FREQ") => refused(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
             switching between policies at runtime LRU and LFU data will take some time to adjust.",
        ),
        () => unknown_subcommand("OBJECT", word),
    }
}

/// The encoding that Redis would use; some clients read it to distinguish small values from large ones.
fn encoding(head: &Head) -> &'static str {
    match &head.what {
        What::Text(text) if integer(text).is_ok() => "int",
        What::Text(text) if text.len() <= 44 => "embstr",
        What::Text(_) => "raw",
        What::Many(many) => match (many.kind, many.count) {
            (Kind::List, ..=128) | (Kind::Hash | Kind::Set | Kind::Sorted, ..=128) => "listpack",
            (Kind::List, _) => "quicklist",
            (Kind::Hash | Kind::Set, _) => "hashtable",
            (Kind::Sorted, _) => "skiplist",
            (Kind::Stream, _) => "stream",
        },
    }
}
