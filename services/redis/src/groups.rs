//! Consumer groups of streams: tracks each delivered entry and its consumer until it is acknowledged.
//!
//! Each group, consumer and pending entry is a separate record in the stream, so an operation costs only the records that it
//! touches.

use crate::head::Kind;
use crate::known::end_of;
use crate::lists::count_of;
use crate::reply::Reply;
use crate::request::{integer, is};
use crate::stop::{Done, Stop, invalid_subcommand, refused, syntax};
use crate::streams::{ENTRIES, Id, Read, bound, entries, entry};
use crate::view::{Collection, Direction, View};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The stream's sections for groups, consumers and pending entries.
const GROUPS: u8 = b'g';
const CONSUMERS: u8 = b'c';
const PENDING: u8 = b'p';

/// The maximum length of a group's or consumer's name, in bytes.
const NAME_BYTES_MAX: usize = 900;

/// A consumer group's position in its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Group {
    last: Id,
    /// How many entries it has read, if known.
    read: Option<u64>,
}

/// An entry that a consumer has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Pending {
    /// When it was last delivered, in ms since 1970, and how often.
    delivered_ms: u64,
    deliveries: u64,
    consumer: Bytes,
}

/// When a consumer last read, and when it last received an entry; 0 for never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Consumer {
    seen_ms: u64,
    active_ms: u64,
}

fn numbers<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

fn number(bytes: &[u8], at: usize) -> u64 {
    bytes.get(8 * at..).and_then(<[u8]>::first_chunk::<8>).map_or(0, |number| u64::from_be_bytes(*number))
}

impl Group {
    fn read_from(bytes: &[u8]) -> Self {
        let read = number(bytes, 2);
        Self { last: Id(number(bytes, 0), number(bytes, 1)), read: (read != u64::MAX).then_some(read) }
    }

    fn write(self) -> Vec<u8> {
        numbers([self.last.0, self.last.1, self.read.unwrap_or(u64::MAX)])
    }
}

impl Pending {
    fn read_from(bytes: &Bytes) -> Self {
        let consumer = bytes.slice(bytes.len().min(16)..);
        Self { delivered_ms: number(bytes, 0), deliveries: number(bytes, 1), consumer }
    }

    fn write(&self) -> Vec<u8> {
        [&numbers([self.delivered_ms, self.deliveries])[..], &self.consumer].concat()
    }
}

/// A record's name: the group's length-prefixed name, followed by `rest`.
fn of_group(group: &[u8], rest: &[u8]) -> Vec<u8> {
    let length = u16::try_from(group.len()).unwrap_or(u16::MAX);
    [&length.to_be_bytes(), group, rest].concat()
}

fn checked(name: &Bytes) -> Result<&Bytes, Stop> {
    match name.len() {
        ..=NAME_BYTES_MAX => Ok(name),
        length => refused(format!("ERR a name is {length} bytes long, limit is {NAME_BYTES_MAX}")),
    }
}

fn group(view: &mut View<'_>, stream: &Collection, name: &[u8]) -> Result<Option<Group>, Stop> {
    Ok(view.item(stream, GROUPS, name)?.map(|bytes| Group::read_from(&bytes)))
}

fn put_group(view: &mut View<'_>, stream: &Collection, name: &[u8], group: Group) {
    view.put(stream, GROUPS, name, group.write());
}

/// Opens a stream and one of its groups for writing.
fn open(view: &mut View<'_>, key: &Bytes, name: &Bytes, behind: &str) -> Result<(Collection, Group), Stop> {
    let stream = view.open_to_change(key, Kind::Stream)?;
    let group = stream.as_ref().map(|stream| group(view, stream, checked(name)?)).transpose()?.flatten();
    match (stream, group) {
        (Some(stream), Some(group)) => Ok((stream, group)),
        _ => {
            let (key, name) = (String::from_utf8_lossy(key), String::from_utf8_lossy(name));
            refused(format!("NOGROUP No such key '{key}' or consumer group '{name}'{behind}"))
        }
    }
}

