//! The library `struct`: packs numbers and strings into bytes by a format, with the sizes of a 64-bit little-endian machine.

use super::meter::ScriptMeter;
use super::native::{NativeCallContext, OutputBuffer, RESULTS_MAX, create_native_function};
use super::number::truncate_to_i64;
use mlua::{Lua, LuaString, MultiValue, Table, Value};
use std::rc::Rc;

/// The widest integer of a format, in bytes. Only the low eight hold a value.
const INTEGER_BYTES_MAX: usize = 32;

/// The alignment of `!` without a number.
const DEFAULT_ALIGNMENT: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldKind {
    Signed,
    Unsigned,
    Float,
    Double,
    Padding,
    /// A string of the field's size; size 0 means any length.
    Characters,
    /// A string that ends with a zero byte.
    Terminated,
}

#[derive(Clone, Copy)]
struct FormatField {
    kind: FieldKind,
    size: usize,
    /// The number of padding bytes before the field.
    gap: usize,
}

/// The rest of a format, and the options that it has set so far.
struct FormatParser<'a> {
    call: &'a NativeCallContext<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
    /// `struct.size` skips unknown letters and digits.
    skips_unknown: bool,
}

pub(super) fn create_library(lua: &Lua, meter: &Rc<ScriptMeter>) -> mlua::Result<Table> {
    lua.create_table_from([
        ("pack", create_native_function(lua, meter, pack)?),
        ("unpack", create_native_function(lua, meter, unpack)?),
        ("size", create_native_function(lua, meter, packed_size)?),
    ])
}

fn pack(call: &NativeCallContext<'_>) -> mlua::Result<LuaString> {
    let format = call.string_argument(1)?.as_bytes();
    let (mut format, mut output, mut position) =
        (FormatParser::new(call, &format), OutputBuffer::new(call), 1);
    while let Some(FormatField { kind, size, gap }) = format.next_field(output.len())? {
        output.push_zeros(gap)?;
        position += usize::from(kind != FieldKind::Padding);
        let bits = match kind {
            FieldKind::Padding => 0,
            FieldKind::Float => (call.number_argument(position)? as f32).to_bits().into(),
            FieldKind::Double => call.number_argument(position)?.to_bits(),
            FieldKind::Signed | FieldKind::Unsigned => match call.number_argument(position)? {
                number if number < 0.0 => truncate_to_i64(number).cast_unsigned(),
                number => number as u64,
            },
            FieldKind::Characters | FieldKind::Terminated => {
                let text = call.string_argument(position)?.as_bytes();
                let text = text.get(..if size == 0 { text.len() } else { size });
                // Redis names the next argument.
                let text = text.ok_or_else(|| call.bad_argument_error(position + 1, "string too short"))?;
                call.charge_value(text.len())?;
                output.append_output(text)?;
                output.push_zeros(usize::from(kind == FieldKind::Terminated))?;
                continue;
            }
        };
        let mut bytes = [0; INTEGER_BYTES_MAX];
        bytes[..8].copy_from_slice(&bits.to_le_bytes());
        if format.is_big_endian {
            bytes[..size].reverse();
        }
        output.append_output(&bytes[..size])?;
    }
    output.into_lua_string()
}

