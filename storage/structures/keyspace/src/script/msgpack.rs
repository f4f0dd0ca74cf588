//! The library `cmsgpack`: [MessagePack](https://github.com/msgpack/msgpack/blob/master/spec.md) without its `bin` and `ext`
//! types, which Redis does not read either.

use super::meter::ScriptMeter;
use super::native::{
    DEPTH_MAX, NativeCallContext, OutputBuffer, RESULTS_MAX, as_number, create_native_function,
};
use super::number::truncate_to_i64;
use mlua::{Lua, LuaString, MultiValue, Table, Value};
use std::rc::Rc;

/// A table nested this deeply is packed as `nil`, which breaks cycles.
const PACKED_DEPTH_MAX: usize = 16;

const NIL: u8 = 0xc0;

struct Packer<'a> {
    call: &'a NativeCallContext<'a>,
    output: OutputBuffer<'a>,
}

struct Unpacker<'a> {
    call: &'a NativeCallContext<'a>,
    rest: &'a [u8],
}

/// A decoded type byte with its fixed part.
enum MsgpackToken {
    Scalar(Value),
    Array(u64),
    Map(u64),
}

/// An array or map that is being filled.
struct MsgpackDecodeFrame {
    table: Table,
    is_map: bool,
    /// A map counts keys and values.
    items: u64,
    items_read: u64,
    key: Option<Value>,
}

pub(super) fn create_library(lua: &Lua, meter: &Rc<ScriptMeter>) -> mlua::Result<Table> {
    let library = lua.create_table_from([
        ("pack", create_native_function(lua, meter, pack)?),
        ("unpack", create_native_function(lua, meter, |call| unpack(call, 0, 0))?),
        (
            "unpack_one",
            create_native_function(lua, meter, |call| unpack(call, 1, call.integer_argument_or(2, 0)?))?,
        ),
        (
            "unpack_limit",
            create_native_function(lua, meter, |call| {
                unpack(call, call.integer_argument(2)?, call.integer_argument_or(3, 0)?)
            })?,
        ),
    ])?;
    library.set("_NAME", "cmsgpack")?;
    library.set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(library)
}