/// All ids.
const ALL: (Id, Id) = (Id(0, 0), Id::LAST);

/// Reads at most `count` pending entries of a group within a range of ids.
fn pending(
    view: &mut View<'_>,
    stream: &Collection,
    name: &[u8],
    (from, to): (Id, Id),
    count: usize,
) -> Result<Vec<(Id, Pending)>, Stop> {
    let (start, end) = (of_group(name, &from.place()), of_group(name, &[&to.place()[..], &[0]].concat()));
    let found = view.range(stream, PENDING, (&start, Some(&end)), count, Direction::Ascending)?;
    let prefix_bytes = of_group(name, &[]).len();
    Ok(found
        .iter()
        .map(|(place, bytes)| (Id::at(&place[prefix_bytes..]), Pending::read_from(bytes)))
        .collect())
}

/// Reads the first `count` pending entries that match a predicate, and stops once it has them.
fn pending_where(
    view: &mut View<'_>,
    (stream, name): (&Collection, &[u8]),
    ids: (Id, Id),
    count: usize,
    is_wanted: impl Fn(&Pending) -> bool,
) -> Result<Vec<(Id, Pending)>, Stop> {
    let mut most = count;
    loop {
        let mut found = pending(view, stream, name, ids, most)?;
        let is_all = found.len() < most;
        found.retain(|(_, pending)| is_wanted(pending));
        if is_all || found.len() >= count {
            found.truncate(count);
            return Ok(found);
        }
        most = most.saturating_mul(4);
    }
}

/// The consumers of a group.
fn consumers(
    view: &mut View<'_>,
    stream: &Collection,
    name: &[u8],
) -> Result<BTreeMap<Bytes, Consumer>, Stop> {
    let prefix = of_group(name, &[]);
    let end = end_of(&prefix);
    let own =
        view.range(stream, CONSUMERS, (&prefix, Some(&end)), usize::MAX, Direction::Ascending)?.into_iter();
    let read = |bytes: &Bytes| Consumer { seen_ms: number(bytes, 0), active_ms: number(bytes, 1) };
    Ok(own.map(|(place, bytes)| (Bytes::copy_from_slice(&place[prefix.len()..]), read(&bytes))).collect())
}

/// The minimum interval between updates of a consumer's seen time by empty reads, in ms. Without it, blocked readers would
/// wake themselves and others endlessly.
const SEEN_MS: u64 = 1_000;

/// Updates a consumer's timestamps; returns whether anything must be saved.
fn see(
    view: &mut View<'_>,
    stream: &Collection,
    group: &[u8],
    consumer: &Bytes,
    is_given: bool,
) -> Result<bool, Stop> {
    let place = of_group(group, checked(consumer)?);
    let before = view.item(stream, CONSUMERS, &place)?;
    let seen_ms = before.as_ref().map_or(0, |bytes| number(bytes, 0));
    if !is_given && !view.time.has_passed(seen_ms.saturating_add(SEEN_MS)) {
        return Ok(false);
    }
    let active_ms =
        if is_given { view.time.latest_ms() } else { before.as_ref().map_or(0, |bytes| number(bytes, 1)) };
    view.put(stream, CONSUMERS, &place, numbers([view.time.latest_ms(), active_ms]));
    Ok(true)
}

