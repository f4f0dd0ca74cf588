//! `BITFIELD` and `BITFIELD_RO`: integers of any width at any bit offset of a string. Sidekiq keeps its histograms in them.

use crate::reply::Reply;
use crate::request::{integer, is};
use crate::stop::{Done, Stop, refused, syntax};
use crate::strings::TEXT_BYTES_MAX;
use crate::view::View;
use bytes::Bytes;
use std::ops::{Range, RangeInclusive};

/// An integer within a string, most significant bit first.
struct Field {
    is_signed: bool,
    bits: Range<usize>,
}

/// What a write does with a value that does not fit its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

enum Operation {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

pub(crate) fn bitfield(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    execute(view, &arguments[0], &parse(&arguments[1..])?)
}

pub(crate) fn bitfield_ro(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let operations = parse(&arguments[1..])?;
    if written_bytes(&operations).is_some() {
        return refused("ERR BITFIELD_RO only supports the GET subcommand");
    }
    execute(view, &arguments[0], &operations)
}

fn execute(view: &mut View<'_>, key: &[u8], operations: &[(Field, Operation)]) -> Done {
    let (stored, deadline) = view.text(key)?.unwrap_or_default();
    let (mut text, written) = (stored.to_vec(), written_bytes(operations));
    // As in Redis, a write extends the string even if it fails by overflow.
    text.resize(text.len().max(written.unwrap_or_default()), 0);
    let replies = operations.iter().map(|(field, operation)| field.apply(operation, &mut text));
    let replies = replies.map(|value| value.map_or(Reply::Nothing, Reply::Integer)).collect();
    if written.is_some() {
        view.put_text(key, text, deadline);
    }
    Ok(Reply::Array(replies))
}

/// The length of string that the writes need; `None` if there are none.
fn written_bytes(operations: &[(Field, Operation)]) -> Option<usize> {
    let writes = operations.iter().filter(|(_, operation)| !matches!(operation, Operation::Get));
    writes.map(|(field, _)| field.bits.end.div_ceil(8)).max()
}

fn parse(mut arguments: &[Bytes]) -> Result<Vec<(Field, Operation)>, Stop> {
    let (mut operations, mut overflow) = (Vec::new(), Overflow::Wrap);
    loop {
        arguments = match arguments {
            [] => return Ok(operations),
            [name, kind, offset, rest @ ..] if is(name, "GET") => {
                operations.push((Field::parse(kind, offset)?, Operation::Get));
                rest
            }
            [name, kind, offset, value, rest @ ..] if is(name, "SET") => {
                operations.push((Field::parse(kind, offset)?, Operation::Set(integer(value)?, overflow)));
                rest
            }
            [name, kind, offset, by, rest @ ..] if is(name, "INCRBY") => {
                operations.push((Field::parse(kind, offset)?, Operation::Increment(integer(by)?, overflow)));
                rest
            }
            [name, mode, rest @ ..] if is(name, "OVERFLOW") => {
                overflow = match () {
                    () if is(mode, "WRAP") => Overflow::Wrap,
                    () if is(mode, "SAT") => Overflow::Saturate,
                    () if is(mode, "FAIL") => Overflow::Fail,
                    () => return refused("ERR Invalid OVERFLOW type specified"),
                };
                rest
            }
            _ => return syntax(),
        };
    }
}

impl Field {
    /// `kind` is like `u8` or `i64`. `offset` counts bits, or after `#` fields of that kind.
    fn parse(kind: &[u8], offset: &[u8]) -> Result<Self, Stop> {
        let number = |digits: &[u8]| usize::try_from(integer(digits).ok()?).ok();
        let (is_signed, width) = match kind.split_first().map(|(sign, width)| (*sign, number(width))) {
            Some((b'i', Some(width @ 1..=64))) => (true, width),
            Some((b'u', Some(width @ 1..=63))) => (false, width),
            _ => {
                return refused(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                );
            }
        };
        let start = match offset.strip_prefix(b"#") {
            Some(index) => number(index).and_then(|index| index.checked_mul(width)),
            None => number(offset),
        };
        match start.filter(|start| *start <= 8 * TEXT_BYTES_MAX - width) {
            Some(start) => Ok(Self { is_signed, bits: start..start + width }),
            None => refused("ERR bit offset is not an integer or out of range"),
        }
    }

    /// The operation's reply; `None` for a write that failed by overflow.
    fn apply(&self, operation: &Operation, text: &mut [u8]) -> Option<i64> {
        let old = self.read(text);
        let reply = match *operation {
            Operation::Get => old,
            Operation::Set(value, overflow) => {
                // Redis takes a negative value for an unsigned field as a very large one.
                let value = if self.is_signed { value.into() } else { value.cast_unsigned().into() };
                self.write(text, self.fit(value, overflow)?);
                old
            }
            Operation::Increment(by, overflow) => {
                let new = self.fit(old + i128::from(by), overflow)?;
                self.write(text, new);
                new
            }
        };
        Some(i64::try_from(reply).expect("a field has at most 63 bits beside its sign"))
    }

    fn values(&self) -> RangeInclusive<i128> {
        let count = 1 << self.bits.len();
        if self.is_signed { -count / 2..=count / 2 - 1 } else { 0..=count - 1 }
    }

    fn fit(&self, value: i128, overflow: Overflow) -> Option<i128> {
        match overflow {
            Overflow::Wrap => Some(self.wrap(value)),
            Overflow::Saturate => Some(value.clamp(*self.values().start(), *self.values().end())),
            Overflow::Fail => self.values().contains(&value).then_some(value),
        }
    }

    fn wrap(&self, value: i128) -> i128 {
        let lowest = *self.values().start();
        (value - lowest).rem_euclid(1 << self.bits.len()) + lowest
    }

    /// Bits beyond the string's end are zero.
    fn read(&self, text: &[u8]) -> i128 {
        let is_set = |bit: usize| text.get(bit / 8).is_some_and(|byte| byte & (0x80 >> (bit % 8)) != 0);
        self.wrap(self.bits.clone().fold(0, |value, bit| (value << 1) | i128::from(is_set(bit))))
    }

    fn write(&self, text: &mut [u8], value: i128) {
        for (place, bit) in self.bits.clone().rev().enumerate() {
            let (byte, mask) = (&mut text[bit / 8], 0x80 >> (bit % 8));
            *byte = if (value >> place) & 1 == 1 { *byte | mask } else { *byte & !mask };
        }
    }
}
