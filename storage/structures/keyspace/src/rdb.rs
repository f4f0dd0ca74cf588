//! The payload of `DUMP` and `RESTORE`: one value in Redis' RDB format, the format's version and a CRC-64.
//!
//! It reads every encoding of Redis 2.6 to 8.8 and Valkey 9, and writes the oldest one that holds the value.

mod listpack;
mod reader;
mod stream;
mod value;
mod writer;
mod ziplist;

pub(crate) use reader::RdbReader;
pub(crate) use value::{RdbConsumer, RdbField, RdbGroup, RdbPendingEntry, RdbStream, RdbValue};
pub(crate) use writer::RdbWriter;

use crate::arguments::{parse_float, parse_integer};
use crate::error::{CommandError, reject_command};
use bytes::Bytes;
use listpack::read_listpack;
use reader::{bad_format, fixed_groups};
use ziplist::{read_intset, read_ziplist};

const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const ZSET_TEXT_SCORES: u8 = 3;
const HASH: u8 = 4;
const ZSET: u8 = 5;
const MODULE: u8 = 7;
const LIST_ZIPLIST: u8 = 10;
const SET_INTSET: u8 = 11;
const ZSET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const LIST_ZIPLISTS: u8 = 14;
const HASH_LISTPACK: u8 = 16;
const ZSET_LISTPACK: u8 = 17;
const LIST_LISTPACKS: u8 = 18;
const SET_LISTPACK: u8 = 20;
/// From here on, Redis and Valkey number their types independently.
const VALKEY_HASH_EXPIRING: u8 = 22;
const HASH_EXPIRING: u8 = 24;
const HASH_LISTPACK_EXPIRING: u8 = 25;
/// The revisions of the stream type, from 1.
const STREAMS: [u8; 5] = [15, 19, 21, 26, 27];

const VALKEY_VERSION_MIN: u16 = 80;

/// The commands that rebuild the value of a `DUMP` payload at an absent `key`, in steps of moderate size.
///
/// # Errors
/// The payload is damaged, or has an unsupported type.
pub fn dump_to_commands(key: &Bytes, payload: &Bytes) -> Result<Vec<Vec<Bytes>>, CommandError> {
    Ok(decode_value(RdbReader::open(payload, &mut |_| Ok(()))?)?.into_commands(key))
}

pub(crate) fn decode_value(mut reader: RdbReader<'_>) -> Result<RdbValue, CommandError> {
    let (is_valkey, reader) = (reader.version >= VALKEY_VERSION_MIN, &mut reader);
    let unsupported = |kind| reject_command(format!("ERR Bad data format: RDB type {kind} is not supported"));
    let value = match reader.byte()? {
        STRING => RdbValue::String(reader.string()?),
        LIST => RdbValue::List(reader.sequence(RdbReader::string)?),
        LIST_ZIPLIST => RdbValue::List(read_ziplist(reader)?),
        LIST_ZIPLISTS => RdbValue::List(reader.sequence(read_ziplist)?.concat()),
        LIST_LISTPACKS => RdbValue::List(reader.sequence(read_list_node)?.concat()),
        SET => RdbValue::Set(reader.sequence(RdbReader::string)?),
        SET_INTSET => RdbValue::Set(read_intset(reader)?),
        SET_LISTPACK => RdbValue::Set(read_listpack(reader)?),
        ZSET => {
            RdbValue::SortedSet(reader.sequence(|it| Ok((it.string()?, f64::from_le_bytes(it.array()?))))?)
        }
        ZSET_TEXT_SCORES => {
            RdbValue::SortedSet(reader.sequence(|it| Ok((it.string()?, read_text_score(it)?)))?)
        }
        ZSET_ZIPLIST => unpack_sorted_set(&read_ziplist(reader)?)?,
        ZSET_LISTPACK => unpack_sorted_set(&read_listpack(reader)?)?,
        HASH => RdbValue::Hash(reader.sequence(read_field)?),
        HASH_ZIPLIST => unpack_hash(&read_ziplist(reader)?)?,
        HASH_LISTPACK => unpack_hash(&read_listpack(reader)?)?,
        VALKEY_HASH_EXPIRING if is_valkey => RdbValue::Hash(reader.sequence(|it| {
            let field = read_field(it)?;
            Ok(RdbField { expires_unix_ms: u64::try_from(it.signed(8)?).ok(), ..field })
        })?),
        kind @ VALKEY_HASH_EXPIRING.. if is_valkey => return unsupported(kind),
        HASH_EXPIRING => read_expiring_hash(reader)?,
        HASH_LISTPACK_EXPIRING => read_expiring_listpack(reader)?,
        MODULE => return reject_command("ERR Bad data format: the types of modules are not supported"),
        kind => match STREAMS.iter().position(|stream| *stream == kind) {
            Some(index) => RdbValue::Stream(stream::read_stream(reader, index + 1)?),
            None => return unsupported(kind),
        },
    };
    if reader.is_empty() && !value.is_empty_collection() { Ok(value) } else { bad_format() }
}