pub(crate) fn xgroup(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let [word, key, name, rest @ ..] = arguments else {
        return refused("ERR wrong number of arguments for 'xgroup' command");
    };
    let (begins, rest) = match rest {
        [id, make, rest @ ..] if is(make, "MKSTREAM") => (true, [std::slice::from_ref(id), rest].concat()),
        rest => (false, rest.to_vec()),
    };
    let read = match rest.as_slice() {
        [_, word, read] if is(word, "ENTRIESREAD") => {
            Some(integer(read)?).filter(|read| *read >= 0).map(i64::unsigned_abs)
        }
        _ => None,
    };
    let stream = match (view.open_to_change(key, Kind::Stream)?, begins) {
        (Some(stream), _) => stream,
        (None, true) if is(word, "CREATE") => view.begin_collection(key, Kind::Stream),
        (None, _) => {
            return refused(
                "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
                 MKSTREAM option to create an empty stream automatically.",
            );
        }
    };
    let found = group(view, &stream, checked(name)?)?;
    let at = |id: &Bytes| if &**id == b"$" { Ok(stream.last_id()) } else { Id::read(id, 0) };
    let answer = match (found, rest.as_slice()) {
        (Some(_), [_, ..]) if is(word, "CREATE") => {
            return refused("BUSYGROUP Consumer Group name already exists");
        }
        (None, [id, ..]) if is(word, "CREATE") => {
            put_group(view, &stream, name, Group { last: at(id)?, read });
            Reply::OK
        }
        (None, []) if is(word, "DESTROY") => return Ok(Reply::Integer(0)),
        (None, _) => {
            let (key, name) = (String::from_utf8_lossy(key), String::from_utf8_lossy(name));
            return refused(format!("NOGROUP No such consumer group '{name}' for key name '{key}'"));
        }
        (Some(_), [id, ..]) if is(word, "SETID") => {
            put_group(view, &stream, name, Group { last: at(id)?, read });
            Reply::OK
        }
        (Some(_), []) if is(word, "DESTROY") => {
            for (id, _) in pending(view, &stream, name, ALL, usize::MAX)? {
                view.take(&stream, PENDING, &of_group(name, &id.place()));
            }
            for consumer in consumers(view, &stream, name)?.into_keys() {
                view.take(&stream, CONSUMERS, &of_group(name, &consumer));
            }
            view.take(&stream, GROUPS, name);
            Reply::Integer(1)
        }
        (Some(_), [consumer]) if is(word, "CREATECONSUMER") => {
            let place = of_group(name, checked(consumer)?);
            let is_new = view.item(&stream, CONSUMERS, &place)?.is_none();
            if is_new {
                view.put(&stream, CONSUMERS, &place, numbers([view.time.latest_ms(), 0]));
            }
            Reply::Integer(is_new.into())
        }
        (Some(_), [consumer]) if is(word, "DELCONSUMER") => {
            let all = pending(view, &stream, name, ALL, usize::MAX)?;
            let own: Vec<Id> =
                all.iter().filter(|(_, pending)| pending.consumer == *consumer).map(|(id, _)| *id).collect();
            own.iter().for_each(|id| view.take(&stream, PENDING, &of_group(name, &id.place())));
            view.take(&stream, CONSUMERS, &of_group(name, consumer));
            Reply::count(own.len())
        }
        _ => return invalid_subcommand("XGROUP", word),
    };
    view.save(&stream);
    Ok(answer)
}

pub(crate) fn xreadgroup(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    read_group(view, arguments, false)
}

/// `XREADGROUP` for a blocked client that was woken. Its first attempt recorded the consumer, so a spurious wake-up writes
/// nothing.
pub(crate) fn retry_xreadgroup(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    read_group(view, arguments, true)
}

