//! Stream commands: append-only entries, each with a time-based id.

use crate::head::Kind;
use crate::lists::count_of;
use crate::reply::Reply;
use crate::request::{integer, is};
use crate::stop::{Done, Stop, refused, syntax};
use crate::view::{Collection, Direction, Row, View};
use bytes::{Buf, Bytes};
use std::fmt;

/// The section of a stream's entries.
pub(crate) const ENTRIES: u8 = b'e';

const BAD_ID: &str = "ERR Invalid stream ID specified as stream command argument";

/// An entry's id: the time in ms, and a sequence number within that ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub(crate) u64, pub(crate) u64);

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

impl Id {
    pub(crate) const LAST: Self = Self(u64::MAX, u64::MAX);

    pub(crate) fn place(self) -> [u8; 16] {
        (u128::from(self.0) << 64 | u128::from(self.1)).to_be_bytes()
    }

    pub(crate) fn at(place: &[u8]) -> Self {
        let bits = place.first_chunk::<16>().map_or(0, |bits| u128::from_be_bytes(*bits));
        Self((bits >> 64) as u64, bits as u64)
    }

    /// The next id; `None` after the highest.
    pub(crate) fn next(self) -> Option<Self> {
        match self.1.checked_add(1) {
            Some(number) => Some(Self(self.0, number)),
            None => Some(Self(self.0.checked_add(1)?, 0)),
        }
    }

    fn before(self) -> Option<Self> {
        match self.1.checked_sub(1) {
            Some(number) => Some(Self(self.0, number)),
            None => Some(Self(self.0.checked_sub(1)?, u64::MAX)),
        }
    }

    /// Parses an id; `number` is the sequence number if the id has only a time.
    pub(crate) fn read(argument: &[u8], number: u64) -> Result<Self, Stop> {
        let part = |text: &str| text.parse::<u64>().or_else(|_| refused(BAD_ID));
        let Ok(text) = std::str::from_utf8(argument) else { return refused(BAD_ID) };
        match text.split_once('-') {
            Some((time, number)) => Ok(Self(part(time)?, part(number)?)),
            None => Ok(Self(part(text)?, number)),
        }
    }

    pub(crate) fn reply(self) -> Reply {
        Reply::text(self.to_string())
    }
}

/// Parses a range's bound: `-`, `+`, an id, or `(` and an excluded id.
pub(crate) fn bound(argument: &[u8], is_first: bool) -> Result<Id, Stop> {
    let open = |id: Option<Id>| match id {
        Some(id) => Ok(id),
        None => {
            refused(format!("ERR invalid {} ID for the interval", if is_first { "start" } else { "end" }))
        }
    };
    let number = if is_first { 0 } else { u64::MAX };
    match argument {
        b"-" => Ok(Id::default()),
        b"+" => Ok(Id::LAST),
        [b'(', id @ ..] if is_first => open(Id::read(id, number)?.next()),
        [b'(', id @ ..] => open(Id::read(id, number)?.before()),
        id => Id::read(id, number),
    }
}

impl Collection {
    /// The id of the last entry that was ever added.
    pub(crate) fn last_id(&self) -> Id {
        Id(self.many.more[0], self.many.more[1])
    }

    pub(crate) fn set_last_id(&mut self, id: Id) {
        (self.many.more[0], self.many.more[1]) = (id.0, id.1);
    }

    /// How many entries were ever added.
    pub(crate) fn added(&mut self) -> &mut u64 {
        &mut self.many.more[2]
    }

    /// The highest id that was deleted explicitly.
    pub(crate) fn removed_id(&self) -> Id {
        Id(self.many.more[3], self.many.more[4])
    }
}

fn written(fields: &[Bytes]) -> Bytes {
    let mut bytes = Vec::new();
    for field in fields {
        bytes.extend_from_slice(&u32::try_from(field.len()).unwrap_or(u32::MAX).to_be_bytes());
        bytes.extend_from_slice(field);
    }
    bytes.into()
}

/// Builds an entry's reply: its id, and its fields with their values.
pub(crate) fn entry(place: &[u8], mut bytes: Bytes) -> Reply {
    let mut fields = Vec::new();
    while bytes.len() >= 4 {
        let length = (bytes.get_u32() as usize).min(bytes.len());
        fields.push(bytes.split_to(length));
    }
    Reply::Array(vec![Id::at(place).reply(), Reply::bulks(fields)])
}

/// The options for trimming a stream.
#[derive(Clone, Copy, Debug)]
struct Trim {
    to: To,
    /// Whether trimming is approximate (`~`): entries are then removed in whole blocks.
    is_about: bool,
    /// The most entries to remove.
    most: usize,
}