fn pack(call: &NativeCallContext<'_>) -> mlua::Result<LuaString> {
    if call.arguments.is_empty() {
        return Err(call.bad_argument_error(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer { call, output: OutputBuffer::new(call) };
    call.arguments.iter().try_for_each(|value| packer.write_value(value, 0))?;
    packer.output.into_lua_string()
}

/// All values where `limit` and `offset` are 0. Otherwise the offset of the next value or -1, then `limit` values at most.
fn unpack(call: &NativeCallContext<'_>, limit: i64, offset: i64) -> mlua::Result<MultiValue> {
    let input = call.string_argument(1)?.as_bytes();
    let length = input.len();
    let (Ok(limit), Ok(offset)) = (usize::try_from(limit), usize::try_from(offset)) else {
        // Redis' message shows the input's length in place of the limit.
        return Err(call.error_at_caller_line(format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    };
    let Some(rest) = input.get(offset..) else {
        return Err(
            call.error_at_caller_line(format!("Start offset {offset} greater than input length {length}."))
        );
    };
    let takes_all = limit == 0 && offset == 0;
    let (mut unpacker, mut values) = (Unpacker { call, rest }, MultiValue::new());
    while !unpacker.rest.is_empty() && (takes_all || values.len() < limit) {
        if values.len() >= RESULTS_MAX {
            let why =
                "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)";
            return Err(call.error_at_caller_line(why));
        }
        values.push_back(unpacker.read_value()?);
    }
    if !takes_all {
        let next = if unpacker.rest.is_empty() { -1.0 } else { (length - unpacker.rest.len()) as f64 };
        values.push_front(Value::Number(next));
    }
    Ok(values)
}

impl Packer<'_> {
    fn write_value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.call.charge_value(0)?;
        match (value, as_number(value)) {
            (_, Some(number)) => self.write_number(number),
            (Value::Boolean(is_true), _) => self.output.append_output(&[0xc2 + u8::from(*is_true)]),
            (Value::String(text), _) => self.write_string(&text.as_bytes()),
            (Value::Table(table), _) if depth < PACKED_DEPTH_MAX => self.write_table(table, depth + 1),
            _ => self.output.append_output(&[NIL]),
        }
    }

    /// Writes a type byte and the low `size` bytes of `bits`.
    fn write_header(&mut self, marker: u8, bits: u64, size: usize) -> mlua::Result<()> {
        self.output.append_output(&[marker])?;
        self.output.append_output(&bits.to_be_bytes()[8 - size..])
    }

    fn write_number(&mut self, number: f64) -> mlua::Result<()> {
        let (integer, single) = (truncate_to_i64(number), number as f32);
        if integer as f64 != number {
            return match f64::from(single) == number {
                true => self.write_header(0xca, single.to_bits().into(), 4),
                false => self.write_header(0xcb, number.to_bits(), 8),
            };
        }
        let (marker, size) = match integer {
            -32..=0x7f => (integer as u8, 0),
            0x80..=0xff => (0xcc, 1),
            0x100..=0xffff => (0xcd, 2),
            0x1_0000..=0xffff_ffff => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-32 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            ..-0x8000_0000 => (0xd3, 8),
        };
        self.write_header(marker, integer.cast_unsigned(), size)
    }

    fn write_string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.call.charge_value(text.len())?;
        let (marker, size) = match text.len() {
            length @ ..32 => (0xa0 | length as u8, 0),
            32..=0xff => (0xd9, 1),
            0x100..=0xffff => (0xda, 2),
            _ => (0xdb, 4),
        };
        self.write_header(marker, text.len() as u64, size)?;
        self.output.append_output(text)
    }

    /// A table is an array if its keys are 1 to some number, or it has none.
    fn write_table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let (mut count, mut highest_index) = (0, 0);
        table.for_each(|key: Value, _: Value| {
            let index = key.as_u64().filter(|index| *index > 0).unwrap_or(u64::MAX);
            (count, highest_index) = (count + 1, highest_index.max(index));
            self.call.meter.charge_steps(1)
        })?;
        let is_array = highest_index == count;
        let (short_marker, marker) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
        match count {
            ..16 => self.write_header(short_marker | count as u8, 0, 0)?,
            16..=0xffff => self.write_header(marker, count, 2)?,
            _ => self.write_header(marker + 1, count, 4)?,
        }
        if is_array {
            return (1..=count).try_for_each(|index| self.write_value(&table.raw_get(index)?, depth));
        }
        table.for_each(|key: Value, value: Value| {
            self.write_value(&key, depth)?;
            self.write_value(&value, depth)
        })
    }
}

impl<'a> Unpacker<'a> {
    fn read_value(&mut self) -> mlua::Result<Value> {
        let mut open = Vec::<MsgpackDecodeFrame>::new();
        loop {
            let value = match open.pop_if(|table| table.items_read == table.items) {
                Some(full) => Value::Table(full.table),
                None => match self.next_token()? {
                    MsgpackToken::Scalar(value) => value,
                    MsgpackToken::Array(count) => {
                        open.push(self.open_table(false, count, open.len())?);
                        continue;
                    }
                    MsgpackToken::Map(count) => {
                        open.push(self.open_table(true, 2 * count, open.len())?);
                        continue;
                    }
                },
            };
            match open.last_mut() {
                Some(parent) => parent.push_value(value)?,
                None => return Ok(value),
            }
        }
    }

    /// The count comes from the input, so no capacity is reserved for it.
    fn open_table(&self, is_map: bool, items: u64, depth: usize) -> mlua::Result<MsgpackDecodeFrame> {
        if depth >= DEPTH_MAX {
            return Err(self
                .call
                .error_at_caller_line(format!("Input is nested deeper than {DEPTH_MAX} levels.")));
        }
        Ok(MsgpackDecodeFrame {
            table: self.call.lua.create_table()?,
            is_map,
            items,
            items_read: 0,
            key: None,
        })
    }

    fn next_token(&mut self) -> mlua::Result<MsgpackToken> {
        self.call.charge_value(0)?;
        let marker = self.take_bytes(1)?[0];
        Ok(MsgpackToken::Scalar(match marker {
            0x80..=0x8f => return Ok(MsgpackToken::Map((marker & 0xf).into())),
            0x90..=0x9f => return Ok(MsgpackToken::Array((marker & 0xf).into())),
            0xdc | 0xdd => return self.read_unsigned(2 << (marker - 0xdc)).map(MsgpackToken::Array),
            0xde | 0xdf => return self.read_unsigned(2 << (marker - 0xde)).map(MsgpackToken::Map),
            ..=0x7f | 0xe0.. => Value::Integer(marker.cast_signed().into()),
            NIL => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(marker == 0xc3),
            0xca => Value::Number(f32::from_bits(self.read_unsigned(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.read_unsigned(8)?)),
            // From 2^63 on the result is negative, as in Redis.
            0xcc..=0xcf => Value::Integer(self.read_unsigned(1 << (marker - 0xcc))?.cast_signed()),
            0xd0..=0xd3 => {
                let size = 1 << (marker - 0xd0);
                let unused_bits = 64 - 8 * size;
                Value::Integer((self.read_unsigned(size)? << unused_bits).cast_signed() >> unused_bits)
            }
            0xa0..=0xbf => self.read_string((marker & 0x1f).into())?,
            0xd9..=0xdb => {
                let length = self.read_unsigned(1 << (marker - 0xd9))?;
                self.read_string(length as usize)?
            }
            _ => return Err(self.call.error_at_caller_line("Bad data format in input.")),
        }))
    }

    fn read_string(&mut self, length: usize) -> mlua::Result<Value> {
        let text = self.take_bytes(length)?;
        self.call.charge_value(length)?;
        self.call.lua.create_string(text).map(Value::String)
    }

    fn read_unsigned(&mut self, size: usize) -> mlua::Result<u64> {
        Ok(self.take_bytes(size)?.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte)))
    }

    fn take_bytes(&mut self, length: usize) -> mlua::Result<&'a [u8]> {
        self.rest.split_off(..length).ok_or_else(|| self.call.error_at_caller_line("Missing bytes in input."))
    }
}

impl MsgpackDecodeFrame {
    fn push_value(&mut self, value: Value) -> mlua::Result<()> {
        self.items_read += 1;
        if !self.is_map {
            return self.table.raw_set(self.items_read, value);
        }
        match self.key.take() {
            Some(Value::Nil) => Err(mlua::Error::runtime("table index is nil")),
            Some(Value::Number(key)) if key.is_nan() => Err(mlua::Error::runtime("table index is NaN")),
            Some(key) => self.table.raw_set(key, value),
            None => {
                self.key = Some(value);
                Ok(())
            }
        }
    }
}