fn read_group(view: &mut View<'_>, arguments: &[Bytes], is_retry: bool) -> Done {
    let read = Read::of(arguments)?;
    let Some((name, consumer)) = &read.group else {
        return refused("ERR Missing GROUP option for XREADGROUP");
    };
    let most = read.count.unwrap_or(usize::MAX);
    let mut told = Vec::new();
    for (key, after) in &read.streams {
        let (stream, mut group) = open(view, key, name, " in XREADGROUP with GROUP option")?;
        let mut given = Vec::new();
        if &**after == b">" {
            let from = group.last.next();
            let new = match from {
                Some(from) => entries(view, &stream, (from, Id::LAST), most, Direction::Ascending)?,
                None => Vec::new(),
            };
            if is_retry && new.is_empty() {
                continue;
            }
            let is_changed = see(view, &stream, name, consumer, !new.is_empty())?;
            if let Some((last, _)) = new.last() {
                group.read = group.read.map(|read| read + new.len() as u64).or_else(|| {
                    let is_first = group.last == Id::default() && stream.many.count == stream.many.more[2];
                    is_first.then_some(new.len() as u64)
                });
                group.last = Id::at(last);
                put_group(view, &stream, name, group);
            }
            for (place, bytes) in new {
                if !read.needs_no_answer {
                    view.starts_duration = true;
                    let pending = Pending {
                        delivered_ms: view.time.latest_ms(),
                        deliveries: 1,
                        consumer: consumer.clone(),
                    };
                    view.put(&stream, PENDING, &of_group(name, &place), pending.write());
                }
                given.push(entry(&place, bytes));
            }
            if is_changed {
                view.save(&stream);
            }
            if given.is_empty() {
                continue;
            }
        } else {
            // The consumer's own unacknowledged entries.
            let Some(from) = Id::read(after, 0)?.next() else { continue };
            if see(view, &stream, name, consumer, false)? {
                view.save(&stream);
            }
            let is_own = |pending: &Pending| pending.consumer == *consumer;
            let own = pending_where(view, (&stream, name), (from, Id::LAST), most, is_own)?;
            view.prefetch(&stream, ENTRIES, own.iter().map(|(id, _)| id.place()))?;
            for (id, _) in own {
                given.push(match view.item(&stream, ENTRIES, &id.place())? {
                    Some(bytes) => entry(&id.place(), bytes),
                    None => Reply::Array(vec![id.reply(), Reply::NoArray]),
                });
            }
        }
        told.push((Reply::Bulk(key.clone()), Reply::Array(given)));
    }
    Ok(if told.is_empty() { Reply::NoArray } else { Reply::Named(told) })
}

pub(crate) fn xack(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let name = &arguments[1];
    let ids = arguments[2..].iter().map(|id| Id::read(id, 0)).collect::<Result<Vec<_>, _>>()?;
    let Some(stream) = view.open_to_change(&arguments[0], Kind::Stream)? else {
        return Ok(Reply::Integer(0));
    };
    view.prefetch(&stream, PENDING, ids.iter().map(|id| of_group(name, &id.place())))?;
    let mut count = 0;
    for id in ids {
        let place = of_group(name, &id.place());
        if view.item(&stream, PENDING, &place)?.is_some() {
            view.take(&stream, PENDING, &place);
            count += 1;
        }
    }
    if count > 0 {
        view.save(&stream);
    }
    Ok(Reply::count(count))
}

pub(crate) fn xpending(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (stream, _) = open(view, &arguments[0], &arguments[1], "")?;
    let name = &arguments[1];
    if arguments.len() == 2 {
        let all = pending(view, &stream, name, ALL, usize::MAX)?;
        let (Some((first, _)), Some((last, _))) = (all.first(), all.last()) else {
            return Ok(Reply::Array(vec![Reply::Integer(0), Reply::Nothing, Reply::Nothing, Reply::NoArray]));
        };
        let mut counts = BTreeMap::<&Bytes, usize>::new();
        all.iter().for_each(|(_, pending)| *counts.entry(&pending.consumer).or_default() += 1);
        let counts = counts.into_iter().map(|(consumer, count)| {
            Reply::Array(vec![Reply::Bulk(consumer.clone()), Reply::text(count.to_string())])
        });
        return Ok(Reply::Array(vec![
            Reply::count(all.len()),
            first.reply(),
            last.reply(),
            Reply::Array(counts.collect()),
        ]));
    }
    let (idle_ms, rest) = match &arguments[2..] {
        [word, idle, rest @ ..] if is(word, "IDLE") => (count_of(idle)? as u64, rest),
        rest => (0, rest),
    };
    let (from, to, count, consumer) = match rest {
        [from, to, count] => (from, to, count, None),
        [from, to, count, consumer] => (from, to, count, Some(consumer)),
        _ => return syntax(),
    };
    let (from, to) = (bound(from, true)?, bound(to, false)?);
    let count = usize::try_from(integer(count)?).unwrap_or_default();
    let now = view.time.earliest_ms();
    let wanted = pending_where(view, (&stream, name), (from, to), count, |pending| {
        let is_own = consumer.is_none_or(|consumer| pending.consumer == *consumer);
        is_own && now.saturating_sub(pending.delivered_ms) >= idle_ms
    })?;
    let told = wanted.into_iter().map(|(id, Pending { delivered_ms, deliveries, consumer })| {
        let idle = time(now.saturating_sub(delivered_ms));
        Reply::Array(vec![id.reply(), Reply::Bulk(consumer), idle, time(deliveries)])
    });
    Ok(Reply::Array(told.collect()))
}

