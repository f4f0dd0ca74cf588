//! The library `cjson`, as version 2.1.0 in Redis 7. Settings last for one run of a script.

mod decode;
mod encode;
mod settings;

use super::meter::ScriptMeter;
use super::native::{NativeCallContext, create_native_function};
use mlua::{Lua, MultiValue, Table, Value};
use settings::{CjsonSettings, DEFAULTS, OFF, ON, SWITCH_NAMES};
use std::cell::Cell;
use std::rc::Rc;

const INTEGER_MAX: usize = i32::MAX as usize;

#[derive(Clone, Copy)]
enum SettingValueRange {
    /// One of this many leading [`SWITCH_NAMES`], or a boolean.
    Switch(usize),
    /// An inclusive range.
    Integer(usize, usize),
}

/// One argument of a setter.
type SetterParameter = (fn(&mut CjsonSettings) -> &mut usize, SettingValueRange);

const SETTERS: [(&str, &[SetterParameter]); 7] = [
    (
        "encode_sparse_array",
        &[
            (|settings| &mut settings.sparse_convert, SettingValueRange::Switch(2)),
            (|settings| &mut settings.sparse_ratio, SettingValueRange::Integer(0, INTEGER_MAX)),
            (|settings| &mut settings.sparse_safe, SettingValueRange::Integer(0, INTEGER_MAX)),
        ],
    ),
    (
        "encode_max_depth",
        &[(|settings| &mut settings.encode_max_depth, SettingValueRange::Integer(1, INTEGER_MAX))],
    ),
    (
        "decode_max_depth",
        &[(|settings| &mut settings.decode_max_depth, SettingValueRange::Integer(1, INTEGER_MAX))],
    ),
    (
        "encode_number_precision",
        &[(|settings| &mut settings.number_precision, SettingValueRange::Integer(1, 14))],
    ),
    ("encode_keep_buffer", &[(|settings| &mut settings.keep_buffer, SettingValueRange::Switch(2))]),
    (
        "encode_invalid_numbers",
        &[(|settings| &mut settings.encode_invalid_numbers, SettingValueRange::Switch(3))],
    ),
    (
        "decode_invalid_numbers",
        &[(|settings| &mut settings.decode_invalid_numbers, SettingValueRange::Switch(2))],
    ),
];

pub(super) fn create_library(lua: &Lua, meter: &Rc<ScriptMeter>) -> mlua::Result<Table> {
    let (library, settings) = (lua.create_table()?, Rc::new(Cell::new(DEFAULTS)));
    let (for_encode, for_decode, for_new) = (settings.clone(), settings.clone(), meter.clone());
    let encode =
        move |call: &NativeCallContext<'_>| encode::encode(call, only_argument(call)?, for_encode.get());
    let decode = move |call: &NativeCallContext<'_>| {
        only_argument(call)?;
        decode::decode(call, &call.string_argument(1)?.as_bytes(), for_decode.get())
    };
    library.set("encode", create_native_function(lua, meter, encode)?)?;
    library.set("decode", create_native_function(lua, meter, decode)?)?;
    library
        .set("new", create_native_function(lua, meter, move |call| create_library(call.lua, &for_new))?)?;
    for (name, parameters) in SETTERS {
        let settings = settings.clone();
        library.set(
            name,
            create_native_function(lua, meter, move |call| apply_setter(call, &settings, parameters))?,
        )?;
    }
    library.set("null", Value::NULL)?;
    library.set("_NAME", "cjson")?;
    library.set("_VERSION", "2.1.0")?;
    Ok(library)
}

fn only_argument<'a>(call: &'a NativeCallContext<'_>) -> mlua::Result<&'a Value> {
    call.argument(1)
        .filter(|_| call.arguments.len() == 1)
        .ok_or_else(|| call.bad_argument_error(1, "expected 1 argument"))
}

/// Sets the parameters whose arguments are not `nil`, and returns the values of all.
fn apply_setter(
    call: &NativeCallContext<'_>,
    shared: &Cell<CjsonSettings>,
    parameters: &[SetterParameter],
) -> mlua::Result<MultiValue> {
    if call.arguments.len() > parameters.len() {
        return Err(call.bad_argument_error(parameters.len() + 1, "found too many arguments"));
    }
    let (mut settings, mut values) = (shared.get(), MultiValue::new());
    for (position, (field, domain)) in (1..).zip(parameters) {
        let field = field(&mut settings);
        if call.has_argument(position) {
            *field = domain.parse_setting_value(call, position)?;
        }
        values.push_back(match (domain, *field) {
            (SettingValueRange::Integer(..), number) => Value::Number(number as f64),
            (SettingValueRange::Switch(_), state @ (OFF | ON)) => Value::Boolean(state == ON),
            (SettingValueRange::Switch(_), state) => {
                Value::String(call.lua.create_string(SWITCH_NAMES[state])?)
            }
        });
    }
    shared.set(settings);
    Ok(values)
}

impl SettingValueRange {
    fn parse_setting_value(self, call: &NativeCallContext<'_>, position: usize) -> mlua::Result<usize> {
        match (self, call.argument(position)) {
            (Self::Switch(_), Some(Value::Boolean(is_on))) => Ok(usize::from(*is_on)),
            (Self::Switch(count), _) => {
                let name = call.string_argument(position)?.to_string_lossy();
                let state = SWITCH_NAMES[..count].iter().position(|known| *known == name);
                state.ok_or_else(|| call.bad_argument_error(position, format!("invalid option '{name}'")))
            }
            (Self::Integer(low, high), _) => usize::try_from(call.integer_argument(position)?)
                .ok()
                .filter(|number| (low..=high).contains(number))
                .ok_or_else(|| {
                    call.bad_argument_error(1, format!("expected integer between {low} and {high}"))
                }),
        }
    }
}
