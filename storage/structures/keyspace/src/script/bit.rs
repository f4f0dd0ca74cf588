//! The library `bit`: operations on 32 bits, with signed results.

use super::meter::ScriptMeter;
use super::native::{NativeCallContext, create_native_function};
use mlua::{Lua, Table};
use std::rc::Rc;

type UnaryOp = fn(u32) -> u32;
type BinaryOp = fn(u32, u32) -> u32;

const UNARY: [(&str, UnaryOp); 3] =
    [("tobit", |bits| bits), ("bnot", |bits| !bits), ("bswap", u32::swap_bytes)];

/// These take any number of operands.
const FOLDS: [(&str, BinaryOp); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];

/// These use the low five bits of the distance.
const SHIFTS: [(&str, BinaryOp); 5] = [
    ("lshift", u32::wrapping_shl),
    ("rshift", u32::wrapping_shr),
    ("arshift", |bits, distance| bits.cast_signed().wrapping_shr(distance).cast_unsigned()),
    ("rol", u32::rotate_left),
    ("ror", u32::rotate_right),
];

pub(super) fn create_library(lua: &Lua, meter: &Rc<ScriptMeter>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    for (name, apply) in UNARY {
        library.set(
            name,
            create_native_function(lua, meter, move |call| Ok(apply(read_operand(call, 1)?).cast_signed()))?,
        )?;
    }
    for (name, apply) in FOLDS {
        let fold = move |call: &NativeCallContext<'_>| {
            call.meter.charge_steps(call.arguments.len())?;
            let mut others = (2..=call.arguments.len()).rev();
            others
                .try_fold(read_operand(call, 1)?, |bits, at| Ok(apply(bits, read_operand(call, at)?)))
                .map(u32::cast_signed)
        };
        library.set(name, create_native_function(lua, meter, fold)?)?;
    }
    for (name, apply) in SHIFTS {
        let shift = move |call: &NativeCallContext<'_>| {
            Ok(apply(read_operand(call, 1)?, read_operand(call, 2)?).cast_signed())
        };
        library.set(name, create_native_function(lua, meter, shift)?)?;
    }
    library.set("tohex", create_native_function(lua, meter, to_hex)?)?;
    Ok(library)
}

/// The argument, rounded to even, modulo 2^32: adding 1.5 * 2^52 moves its integer part to the low bits of the mantissa.
fn read_operand(call: &NativeCallContext<'_>, position: usize) -> mlua::Result<u32> {
    Ok((call.number_argument(position)? + (3_u64 << 51) as f64).to_bits() as u32)
}

/// Formats the last hexadecimal digits, at most eight; in upper case for a negative count.
fn to_hex(call: &NativeCallContext<'_>) -> mlua::Result<String> {
    let bits = read_operand(call, 1)?;
    let count = if call.argument(2).is_some() { read_operand(call, 2)?.cast_signed() } else { 8 };
    let mut digits = if count < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    Ok(digits.split_off(8 - count.unsigned_abs().min(8) as usize))
}