/// Assigns an entry to another consumer. If the entry was deleted from the stream, drops it from the pending entries and
/// returns `None`.
fn claim(
    view: &mut View<'_>,
    (stream, name): (&Collection, &[u8]),
    id: Id,
    claimed: Pending,
) -> Result<Option<Bytes>, Stop> {
    view.starts_duration = true;
    let place = of_group(name, &id.place());
    let found = view.item(stream, ENTRIES, &id.place())?;
    match found {
        Some(_) => view.put(stream, PENDING, &place, claimed.write()),
        None => view.take(stream, PENDING, &place),
    }
    Ok(found)
}

pub(crate) fn xclaim(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (name, consumer) = (&arguments[1], &arguments[2]);
    let idle =
        integer(&arguments[3]).or_else(|_| refused("ERR Invalid min-idle-time argument for XCLAIM"))?;
    let idle_ms = u64::try_from(idle).unwrap_or_default();
    let (stream, mut group) = open(view, &arguments[0], name, "")?;
    let count = arguments[4..].iter().take_while(|argument| Id::read(argument, 0).is_ok()).count();
    let (ids, mut options) = arguments[4..].split_at(count);
    let (mut delivered_ms, mut deliveries, mut forces, mut ids_alone) =
        (view.time.latest_ms(), None, false, false);
    loop {
        options = match options {
            [] => break,
            [word, idle, rest @ ..] if is(word, "IDLE") => {
                delivered_ms = view.time.earliest_ms().saturating_sub(count_of(idle)? as u64);
                rest
            }
            [word, time, rest @ ..] if is(word, "TIME") => {
                delivered_ms = view.time.to_cluster_ms(count_of(time)? as u64);
                rest
            }
            [word, count, rest @ ..] if is(word, "RETRYCOUNT") => {
                deliveries = Some(count_of(count)? as u64);
                rest
            }
            [word, id, rest @ ..] if is(word, "LASTID") => {
                group.last = group.last.max(Id::read(id, 0)?);
                put_group(view, &stream, name, group);
                rest
            }
            [word, rest @ ..] if is(word, "FORCE") => {
                forces = true;
                rest
            }
            [word, rest @ ..] if is(word, "JUSTID") => {
                ids_alone = true;
                rest
            }
            [other, ..] => {
                let other = String::from_utf8_lossy(other);
                return refused(format!("ERR Unrecognized XCLAIM option '{other}'"));
            }
        };
    }
    let ids = ids.iter().map(|id| Id::read(id, 0)).collect::<Result<Vec<_>, _>>()?;
    let entries = view.prefetch(&stream, ENTRIES, ids.iter().map(|id| id.place()));
    view.prefetch(&stream, PENDING, ids.iter().map(|id| of_group(name, &id.place()))).and(entries)?;
    see(view, &stream, name, consumer, true)?;
    let mut told = Vec::new();
    for id in ids {
        let before = view.item(&stream, PENDING, &of_group(name, &id.place()))?;
        let before = before.map(|bytes| Pending::read_from(&bytes));
        let is_idle =
            |pending: &Pending| view.time.earliest_ms().saturating_sub(pending.delivered_ms) >= idle_ms;
        if before.as_ref().map_or(!forces, |before| !is_idle(before)) {
            continue;
        }
        let known = before.map_or(0, |before| before.deliveries);
        let deliveries = deliveries.unwrap_or(if ids_alone { known } else { known + 1 });
        let claimed = Pending { delivered_ms, deliveries, consumer: consumer.clone() };
        if let Some(bytes) = claim(view, (&stream, name), id, claimed)? {
            told.push(if ids_alone { id.reply() } else { entry(&id.place(), bytes) });
        }
    }
    view.save(&stream);
    Ok(Reply::Array(told))
}

