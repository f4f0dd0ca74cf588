//! String, counter and bit commands.

use crate::arguments::{is_keyword, parse_float, parse_integer};
use crate::deadline;
use crate::error::{CommandError, CommandResult, reject_command, syntax_error};
use crate::head::{KeyHeadRecord, StringOrCollection};
use crate::reply::{Reply, format_double};
use crate::size::check_key_count;
use crate::view::TxnView;
use bytes::Bytes;

/// The maximum length of a string, in bytes: with its head it is one value of the store.
pub(crate) const TEXT_BYTES_MAX: usize = (1 << 20) - 16;

fn check_string_length(length: usize) -> Result<usize, CommandError> {
    match length {
        ..=TEXT_BYTES_MAX => Ok(length),
        _ => reject_command(format!(
            "ERR string exceeds maximum allowed size: {length} bytes, limit is {TEXT_BYTES_MAX}"
        )),
    }
}

/// Parses an option such as `EX 10` into a deadline in ms of cluster time; `None` for any other option.
pub(crate) fn parse_expiry_option(
    view: &mut TxnView<'_>,
    option: &[u8],
    value: &[u8],
    command: &str,
) -> Result<Option<u64>, CommandError> {
    let (unit, is_span) = match () {
        () if is_keyword(option, "EX") => (1_000, true),
        () if is_keyword(option, "PX") => (1, true),
        () if is_keyword(option, "EXAT") => (1_000, false),
        () if is_keyword(option, "PXAT") => (1, false),
        () => return Ok(None),
    };
    let number = parse_integer(value)?;
    let ms = number.checked_mul(unit).filter(|ms| *ms > 0);
    view.starts_duration |= is_span;
    match ms.and_then(|ms| deadline::deadline_from_client_time(view.time(), ms, is_span)) {
        Some(until) => Ok(Some(until)),
        None => reject_command(format!("ERR invalid expire time in '{command}' command")),
    }
}

pub(crate) fn get(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    Ok(Reply::bulk_or_null(view.read_string(&arguments[0])?.map(|(text, _)| text)))
}

pub(crate) fn set(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let (key, text) = (&arguments[0], &arguments[1]);
    check_string_length(text.len())?;
    let (mut until, mut keeps, mut gets, mut wanted) = (None, false, false, None);
    let mut options = arguments[2..].iter();
    while let Some(option) = options.next() {
        if is_keyword(option, "NX") && wanted != Some(true) {
            wanted = Some(false);
        } else if is_keyword(option, "XX") && wanted != Some(false) {
            wanted = Some(true);
        } else if is_keyword(option, "GET") {
            gets = true;
        } else if is_keyword(option, "KEEPTTL") && until.is_none() {
            keeps = true;
        } else if !keeps
            && until.is_none()
            && let Some(value) = options.next()
            && let Some(time) = parse_expiry_option(view, option, value, "set")?
        {
            until = Some(time);
        } else {
            return syntax_error();
        }
    }
    let mut answer = Reply::OK;
    let mut before = 0;
    if gets {
        let found = view.read_string(key)?;
        before = found.as_ref().map_or(0, |(_, until)| *until);
        answer = Reply::bulk_or_null(found.map(|(text, _)| text));
    }
    if keeps || wanted.is_some() {
        let head = view.read_head(key)?;
        if wanted.is_some_and(|wanted| wanted != head.is_some()) {
            return Ok(if gets { answer } else { Reply::Nothing });
        }
        before = head.map_or(0, |head| head.expires_at_ms);
    }
    view.put_string(key, text.clone(), until.unwrap_or(if keeps { before } else { 0 }));
    Ok(answer)
}

pub(crate) fn setnx(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    check_string_length(arguments[1].len())?;
    let is_new = view.read_head(&arguments[0])?.is_none();
    if is_new {
        view.put_string(&arguments[0], arguments[1].clone(), 0);
    }
    Ok(Reply::Integer(is_new.into()))
}

fn set_with_ttl(view: &mut TxnView<'_>, arguments: &[Bytes], unit: &str, command: &str) -> CommandResult {
    check_string_length(arguments[2].len())?;
    let until = parse_expiry_option(view, unit.as_bytes(), &arguments[1], command)?.unwrap_or_default();
    view.put_string(&arguments[0], arguments[2].clone(), until);
    Ok(Reply::OK)
}

pub(crate) fn setex(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    set_with_ttl(view, arguments, "EX", "setex")
}