#[derive(Clone, Copy, Debug)]
enum To {
    Length(usize),
    From(Id),
}

/// The block size of approximate trimming, in entries.
const ABOUT: usize = 100;

/// The most entries that `~` removes without `LIMIT`, as in Redis.
const ABOUT_LIMIT_DEFAULT: usize = 100 * ABOUT;

/// Parses options such as `MAXLEN 100` or `MINID ~ 5-0 LIMIT 10`, and returns the remaining arguments.
fn trim(arguments: &[Bytes]) -> Result<(Option<Trim>, &[Bytes]), Stop> {
    let (is_length, rest) = match arguments {
        [word, rest @ ..] if is(word, "MAXLEN") => (true, rest),
        [word, rest @ ..] if is(word, "MINID") => (false, rest),
        _ => return Ok((None, arguments)),
    };
    let (is_about, rest) = match rest {
        [sign, rest @ ..] if &**sign == b"~" => (true, rest),
        [sign, rest @ ..] if &**sign == b"=" => (false, rest),
        _ => (false, rest),
    };
    let [threshold, rest @ ..] = rest else { return syntax() };
    let to = match is_length {
        true => match usize::try_from(integer(threshold)?) {
            Ok(length) => To::Length(length),
            Err(_) => return refused("ERR The MAXLEN argument must be >= 0."),
        },
        false => To::From(Id::read(threshold, 0)?),
    };
    let all = Trim { to, is_about, most: usize::MAX };
    match rest {
        [word, _, ..] if is(word, "LIMIT") && !is_about => {
            refused("ERR syntax error, LIMIT cannot be used without the special ~ option")
        }
        [word, limit, rest @ ..] if is(word, "LIMIT") => match usize::try_from(integer(limit)?) {
            Ok(0) => Ok((Some(all), rest)),
            Ok(most) => Ok((Some(Trim { most, ..all }), rest)),
            Err(_) => refused("ERR The LIMIT argument must be >= 0."),
        },
        _ if is_about => Ok((Some(Trim { most: ABOUT_LIMIT_DEFAULT, ..all }), rest)),
        _ => Ok((Some(all), rest)),
    }
}

fn trimmed(view: &mut View<'_>, stream: &mut Collection, trim: Trim) -> Result<usize, Stop> {
    let length = stream.count();
    // Removing all entries needs no rounding.
    let rounded = |count: usize| if trim.is_about && count < length { count / ABOUT * ABOUT } else { count };
    let old = match trim.to {
        To::Length(kept) => {
            view.first(stream, ENTRIES, &[], rounded(length.saturating_sub(kept).min(trim.most)))?
        }
        To::From(id) => {
            let mut old =
                view.range(stream, ENTRIES, (&[], Some(&id.place())), trim.most, Direction::Ascending)?;
            old.truncate(rounded(old.len()));
            old
        }
    };
    for (place, _) in &old {
        view.take(stream, ENTRIES, place);
    }
    stream.many.count = stream.many.count.saturating_sub(old.len() as u64);
    Ok(old.len())
}

pub(crate) fn xadd(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (begins, rest) = match &arguments[1..] {
        [word, rest @ ..] if is(word, "NOMKSTREAM") => (false, rest),
        rest => (true, rest),
    };
    let (trim, rest) = trim(rest)?;
    let [id, fields @ ..] = rest else { return refused("ERR wrong number of arguments for 'xadd' command") };
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return refused("ERR wrong number of arguments for 'xadd' command");
    }
    let mut stream = match (view.open_to_change(&arguments[0], Kind::Stream)?, begins) {
        (Some(stream), _) => stream,
        (None, true) => view.begin_collection(&arguments[0], Kind::Stream),
        (None, false) => return Ok(Reply::Nothing),
    };
    let last = stream.last_id();
    let too_low = "ERR The ID specified in XADD is equal or smaller than the target stream top item";
    let next = |time: u64| match last.0 == time {
        true => last.1.checked_add(1).map(|number| Id(time, number)),
        false => Some(Id(time, 0)),
    };
    let id = match &**id {
        b"*" => match view.time.wall_ms() > last.0 {
            true => Some(Id(view.time.wall_ms(), 0)),
            false => last.next(),
        },
        id => match id.strip_suffix(b"-*") {
            Some(time) => next(Id::read(time, 0)?.0),
            None => Some(Id::read(id, 0)?),
        },
    };
    let Some(id) = id else { return refused(too_low) };
    if id == Id::default() {
        return refused("ERR The ID specified in XADD must be greater than 0-0");
    }
    if id <= last {
        return refused(too_low);
    }
    view.put(&stream, ENTRIES, &id.place(), written(fields));
    stream.many.count += 1;
    *stream.added() += 1;
    stream.set_last_id(id);
    if let Some(trim) = trim {
        trimmed(view, &mut stream, trim)?;
    }
    view.save(&stream);
    Ok(id.reply())
}