pub(crate) fn xautoclaim(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (name, consumer) = (&arguments[1], &arguments[2]);
    let idle =
        integer(&arguments[3]).or_else(|_| refused("ERR Invalid min-idle-time argument for XAUTOCLAIM"))?;
    let idle_ms = u64::try_from(idle).unwrap_or_default();
    let from = bound(&arguments[4], true)?;
    let (mut count, mut ids_alone, mut options) = (100, false, &arguments[5..]);
    loop {
        options = match options {
            [] => break,
            [word, most, rest @ ..] if is(word, "COUNT") => {
                count = count_of(most)?;
                if count == 0 {
                    return refused("ERR COUNT must be > 0");
                }
                rest
            }
            [word, rest @ ..] if is(word, "JUSTID") => {
                ids_alone = true;
                rest
            }
            _ => return syntax(),
        };
    }
    let (stream, _) = open(view, &arguments[0], name, "")?;
    let (mut told, mut gone) = (Vec::new(), Vec::new());
    let all = pending(view, &stream, name, (from, Id::LAST), count.saturating_mul(10).saturating_add(1))?;
    let now_ms = view.time.earliest_ms();
    let is_idle = |pending: &Pending| now_ms.saturating_sub(pending.delivered_ms) >= idle_ms;
    let claimed = all.iter().filter(|(_, pending)| is_idle(pending)).take(count);
    view.prefetch(&stream, ENTRIES, claimed.map(|(id, _)| id.place()))?;
    let (mut next, mut looked_at) = (Id::default(), 0);
    for (id, before) in all {
        if told.len() + gone.len() >= count || looked_at >= count.saturating_mul(10) {
            next = id;
            break;
        }
        looked_at += 1;
        if !is_idle(&before) {
            continue;
        }
        let deliveries = before.deliveries + u64::from(!ids_alone);
        let claimed = Pending { delivered_ms: view.time.latest_ms(), deliveries, consumer: consumer.clone() };
        match claim(view, (&stream, name), id, claimed)? {
            Some(bytes) => told.push(if ids_alone { id.reply() } else { entry(&id.place(), bytes) }),
            None => gone.push(id.reply()),
        }
    }
    if see(view, &stream, name, consumer, !told.is_empty())? || !gone.is_empty() {
        view.save(&stream);
    }
    Ok(Reply::Array(vec![next.reply(), Reply::Array(told), Reply::Array(gone)]))
}

fn time(ms: u64) -> Reply {
    Reply::Integer(i64::try_from(ms).unwrap_or(i64::MAX))
}