pub(crate) fn psetex(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    set_with_ttl(view, arguments, "PX", "psetex")
}

pub(crate) fn getset(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    check_string_length(arguments[1].len())?;
    let before = view.read_string(&arguments[0])?;
    view.put_string(&arguments[0], arguments[1].clone(), 0);
    Ok(Reply::bulk_or_null(before.map(|(text, _)| text)))
}

pub(crate) fn getdel(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let before = view.read_string(&arguments[0])?;
    if before.is_some() {
        view.remove_key(&arguments[0])?;
    }
    Ok(Reply::bulk_or_null(before.map(|(text, _)| text)))
}

pub(crate) fn getex(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let until = match &arguments[1..] {
        [] => None,
        [persist] if is_keyword(persist, "PERSIST") => Some(0),
        [option, value] => match parse_expiry_option(view, option, value, "getex")? {
            None => return syntax_error(),
            until => until,
        },
        _ => return syntax_error(),
    };
    let found = view.read_string(&arguments[0])?;
    if let (Some((text, before)), Some(until)) = (&found, until)
        && *before != until
    {
        view.put_string(&arguments[0], text.clone(), until);
    }
    Ok(Reply::bulk_or_null(found.map(|(text, _)| text)))
}

pub(crate) fn mget(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    check_key_count(arguments.len())?;
    let heads: Vec<_> = arguments.iter().map(|key| view.read_head(key)).collect();
    let found = heads.into_iter().map(|head| {
        Ok(match head? {
            Some(KeyHeadRecord { value: StringOrCollection::Text(text), .. }) => Reply::Bulk(text),
            _ => Reply::Nothing,
        })
    });
    Ok(Reply::Array(found.collect::<Result<_, CommandError>>()?))
}

pub(crate) fn mset(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let (pairs, []) = arguments.as_chunks::<2>() else {
        return reject_command("ERR wrong number of arguments for 'mset' command");
    };
    check_key_count(pairs.len())?;
    for [key, text] in pairs {
        check_string_length(text.len())?;
        view.put_string(key, text.clone(), 0);
    }
    Ok(Reply::OK)
}

pub(crate) fn msetnx(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let (pairs, []) = arguments.as_chunks::<2>() else {
        return reject_command("ERR wrong number of arguments for 'msetnx' command");
    };
    check_key_count(pairs.len())?;
    let heads: Vec<_> = pairs.iter().map(|[key, _]| view.read_head(key)).collect();
    for head in heads {
        if head?.is_some() {
            return Ok(Reply::Integer(0));
        }
    }
    mset(view, arguments)?;
    Ok(Reply::Integer(1))
}

/// Updates a string and keeps its expiry.
fn update_string<T>(
    view: &mut TxnView<'_>,
    key: &[u8],
    make: impl FnOnce(Option<&Bytes>) -> Result<(Bytes, T), CommandError>,
) -> Result<T, CommandError> {
    let found = view.read_string(key)?;
    let until = found.as_ref().map_or(0, |(_, until)| *until);
    let (text, reply) = make(found.as_ref().map(|(text, _)| text))?;
    check_string_length(text.len())?;
    view.put_string(key, text, until);
    Ok(reply)
}

pub(crate) fn append(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let length = update_string(view, &arguments[0], |before| {
        let text = [before.map_or(&b""[..], |before| before), &arguments[1]].concat();
        let length = text.len();
        Ok((text.into(), length))
    })?;
    Ok(Reply::integer_from_count(length))
}

pub(crate) fn strlen(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    Ok(Reply::integer_from_count(view.read_string(&arguments[0])?.map_or(0, |(text, _)| text.len())))
}

/// Resolves an inclusive range whose indexes may count from the end; `None` if it is empty.
pub(crate) fn resolve_index_range(from: i64, to: i64, length: usize) -> Option<(usize, usize)> {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    let place = |at: i64| if at < 0 { at.saturating_add(length) } else { at };
    let (from, to) = (place(from).max(0), place(to).min(length - 1));
    (from <= to).then(|| (usize::try_from(from).unwrap_or_default(), usize::try_from(to).unwrap_or_default()))
}

pub(crate) fn getrange(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let (from, to) = (parse_integer(&arguments[1])?, parse_integer(&arguments[2])?);
    let text = view.read_string(&arguments[0])?.map_or(Bytes::new(), |(text, _)| text);
    let part =
        resolve_index_range(from, to, text.len()).map_or(Bytes::new(), |(from, to)| text.slice(from..=to));
    Ok(Reply::Bulk(part))
}