pub(crate) fn xtrim(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (Some(trim), []) = trim(&arguments[1..])? else { return syntax() };
    let Some(mut stream) = view.open_to_change(&arguments[0], Kind::Stream)? else {
        return Ok(Reply::Integer(0));
    };
    let count = trimmed(view, &mut stream, trim)?;
    view.save(&stream);
    Ok(Reply::count(count))
}

pub(crate) fn xlen(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    Ok(Reply::count(view.open(&arguments[0], Kind::Stream)?.map_or(0, |stream| stream.count())))
}

pub(crate) fn xdel(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let ids = arguments[1..].iter().map(|id| Id::read(id, 0)).collect::<Result<Vec<_>, _>>()?;
    let Some(mut stream) = view.open_to_change(&arguments[0], Kind::Stream)? else {
        return Ok(Reply::Integer(0));
    };
    view.prefetch(&stream, ENTRIES, ids.iter().map(|id| id.place()))?;
    let mut count = 0;
    for id in ids {
        if view.item(&stream, ENTRIES, &id.place())?.is_some() {
            view.take(&stream, ENTRIES, &id.place());
            let removed = stream.removed_id().max(id);
            (stream.many.more[3], stream.many.more[4]) = (removed.0, removed.1);
            count += 1;
        }
    }
    stream.many.count = stream.many.count.saturating_sub(count as u64);
    view.save(&stream);
    Ok(Reply::count(count))
}

/// Reads at most `count` entries in a range of ids, with their keys.
pub(crate) fn entries(
    view: &mut View<'_>,
    stream: &Collection,
    (from, to): (Id, Id),
    count: usize,
    direction: Direction,
) -> Result<Row, Stop> {
    let end = to.min(stream.last_id()).next().map(Id::place);
    // Start right after the previous id, so that the view detects a sequential scan and reads further ahead.
    let start = from.before().map(|before| [&before.place()[..], &[0]].concat()).unwrap_or_default();
    let names = (&start[..], end.as_ref().map(|end| &end[..]));
    view.range(stream, ENTRIES, names, count.min(stream.count()), direction)
}

/// Parses the `COUNT` option of a range.
fn count(options: &[Bytes]) -> Result<usize, Stop> {
    match options {
        [] => Ok(usize::MAX),
        [word, count] if is(word, "COUNT") => Ok(usize::try_from(integer(count)?).unwrap_or_default()),
        _ => syntax(),
    }
}

fn told(entries: Row) -> Reply {
    Reply::Array(entries.into_iter().map(|(place, bytes)| entry(&place, bytes)).collect())
}

pub(crate) fn xrange(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let range = (bound(&arguments[1], true)?, bound(&arguments[2], false)?);
    let count = count(&arguments[3..])?;
    let Some(stream) = view.open(&arguments[0], Kind::Stream)? else { return Ok(Reply::Array(Vec::new())) };
    if count == 0 {
        return Ok(Reply::NoArray);
    }
    Ok(told(entries(view, &stream, range, count, Direction::Ascending)?))
}

pub(crate) fn xrevrange(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let (to, from) = (bound(&arguments[1], false)?, bound(&arguments[2], true)?);
    let count = count(&arguments[3..])?;
    let Some(stream) = view.open(&arguments[0], Kind::Stream)? else { return Ok(Reply::Array(Vec::new())) };
    if count == 0 {
        return Ok(Reply::NoArray);
    }
    Ok(told(entries(view, &stream, (from, to), count, Direction::Descending)?))
}

/// The arguments of `XREAD` and `XREADGROUP`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Read {
    /// The group and the consumer.
    pub(crate) group: Option<(Bytes, Bytes)>,
    pub(crate) count: Option<usize>,
    pub(crate) needs_no_answer: bool,
    /// How long to block if there are no entries, in ms; 0 waits forever.
    pub(crate) block_ms: Option<u64>,
    pub(crate) streams: Vec<(Bytes, Bytes)>,
}