pub(crate) fn xinfo(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let [what, key, rest @ ..] = arguments else {
        return refused("ERR wrong number of arguments for 'xinfo' command");
    };
    let Some(stream) = view.open(key, Kind::Stream)? else { return refused("ERR no such key") };
    match rest {
        [] if is(what, "STREAM") => about(view, &stream),
        [full, ..] if is(what, "STREAM") && is(full, "FULL") => about(view, &stream),
        [] if is(what, "GROUPS") => groups(view, &stream),
        [name] if is(what, "CONSUMERS") => {
            if group(view, &stream, name)?.is_none() {
                let (key, name) = (String::from_utf8_lossy(key), String::from_utf8_lossy(name));
                return refused(format!("NOGROUP No such consumer group '{name}' for key name '{key}'"));
            }
            let all = pending(view, &stream, name, ALL, usize::MAX)?;
            let now = view.time.earliest_ms();
            let rows = consumers(view, &stream, name)?.into_iter().map(|(consumer, known)| {
                let own = all.iter().filter(|(_, pending)| pending.consumer == consumer).count();
                Reply::Map(vec![
                    (Reply::text("name"), Reply::Bulk(consumer)),
                    (Reply::text("pending"), Reply::count(own)),
                    (Reply::text("idle"), time(now.saturating_sub(known.seen_ms))),
                    (
                        Reply::text("inactive"),
                        if known.active_ms == 0 {
                            Reply::Integer(-1)
                        } else {
                            time(now.saturating_sub(known.active_ms))
                        },
                    ),
                ])
            });
            Ok(Reply::Array(rows.collect()))
        }
        _ => syntax(),
    }
}

fn about(view: &mut View<'_>, stream: &Collection) -> Done {
    let first = view.first(stream, ENTRIES, &[], 1)?.into_iter().next();
    let last = view.last(stream, ENTRIES, None, 1)?.into_iter().next();
    let groups = view.first(stream, GROUPS, &[], usize::MAX)?.len();
    let told =
        |found: Option<(Vec<u8>, Bytes)>| found.map_or(Reply::Nothing, |(place, bytes)| entry(&place, bytes));
    let first_id = first.as_ref().map_or_else(Id::default, |(place, _)| Id::at(place));
    Ok(Reply::Map(vec![
        (Reply::text("length"), Reply::count(stream.count())),
        (Reply::text("radix-tree-keys"), Reply::Integer(1)),
        (Reply::text("radix-tree-nodes"), Reply::Integer(2)),
        (Reply::text("last-generated-id"), stream.last_id().reply()),
        (Reply::text("max-deleted-entry-id"), stream.removed_id().reply()),
        (Reply::text("entries-added"), time(stream.many.more[2])),
        (Reply::text("recorded-first-entry-id"), first_id.reply()),
        (Reply::text("groups"), Reply::count(groups)),
        (Reply::text("first-entry"), told(first)),
        (Reply::text("last-entry"), told(last)),
    ]))
}

fn groups(view: &mut View<'_>, stream: &Collection) -> Done {
    let mut rows = Vec::new();
    for (name, bytes) in view.first(stream, GROUPS, &[], usize::MAX)? {
        let group = Group::read_from(&bytes);
        let consumers = consumers(view, stream, &name)?.len();
        let pending = pending(view, stream, &name, ALL, usize::MAX)?.len();
        // Without the group's read count, the lag is still known at either end of the stream.
        let count = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let lag = match group.read {
            Some(read) => Some(count(stream.many.more[2]) - count(read)),
            None if group.last >= stream.last_id() => Some(0),
            None => {
                let first = view.first(stream, ENTRIES, &[], 1)?.first().map(|(place, _)| Id::at(place));
                first.filter(|first| group.last < *first).map(|_| count(stream.many.count))
            }
        };
        let lag = lag.map_or(Reply::Nothing, Reply::Integer);
        rows.push(Reply::Map(vec![
            (Reply::text("name"), Reply::Bulk(name.into())),
            (Reply::text("consumers"), Reply::count(consumers)),
            (Reply::text("pending"), Reply::count(pending)),
            (Reply::text("last-delivered-id"), group.last.reply()),
            (Reply::text("entries-read"), group.read.map_or(Reply::Nothing, time)),
            (Reply::text("lag"), lag),
        ]));
    }
    Ok(Reply::Array(rows))
}