pub(crate) fn setrange(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let (key, part) = (&arguments[0], &arguments[2]);
    let Ok(at) = usize::try_from(parse_integer(&arguments[1])?) else {
        return reject_command("ERR offset is out of range");
    };
    if part.is_empty() {
        return strlen(view, arguments);
    }
    check_string_length(at.saturating_add(part.len()))?;
    let length = update_string(view, key, |before| {
        let mut text = before.map_or_else(Vec::new, |before| before.to_vec());
        text.resize(text.len().max(at + part.len()), 0);
        text[at..at + part.len()].copy_from_slice(part);
        let length = text.len();
        Ok((text.into(), length))
    })?;
    Ok(Reply::integer_from_count(length))
}

fn increment_by(view: &mut TxnView<'_>, key: &[u8], by: i64) -> CommandResult {
    let number = update_string(view, key, |before| {
        let before = before.map_or(Ok(0), |before| parse_integer(before))?;
        match before.checked_add(by) {
            Some(number) => Ok((number.to_string().into(), number)),
            None => reject_command("ERR increment or decrement would overflow"),
        }
    })?;
    Ok(Reply::Integer(number))
}

pub(crate) fn incr(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    increment_by(view, &arguments[0], 1)
}

pub(crate) fn decr(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    increment_by(view, &arguments[0], -1)
}

pub(crate) fn incrby(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    increment_by(view, &arguments[0], parse_integer(&arguments[1])?)
}

pub(crate) fn decrby(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    match parse_integer(&arguments[1])?.checked_neg() {
        Some(by) => increment_by(view, &arguments[0], by),
        None => reject_command("ERR decrement would overflow"),
    }
}

/// Adds to a stored number, rounding to 16 digits so that 0.1 plus 0.2 is 0.3.
pub(crate) fn add_float(
    before: Option<&Bytes>,
    by: &[u8],
    what: &'static str,
) -> Result<String, CommandError> {
    let by = parse_float(by)?;
    let before = before.map_or(Ok(0.0), |before| parse_float(before)).or_else(|_| reject_command(what))?;
    let sum = before + by;
    if !sum.is_finite() {
        return reject_command("ERR increment would produce NaN or Infinity");
    }
    let rounded: f64 = format!("{sum:.15e}").parse().unwrap_or(sum);
    Ok(if rounded.abs() < 1e21 { rounded.to_string() } else { format_double(rounded) })
}

pub(crate) fn incrbyfloat(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let text = update_string(view, &arguments[0], |before| {
        let text = Bytes::from(add_float(before, &arguments[1], "ERR value is not a valid float")?);
        Ok((text.clone(), text))
    })?;
    Ok(Reply::Bulk(text))
}

fn parse_bit_offset(argument: &[u8]) -> Result<(usize, u8), CommandError> {
    let at = parse_integer(argument).ok().and_then(|at| usize::try_from(at).ok());
    match at.filter(|at| *at < 8 * TEXT_BYTES_MAX) {
        Some(at) => Ok((at / 8, 0x80 >> (at % 8))),
        None => reject_command("ERR bit offset is not an integer or out of range"),
    }
}

pub(crate) fn getbit(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let (at, mask) = parse_bit_offset(&arguments[1])?;
    let text = view.read_string(&arguments[0])?;
    let byte = text.and_then(|(text, _)| text.get(at).copied()).unwrap_or_default();
    Ok(Reply::Integer((byte & mask != 0).into()))
}

pub(crate) fn setbit(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let (at, mask) = parse_bit_offset(&arguments[1])?;
    let is_set = match &*arguments[2] {
        b"0" => false,
        b"1" => true,
        _ => return reject_command("ERR bit is not an integer or out of range"),
    };
    let before = update_string(view, &arguments[0], |before| {
        let mut text = before.map_or_else(Vec::new, |before| before.to_vec());
        text.resize(text.len().max(at + 1), 0);
        let was_set = text[at] & mask != 0;
        text[at] = if is_set { text[at] | mask } else { text[at] & !mask };
        Ok((text.into(), was_set))
    })?;
    Ok(Reply::Integer(before.into()))
}