/// The values, and the position of the first byte that was not read.
fn unpack(call: &NativeCallContext<'_>) -> mlua::Result<MultiValue> {
    let (format, data) = (call.string_argument(1)?.as_bytes(), call.string_argument(2)?.as_bytes());
    let too_short = || call.bad_argument_error(2, "data string too short");
    let mut offset = match call.integer_argument_or(3, 1)? {
        0 => return Err(call.bad_argument_error(3, "offset must be 1 or greater")),
        start => usize::try_from(start).map_err(|_| too_short())? - 1,
    };
    let (mut format, mut values) = (FormatParser::new(call, &format), MultiValue::new());
    while let Some(FormatField { kind, mut size, gap }) = format.next_field(offset)? {
        offset += gap;
        let rest = data.get(offset..).ok_or_else(too_short)?;
        if kind == FieldKind::Characters && size == 0 {
            let previous = call.lua.coerce_number(values.pop_back().unwrap_or_default())?;
            let previous =
                previous.ok_or_else(|| call.error_at_caller_line("format 'c0' needs a previous size"))?;
            size = usize::try_from(truncate_to_i64(previous)).map_err(|_| too_short())?;
        } else if kind == FieldKind::Terminated {
            size = rest
                .iter()
                .position(|byte| *byte == 0)
                .ok_or_else(|| call.error_at_caller_line("unfinished string in data"))?;
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        call.charge_value(size)?;
        offset += size + usize::from(kind == FieldKind::Terminated);
        if values.len() >= RESULTS_MAX {
            return Err(call.error_at_caller_line("stack overflow (too many results)"));
        }
        values.push_back(match kind {
            FieldKind::Padding => continue,
            FieldKind::Characters | FieldKind::Terminated => Value::String(call.lua.create_string(bytes)?),
            FieldKind::Float => Value::Number(f32::from_bits(format.decode_integer(bytes) as u32).into()),
            FieldKind::Double => Value::Number(f64::from_bits(format.decode_integer(bytes))),
            FieldKind::Unsigned => Value::Number(format.decode_integer(bytes) as f64),
            FieldKind::Signed => {
                let unused_bits = 64 - 8 * size.clamp(1, 8);
                Value::Integer((format.decode_integer(bytes) << unused_bits).cast_signed() >> unused_bits)
            }
        });
    }
    values.push_back(Value::Number((offset + 1) as f64));
    Ok(values)
}

fn packed_size(call: &NativeCallContext<'_>) -> mlua::Result<usize> {
    let format = call.string_argument(1)?.as_bytes();
    let (mut format, mut total) =
        (FormatParser { skips_unknown: true, ..FormatParser::new(call, &format) }, 0);
    while let Some(field) = format.next_field(total)? {
        total += match (field.kind, field.size) {
            (FieldKind::Terminated, _) => {
                return Err(call.bad_argument_error(1, "option 's' has no fixed size"));
            }
            (FieldKind::Characters, 0) => {
                return Err(call.bad_argument_error(1, "option 'c0' has no fixed size"));
            }
            (_, size) => field.gap + size,
        };
    }
    Ok(total)
}

impl<'a> FormatParser<'a> {
    fn new(call: &'a NativeCallContext<'a>, rest: &'a [u8]) -> Self {
        Self { call, rest, is_big_endian: false, alignment: 1, skips_unknown: false }
    }

    /// The next field, which follows `offset` bytes of data.
    fn next_field(&mut self, offset: usize) -> mlua::Result<Option<FormatField>> {
        let (kind, size) = loop {
            self.call.meter.charge_steps(1)?;
            let Some(&letter @ 1..) = self.rest.split_off_first() else { return Ok(None) };
            let integer = if letter.is_ascii_lowercase() { FieldKind::Signed } else { FieldKind::Unsigned };
            match letter {
                b'b' | b'B' => break (integer, 1),
                b'h' | b'H' => break (integer, 2),
                b'l' | b'L' | b'T' => break (integer, 8),
                b'i' | b'I' => break (integer, self.parse_integer_size()?),
                b'f' => break (FieldKind::Float, 4),
                b'd' => break (FieldKind::Double, 8),
                b'x' => break (FieldKind::Padding, 1),
                b'c' => break (FieldKind::Characters, self.parse_count(1)?),
                b's' => break (FieldKind::Terminated, 0),
                option => self.set_option(option)?,
            }
        };
        let mask = if kind == FieldKind::Characters { 0 } else { size.min(self.alignment).saturating_sub(1) };
        Ok(Some(FormatField { kind, size, gap: (mask + 1 - (offset & mask)) & mask }))
    }

    fn set_option(&mut self, option: u8) -> mlua::Result<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => match self.parse_count(DEFAULT_ALIGNMENT)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => {
                    return Err(self
                        .call
                        .error_at_caller_line(format_args!("alignment {other} is not a power of 2")));
                }
            },
            _ if self.skips_unknown && option.is_ascii_alphanumeric() => {}
            _ => {
                let why = format!("invalid format option '{}'", char::from(option));
                return Err(self.call.bad_argument_error(1, why));
            }
        }
        Ok(())
    }

    fn parse_integer_size(&mut self) -> mlua::Result<usize> {
        match self.parse_count(4)? {
            size @ ..=INTEGER_BYTES_MAX => Ok(size),
            size => Err(self.call.error_at_caller_line(format!(
                "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
            ))),
        }
    }

    /// The number that follows a letter.
    fn parse_count(&mut self, default: usize) -> mlua::Result<usize> {
        let length = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let count = String::from_utf8_lossy(digits).parse::<i32>();
        count
            .map(|count| count as usize)
            .map_err(|_| self.call.error_at_caller_line("integral size overflow"))
    }

    /// The low 64 bits of an integer.
    fn decode_integer(&self, bytes: &[u8]) -> u64 {
        let add = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        if self.is_big_endian { bytes.iter().fold(0, add) } else { bytes.iter().rev().fold(0, add) }
    }
}
