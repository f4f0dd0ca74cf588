//! Streams in the RDB format: nodes of entries, the stream's counters, and its consumer groups.
//!
//! A node is a base id and a listpack: the counts of live and deleted entries, shared field names, and a zero. Each entry then has
//! flags, its id's distance from the base, its fields or only their values, and the number of these elements.

use super::listpack::{encode_listpack, read_listpack};
use super::reader::{RdbReader, bad_format, decimal};
use super::value::{RdbConsumer, RdbGroup, RdbPendingEntry, RdbStream, RdbStreamEntry};
use super::writer::RdbWriter;
use crate::arguments::parse_integer;
use crate::error::{CommandError, reject_command};
use crate::streams::StreamId;
use bytes::Bytes;
use common::btree::CollectBTree;

const DELETED: u64 = 1;
const SAME_FIELDS: u64 = 2;

/// Redis' default `stream-node-max-entries`.
const NODE_ENTRIES: usize = 100;

/// Revision 2 adds counters, 3 a consumer's active time, 4 idempotent producers, and 5 entries that `XNACK` has released.
pub(super) fn read_stream(reader: &mut RdbReader<'_>, revision: usize) -> Result<RdbStream, CommandError> {
    let entries = Vec::from_iter(reader.sequence(read_node)?.into_iter().flatten());
    let (length, last_id) = (reader.length()?, read_id(reader)?);
    if length != entries.len() as u64 || !entries.is_sorted_by(|one, next| one.0 < next.0) {
        return bad_format();
    }
    let (_first_id, max_deleted_id, entries_added) = if revision >= 2 {
        (read_id(reader)?, read_id(reader)?, reader.length()?)
    } else {
        Default::default()
    };
    let mut groups = reader.sequence(|it| read_group(it, revision))?;
    if revision < 2 {
        for group in groups.iter_mut().filter(|group| group.last_id <= last_id) {
            group.entries_read = Some(entries.partition_point(|entry| entry.0 <= group.last_id) as u64);
        }
    }
    if revision >= 4 {
        let _producer_settings = (reader.length()?, reader.length()?);
        require_none(reader, "idempotent producers")?;
        let _producer_statistics = (reader.length()?, reader.length()?);
    }
    Ok(RdbStream { entries, last_id, max_deleted_id, entries_added, groups })
}

fn require_none(reader: &mut RdbReader<'_>, what: &str) -> Result<(), CommandError> {
    match reader.length()? {
        0 => Ok(()),
        _ => reject_command(format!("ERR Bad data format: a stream with {what} is not supported")),
    }
}

fn read_id(reader: &mut RdbReader<'_>) -> Result<StreamId, CommandError> {
    Ok(StreamId(reader.length()?, reader.length()?))
}

fn read_raw_id(reader: &mut RdbReader<'_>) -> Result<StreamId, CommandError> {
    Ok(StreamId::from_key(&reader.bytes(16)?))
}

fn read_node(reader: &mut RdbReader<'_>) -> Result<Vec<RdbStreamEntry>, CommandError> {
    let (base, elements) = (read_raw_id(&mut reader.nested()?)?, read_listpack(reader)?);
    let (rest, mut entries) = (&mut &elements[..], Vec::new());
    let [_live, _deleted, name_count] = take_numbers(rest)?;
    let (names, [_zero]) = (take_elements(rest, name_count)?, take_numbers(rest)?);
    while !rest.is_empty() {
        let [flags, ms, sequence] = take_numbers(rest)?;
        let fields = if flags & SAME_FIELDS == 0 {
            let [count] = take_numbers(rest)?;
            take_elements(rest, count.saturating_mul(2))?.to_vec()
        } else {
            names.iter().try_for_each(|name| reader.admit_item(name.len()))?;
            names.iter().zip(take_elements(rest, name_count)?).flat_map(<[_; 2]>::from).cloned().collect()
        };
        let [_element_count] = take_numbers(rest)?;
        if fields.is_empty() {
            return bad_format();
        } else if flags & DELETED == 0 {
            entries.push((StreamId(base.0.wrapping_add(ms), base.1.wrapping_add(sequence)), fields));
        }
    }
    Ok(entries)
}