/// A node of a quicklist is one large element, or a listpack.
fn read_list_node(reader: &mut RdbReader<'_>) -> Result<Vec<Bytes>, CommandError> {
    match reader.length()? {
        1 => Ok(vec![reader.string()?]),
        2 => read_listpack(reader),
        _ => bad_format(),
    }
}

fn read_text_score(reader: &mut RdbReader<'_>) -> Result<f64, CommandError> {
    match reader.byte()? {
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        length => parse_float(&reader.bytes(length.into())?),
    }
}

fn unpack_sorted_set(items: &[Bytes]) -> Result<RdbValue, CommandError> {
    fixed_groups(items, |[name, score]| Ok((name, parse_float(&score)?))).map(RdbValue::SortedSet)
}

fn read_field(reader: &mut RdbReader<'_>) -> Result<RdbField, CommandError> {
    Ok(RdbField { name: reader.string()?, value: reader.string()?, expires_unix_ms: None })
}

fn unpack_hash(items: &[Bytes]) -> Result<RdbValue, CommandError> {
    fixed_groups(items, |[name, value]| Ok(RdbField { name, value, expires_unix_ms: None }))
        .map(RdbValue::Hash)
}

/// A field's expiry is 0 for never, or else one more than its distance from the earliest.
fn read_expiring_hash(reader: &mut RdbReader<'_>) -> Result<RdbValue, CommandError> {
    let earliest = reader.unix_ms()?;
    Ok(RdbValue::Hash(reader.sequence(|it| {
        let expires_unix_ms = it.length()?.checked_sub(1).map(|later| earliest.saturating_add(later));
        Ok(RdbField { expires_unix_ms, ..read_field(it)? })
    })?))
}

fn read_expiring_listpack(reader: &mut RdbReader<'_>) -> Result<RdbValue, CommandError> {
    let _earliest = reader.unix_ms()?;
    Ok(RdbValue::Hash(fixed_groups(&read_listpack(reader)?, |[name, value, expiry]| {
        let expires_unix_ms = u64::try_from(parse_integer(&expiry)?).ok().filter(|ms| *ms > 0);
        Ok(RdbField { name, value, expires_unix_ms })
    })?))
}

/// Redis 5.0 reads version 9, 7.0 version 10, and 7.4 version 12.
pub(crate) fn encode_value(value: &RdbValue) -> Bytes {
    let (mut writer, mut version) = (RdbWriter::default(), 9);
    match value {
        RdbValue::String(string) => writer.raw(&[STRING]).string(string),
        RdbValue::List(items) => writer.raw(&[LIST]).sequence(items, |it, item| it.string(item)),
        RdbValue::Set(items) => writer.raw(&[SET]).sequence(items, |it, item| it.string(item)),
        RdbValue::SortedSet(members) => writer
            .raw(&[ZSET])
            .sequence(members, |it, (name, score)| it.string(name).raw(&score.to_le_bytes())),
        RdbValue::Hash(fields) => match fields.iter().filter_map(|field| field.expires_unix_ms).min() {
            None => {
                writer.raw(&[HASH]).sequence(fields, |it, field| it.string(&field.name).string(&field.value))
            }
            Some(earliest) => {
                version = 12;
                writer.raw(&[HASH_EXPIRING]).raw(&earliest.to_le_bytes()).sequence(fields, |it, field| {
                    let expiry = field.expires_unix_ms.map_or(0, |ms| (ms - earliest).saturating_add(1));
                    it.length(expiry).string(&field.name).string(&field.value)
                })
            }
        },
        RdbValue::Stream(stream) => {
            version = 10;
            stream::write_stream(writer.raw(&[STREAMS[1]]), stream)
        }
    };
    writer.finish(version)
}
