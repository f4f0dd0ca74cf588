//! `math.random` and `math.randomseed`.
//!
//! Lua's versions use the process's `rand`, so a script that restarts would draw other numbers and might never finish. This is
//! POSIX's `lrand48` with a state for each run, and gives Redis' numbers for a seed.

use super::meter::ScriptMeter;
use super::native::{NativeCallContext, create_native_function};
use mlua::{Lua, Table};
use std::cell::Cell;
use std::rc::Rc;

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 11;
const STATE_MASK: u64 = (1 << 48) - 1;

/// Replaces the two functions in the global `math`.
pub(super) fn install_random(lua: &Lua, meter: &Rc<ScriptMeter>, seed: u32) -> mlua::Result<()> {
    let math: Table = lua.globals().get("math")?;
    let state = Rc::new(Cell::new(state_from_seed(seed)));
    let drawn = state.clone();
    math.set("random", create_native_function(lua, meter, move |call| random(call, &drawn))?)?;
    let reseed = move |call: &NativeCallContext<'_>| {
        call.integer_argument(1).map(|seed| state.set(state_from_seed(seed as u32)))
    };
    math.set("randomseed", create_native_function(lua, meter, reseed)?)
}

fn state_from_seed(seed: u32) -> u64 {
    u64::from(seed) << 16 | 0x330E
}

fn random(call: &NativeCallContext<'_>, state: &Cell<u64>) -> mlua::Result<f64> {
    state.set(state.get().wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & STATE_MASK);
    let fraction = f64::from((state.get() >> 17) as i32 % i32::MAX) / f64::from(i32::MAX);
    let bound = |position| call.integer_argument(position).map(|bound| f64::from(bound as i32));
    let (low, high) = match call.arguments.len() {
        0 => return Ok(fraction),
        1 => (1.0, bound(1)?),
        2 => (bound(1)?, bound(2)?),
        _ => return Err(call.error_at_caller_line("wrong number of arguments")),
    };
    if low > high {
        return Err(call.bad_argument_error(call.arguments.len(), "interval is empty"));
    }
    Ok((fraction * (high - low + 1.0)).floor() + low)
}
