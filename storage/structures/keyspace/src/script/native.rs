//! Shared code of the library functions in Rust: argument checks with the error messages of Lua's C functions, and a bounded
//! buffer for results.

use super::meter::{AbortReason, ScriptMeter};
use mlua::{Function, IntoLuaMulti, Lua, LuaString, MultiValue, Value};
use std::fmt::Display;
use std::rc::Rc;

/// The deepest nesting of tables that a library encodes or decodes. No codec recurses that deep.
pub(super) const DEPTH_MAX: usize = 1_000;

/// The most values that one call returns. Lua's own limit is 8,000, arguments included.
pub(super) const RESULTS_MAX: usize = 7_900;

/// The longest string that a library builds outside of Lua's memory.
const OUTPUT_BYTES_MAX: usize = 64 << 20;

/// The meter's steps for encoding or decoding a value, and how many of its bytes cost one more.
const VALUE_STEPS: usize = 4;
const BYTES_PER_STEP: usize = 32;

/// One call of a library function. Arguments count from 1.
pub(super) struct NativeCallContext<'a> {
    pub(super) lua: &'a Lua,
    pub(super) meter: &'a ScriptMeter,
    pub(super) arguments: MultiValue,
}

/// The string that an encoder builds.
pub(super) struct OutputBuffer<'a> {
    call: &'a NativeCallContext<'a>,
    bytes: Vec<u8>,
}

/// Wraps `body` as a Lua function.
pub(super) fn create_native_function<R: IntoLuaMulti>(
    lua: &Lua,
    meter: &Rc<ScriptMeter>,
    body: impl Fn(&NativeCallContext<'_>) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function> {
    let meter = meter.clone();
    lua.create_function(move |lua, arguments| body(&NativeCallContext { lua, meter: &meter, arguments }))
}

/// The value of a number; strings are not coerced.
pub(super) fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// The type name that Lua's `type` returns.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}

/// The current line of the function `level` frames up the stack, if that is the script's own code.
pub(super) fn script_line(lua: &Lua, level: usize) -> Option<usize> {
    lua.inspect_stack(level, |frame| {
        frame
            .current_line()
            .filter(|_| frame.source().short_src.as_deref() == Some(LuaChunkKind::of(lua).name()))
    })?
}

/// The code that a Lua state runs.
#[derive(Clone, Copy)]
pub(super) enum LuaChunkKind {
    Script,
    Library,
}

impl LuaChunkKind {
    pub(super) fn of(lua: &Lua) -> Self {
        lua.app_data_ref::<Self>().map_or(Self::Script, |kind| *kind)
    }

    /// Its name in error messages.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Script => "user_script",
            Self::Library => "user_function",
        }
    }
}

impl NativeCallContext<'_> {
    pub(super) fn argument(&self, position: usize) -> Option<&Value> {
        self.arguments.get(position - 1)
    }

    /// Whether the argument is there and not `nil`.
    pub(super) fn has_argument(&self, position: usize) -> bool {
        self.argument(position).is_some_and(|value| !value.is_nil())
    }

    /// A string, or a number as one.
    pub(super) fn string_argument(&self, position: usize) -> mlua::Result<LuaString> {
        let text = self.lua.coerce_string(self.argument(position).cloned().unwrap_or_default())?;
        text.ok_or_else(|| self.wrong_type_error(position, "string"))
    }

    /// A number, or a string that spells one.
    pub(super) fn number_argument(&self, position: usize) -> mlua::Result<f64> {
        let number = self.lua.coerce_number(self.argument(position).cloned().unwrap_or_default())?;
        number.ok_or_else(|| self.wrong_type_error(position, "number"))
    }

    /// A number without its fraction.
    pub(super) fn integer_argument(&self, position: usize) -> mlua::Result<i64> {
        self.number_argument(position).map(super::number::truncate_to_i64)
    }

    pub(super) fn integer_argument_or(&self, position: usize, default: i64) -> mlua::Result<i64> {
        if self.has_argument(position) { self.integer_argument(position) } else { Ok(default) }
    }

    /// Charges the meter for one value of the given size in bytes.
    pub(super) fn charge_value(&self, bytes: usize) -> mlua::Result<()> {
        self.meter.charge_steps(VALUE_STEPS + bytes / BYTES_PER_STEP)
    }

    /// An error that starts with the caller's line.
    pub(super) fn error_at_caller_line(&self, message: impl Display) -> mlua::Error {
        match script_line(self.lua, 1) {
            Some(line) => {
                mlua::Error::runtime(format!("{}:{line}: {message}", LuaChunkKind::of(self.lua).name()))
            }
            None => mlua::Error::runtime(message),
        }
    }

    pub(super) fn bad_argument_error(&self, position: usize, why: impl Display) -> mlua::Error {
        let name = self.lua.inspect_stack(0, |frame| frame.names().name.map(String::from)).flatten();
        self.error_at_caller_line(format_args!(
            "bad argument #{position} to '{}' ({why})",
            name.as_deref().unwrap_or("?")
        ))
    }

    fn wrong_type_error(&self, position: usize, expected: &str) -> mlua::Error {
        let found = self.argument(position).map_or("no value", type_name);
        self.bad_argument_error(position, format_args!("{expected} expected, got {found}"))
    }
}

impl<'a> OutputBuffer<'a> {
    pub(super) fn new(call: &'a NativeCallContext<'a>) -> Self {
        Self { call, bytes: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn append_output(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        self.check_output_limit(bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn push_zeros(&mut self, count: usize) -> mlua::Result<()> {
        self.check_output_limit(count)?;
        self.bytes.resize(self.bytes.len() + count, 0);
        Ok(())
    }

    pub(super) fn into_lua_string(self) -> mlua::Result<LuaString> {
        self.call.lua.create_string(self.bytes)
    }

    fn check_output_limit(&self, count: usize) -> mlua::Result<()> {
        match self.bytes.len() + count {
            ..=OUTPUT_BYTES_MAX => Ok(()),
            _ => Err(self.call.meter.abort_script(AbortReason::OUT_OF_MEMORY)),
        }
    }
}