fn take_elements<'a>(rest: &mut &'a [Bytes], count: u64) -> Result<&'a [Bytes], CommandError> {
    usize::try_from(count).ok().and_then(|count| rest.split_off(..count)).map_or_else(bad_format, Ok)
}

fn take_numbers<const N: usize>(rest: &mut &[Bytes]) -> Result<[u64; N], CommandError> {
    let mut numbers = [0; N];
    for (number, element) in numbers.iter_mut().zip(take_elements(rest, N as u64)?) {
        *number = parse_integer(element).or_else(|_| bad_format())?.cast_unsigned();
    }
    Ok(numbers)
}

/// The group lists its pending entries, and each consumer the ids of its own.
fn read_group(reader: &mut RdbReader<'_>, revision: usize) -> Result<RdbGroup, CommandError> {
    let (name, last_id) = (reader.string()?, read_id(reader)?);
    let entries_read =
        if revision >= 2 { Some(reader.length()?).filter(|read| *read != u64::MAX) } else { None };
    let mut unowned = reader
        .sequence(|it| {
            let id = read_raw_id(it)?;
            Ok((id, RdbPendingEntry { id, delivered_unix_ms: it.unix_ms()?, deliveries: it.length()? }))
        })?
        .collect_map();
    let consumers = reader.sequence(|it| {
        let (name, seen_unix_ms) = (it.string()?, it.unix_ms()?);
        let _active_time = it.bytes(if revision >= 3 { 8 } else { 0 })?;
        let pending = it.sequence(|it| unowned.remove(&read_raw_id(it)?).map_or_else(bad_format, Ok))?;
        Ok(RdbConsumer { name, seen_unix_ms, pending })
    })?;
    if revision >= 5 {
        require_none(reader, "entries that XNACK has released")?;
    }
    if unowned.is_empty() { Ok(RdbGroup { name, last_id, entries_read, consumers }) } else { bad_format() }
}

/// Writes revision 2.
pub(super) fn write_stream<'a>(writer: &'a mut RdbWriter, stream: &RdbStream) -> &'a mut RdbWriter {
    writer.sequence(stream.entries.chunks(NODE_ENTRIES), write_node).length(stream.entries.len() as u64);
    let first_id = stream.entries.first().map(|(id, _)| *id).unwrap_or_default();
    for id in [stream.last_id, first_id, stream.max_deleted_id] {
        writer.length(id.0).length(id.1);
    }
    writer.length(stream.entries_added).sequence(&stream.groups, write_group)
}

fn write_node<'a>(writer: &'a mut RdbWriter, entries: &[RdbStreamEntry]) -> &'a mut RdbWriter {
    let (base, first_fields) = &entries[0];
    let mut elements = Vec::from([entries.len(), 0, first_fields.len() / 2].map(decimal));
    elements.extend(first_fields.iter().step_by(2).cloned().chain([decimal(0)]));
    for (id, fields) in entries {
        let head = [0, id.0.wrapping_sub(base.0), id.1.wrapping_sub(base.1), fields.len() as u64 / 2];
        elements.extend(head.map(u64::cast_signed).map(decimal));
        elements.extend(fields.iter().cloned().chain([decimal(head.len() + fields.len())]));
    }
    writer.string(&base.to_key()).string(&encode_listpack(&elements))
}

fn write_group<'a>(writer: &'a mut RdbWriter, group: &RdbGroup) -> &'a mut RdbWriter {
    writer.string(&group.name).length(group.last_id.0).length(group.last_id.1);
    writer.length(group.entries_read.unwrap_or(u64::MAX));
    writer.sequence(Vec::from_iter(group.pending_entries()), |it, entry| {
        it.raw(&entry.id.to_key()).raw(&entry.delivered_unix_ms.to_le_bytes()).length(entry.deliveries)
    });
    writer.sequence(&group.consumers, |it, consumer| {
        it.string(&consumer.name).raw(&consumer.seen_unix_ms.to_le_bytes());
        it.sequence(&consumer.pending, |it, entry| it.raw(&entry.id.to_key()))
    })
}