impl Read {
    pub(crate) fn of(arguments: &[Bytes]) -> Result<Self, Stop> {
        let (mut read, mut rest) = (Self::default(), arguments);
        loop {
            rest = match rest {
                [word, count, rest @ ..] if is(word, "COUNT") => {
                    read.count =
                        Some(usize::try_from(integer(count)?).unwrap_or_default()).filter(|count| *count > 0);
                    rest
                }
                [word, time, rest @ ..] if is(word, "BLOCK") => {
                    let time = integer(time)
                        .or_else(|_| refused("ERR timeout is not an integer or out of range"))?;
                    let time = u64::try_from(time).or_else(|_| refused("ERR timeout is negative"))?;
                    read.block_ms = Some(time);
                    rest
                }
                [word, group, consumer, rest @ ..] if is(word, "GROUP") => {
                    read.group = Some((group.clone(), consumer.clone()));
                    rest
                }
                [word, rest @ ..] if is(word, "NOACK") => {
                    read.needs_no_answer = true;
                    rest
                }
                [word, rest @ ..] if is(word, "STREAMS") => {
                    if rest.is_empty() || !rest.len().is_multiple_of(2) {
                        return refused(
                            "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.",
                        );
                    }
                    let (keys, ids) = rest.split_at(rest.len() / 2);
                    read.streams = keys.iter().cloned().zip(ids.iter().cloned()).collect();
                    return Ok(read);
                }
                _ => return syntax(),
            };
        }
    }
}

pub(crate) fn xread(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let read = Read::of(arguments)?;
    let streams: Vec<_> = read.streams.iter().map(|(key, _)| view.open(key, Kind::Stream)).collect();
    let mut told = Vec::new();
    for ((key, after), stream) in read.streams.iter().zip(streams) {
        let stream = stream?;
        // `$` selects only future entries.
        if &**after == b"$" {
            continue;
        }
        let after = Id::read(after, 0)?;
        let (Some(stream), Some(from)) = (stream, after.next()) else { continue };
        let found =
            entries(view, &stream, (from, Id::LAST), read.count.unwrap_or(usize::MAX), Direction::Ascending)?;
        if !found.is_empty() {
            told.push((Reply::Bulk(key.clone()), self::told(found)));
        }
    }
    Ok(if told.is_empty() { Reply::NoArray } else { Reply::Named(told) })
}

/// The arguments of a blocking `XREAD`, with each `$` replaced by the stream's last id.
pub(crate) fn from_now(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let read = Read::of(arguments)?;
    let keys = read.streams.len();
    let mut now = arguments.to_vec();
    let ids = now.len() - keys;
    for ((key, after), id) in read.streams.iter().zip(&mut now[ids..]) {
        if &**after == b"$" {
            let last = view.open(key, Kind::Stream)?.map_or_else(Id::default, |stream| stream.last_id());
            *id = last.to_string().into();
        }
    }
    Ok(Reply::bulks(now))
}

pub(crate) fn xsetid(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let id = Id::read(&arguments[1], 0)?;
    let Some(mut stream) = view.open_to_change(&arguments[0], Kind::Stream)? else {
        return refused("ERR no such key");
    };
    let last = view.last(&stream, ENTRIES, None, 1)?.first().map(|(place, _)| Id::at(place));
    if last.is_some_and(|last| id < last) {
        return refused("ERR The ID specified in XSETID is smaller than the target stream top item");
    }
    let (options, []) = arguments[2..].as_chunks::<2>() else { return syntax() };
    for [option, value] in options {
        match () {
            () if is(option, "ENTRIESADDED") => *stream.added() = count_of(value)? as u64,
            () if is(option, "MAXDELETEDID") => {
                let removed = Id::read(value, 0)?;
                (stream.many.more[3], stream.many.more[4]) = (removed.0, removed.1);
            }
            () => return syntax(),
        }
    }
    stream.set_last_id(id);
    view.save(&stream);
    Ok(Reply::OK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read() {
        assert_eq!(Id::read(b"5-3", 0).ok(), Some(Id(5, 3)));
        assert_eq!(
            (bound(b"5", true).ok(), bound(b"5", false).ok()),
            (Some(Id(5, 0)), Some(Id(5, u64::MAX)))
        );
        assert_eq!(
            (bound(b"(5-0", true).ok(), bound(b"(5-0", false).ok()),
            (Some(Id(5, 1)), Some(Id(4, u64::MAX)))
        );
        assert!(Id::read(b"a", 0).is_err() && Id::read(b"1-2-3", 0).is_err());
        assert_eq!(Id::at(&Id(7, 9).place()), Id(7, 9));
    }
}