/// The half-open range of bits that a range of bytes or bits covers.
fn parse_bit_range(text: &[u8], range_of: &[Bytes]) -> Result<Option<(usize, usize)>, CommandError> {
    let all = 8 * text.len();
    let (from, to, by_bits) = match range_of {
        [] => return Ok((all > 0).then_some((0, all))),
        [from] => (parse_integer(from)?, -1, false),
        [from, to] => (parse_integer(from)?, parse_integer(to)?, false),
        [from, to, unit] if is_keyword(unit, "BYTE") => (parse_integer(from)?, parse_integer(to)?, false),
        [from, to, unit] if is_keyword(unit, "BIT") => (parse_integer(from)?, parse_integer(to)?, true),
        _ => return syntax_error(),
    };
    Ok(match by_bits {
        true => resolve_index_range(from, to, all).map(|(from, to)| (from, to + 1)),
        false => resolve_index_range(from, to, text.len()).map(|(from, to)| (8 * from, 8 * to + 8)),
    })
}

fn is_bit_set(text: &[u8], bit: usize) -> bool {
    text[bit / 8] & (0x80 >> (bit % 8)) != 0
}

pub(crate) fn bitcount(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    if arguments.len() == 2 {
        return syntax_error();
    }
    let text = view.read_string(&arguments[0])?.map_or(Bytes::new(), |(text, _)| text);
    let Some((from, to)) = parse_bit_range(&text, &arguments[1..])? else { return Ok(Reply::Integer(0)) };
    let whole = text[from.div_ceil(8).min(to / 8)..to / 8]
        .iter()
        .map(|byte| byte.count_ones() as usize)
        .sum::<usize>();
    let edges = match from.div_ceil(8) <= to / 8 {
        true => (from..from.next_multiple_of(8))
            .chain(to / 8 * 8..to)
            .filter(|bit| is_bit_set(&text, *bit))
            .count(),
        false => (from..to).filter(|bit| is_bit_set(&text, *bit)).count(),
    };
    Ok(Reply::integer_from_count(whole + edges))
}

pub(crate) fn bitpos(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let wanted = match &*arguments[1] {
        b"0" => false,
        b"1" => true,
        _ => return reject_command("ERR The bit argument must be 1 or 0."),
    };
    let Some((text, _)) = view.read_string(&arguments[0])? else {
        return Ok(Reply::Integer(if wanted { -1 } else { 0 }));
    };
    let Some((from, to)) = parse_bit_range(&text, &arguments[2..])? else { return Ok(Reply::Integer(-1)) };
    match (from..to).find(|bit| is_bit_set(&text, *bit) == wanted) {
        Some(bit) => Ok(Reply::integer_from_count(bit)),
        // A string counts as padded with zeros, unless the range has an explicit end.
        None if !wanted && arguments.len() < 4 => Ok(Reply::integer_from_count(to)),
        None => Ok(Reply::Integer(-1)),
    }
}

pub(crate) fn bitop(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let (operation, into, of) = (&arguments[0], &arguments[1], &arguments[2..]);
    let texts: Vec<_> = of.iter().map(|key| view.read_string(key)).collect();
    let texts = texts.into_iter().map(|text| Ok(text?.map_or(Bytes::new(), |(text, _)| text)));
    let texts: Vec<Bytes> = texts.collect::<Result<_, CommandError>>()?;
    let length = texts.iter().map(Bytes::len).max().unwrap_or_default();
    let byte = |text: &Bytes, at: usize| text.get(at).copied().unwrap_or_default();
    let all = |make: fn(u8, u8) -> u8| -> Vec<u8> {
        (0..length)
            .map(|at| texts.iter().map(|text| byte(text, at)).reduce(make).unwrap_or_default())
            .collect()
    };
    let made = match () {
        () if is_keyword(operation, "AND") => all(|one, other| one & other),
        () if is_keyword(operation, "OR") => all(|one, other| one | other),
        () if is_keyword(operation, "XOR") => all(|one, other| one ^ other),
        () if is_keyword(operation, "NOT") && texts.len() == 1 => texts[0].iter().map(|byte| !byte).collect(),
        () if is_keyword(operation, "NOT") => {
            return reject_command("ERR BITOP NOT must be called with a single source key.");
        }
        () => return syntax_error(),
    };
    if made.is_empty() {
        view.remove_key(into)?;
    } else {
        view.put_string(into, made, 0);
    }
    Ok(Reply::integer_from_count(length))
}
