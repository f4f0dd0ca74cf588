//! Scripts in Lua: a command that is made of others.
//!
//! A script sees the data as any command does. Where it comes upon something that was not read yet it is given up, and run again from
//! its beginning once it was: it has no way to notice. So it must come to the same each time, which Redis wants of scripts, too: there is no
//! clock in here, and chance begins anew with the same numbers.
//!
//! A script must not crash the node or run without end. The [`meter`] bounds Lua code, `sandbox.lua` and [`pattern`] bound Lua's C
//! functions, and [`values`] bounds what leaves Lua. A script that exceeds a limit changes nothing.

mod meter;
mod pattern;
mod values;

use crate::reply::Reply;
use crate::request::integer;
use crate::stop::{Done, Stop, refused};
use crate::view::View;
use bytes::Bytes;
use meter::{Abort, Meter};
use mlua::{Function, Lua, LuaOptions, MultiValue, StdLib, Value};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::LazyLock;
use values::{ValueReader, sequence, to_lua};

/// So much memory, in bytes.
const MEMORY_MAX: usize = 64 << 20;

/// The most bytes that a script's commands write, those that it overwrites again included. They are held outside of Lua's memory.
const WRITTEN_BYTES_MAX: usize = 256 << 20;

/// An error message is cut after so many characters.
const ERROR_CHARS_MAX: usize = 4_096;

/// As bytecode: every run of a script loads it.
static SANDBOX: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let lua = Lua::new();
    let sandbox = lua.load(include_str!("script/sandbox.lua")).set_name("=sandbox").into_function();
    sandbox.expect("the sandbox is valid Lua").dump(false)
});

pub(crate) fn eval(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let count = integer(&arguments[1]).ok().and_then(|count| usize::try_from(count).ok());
    let Some(count) = count else { return refused("ERR Number of keys can't be negative") };
    if count > arguments.len() - 2 {
        return refused("ERR Number of keys can't be greater than number of args");
    }
    let meter = Meter::new(view.script_time_left);
    let result = run(view, &meter, &arguments[0], arguments[2..].split_at(count));
    view.script_time_left = meter.time_left();
    match (meter.abort_reason(), result) {
        (Some(Abort::MissingData), _) => Err(Stop::Missing),
        (Some(Abort::Limit(why)), _) => refused(why),
        (None, Ok(reply)) => Ok(reply),
        (None, Err(error)) => {
            let text = error.to_string();
            let text =
                shortened(text.lines().next().unwrap_or_default().trim_start_matches("runtime error: "));
            // What a command has refused keeps its word.
            let has_word = text
                .split(' ')
                .next()
                .is_some_and(|word| word.len() > 2 && word.bytes().all(|byte| byte.is_ascii_uppercase()));
            refused(if has_word { text } else { format!("ERR Error running script: {text}") })
        }
    }
}

fn shortened(message: &str) -> String {
    message.chars().take(ERROR_CHARS_MAX).collect()
}

fn run(
    view: &mut View<'_>,
    meter: &Rc<Meter>,
    script: &[u8],
    (keys, arguments): (&[Bytes], &[Bytes]),
) -> mlua::Result<Reply> {
    // A transaction's earlier scripts may have used up the time.
    meter.charge(0)?;
    let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
    let compile: Function = lua.load(SANDBOX.as_slice()).call(pattern::checks(&lua, meter)?)?;
    let globals = lua.globals();
    for (name, values) in [("KEYS", keys), ("ARGV", arguments)] {
        globals.set(name, sequence(&lua, values.iter().cloned().map(Reply::Bulk))?)?;
    }
    let (redis, script) = (redis_table(&lua)?, lua.create_string(script)?);
    let written_bytes_max = view.written_bytes + WRITTEN_BYTES_MAX;
    let view = RefCell::new(view);
    let execute = |lua: &Lua, words: MultiValue| -> mlua::Result<Result<Value, String>> {
        let words = ValueReader::new(meter).command(words)?;
        let mut view = view.borrow_mut();
        match view.call(&words) {
            _ if view.written_bytes > written_bytes_max => {
                Err(meter.abort(Abort::Limit("ERR this script writes too much")))
            }
            Ok(Reply::Error(why)) | Err(Stop::Refused(why)) => Ok(Err(shortened(&why))),
            Ok(reply) => Ok(Ok(to_lua(lua, reply)?)),
            Err(Stop::Missing) => Err(meter.abort(Abort::MissingData)),
        }
    };
    lua.scope(|scope| {
        let call = scope.create_function(|lua, words| execute(lua, words)?.map_err(mlua::Error::runtime))?;
        let pcall = scope.create_function(|lua, words| match execute(lua, words)? {
            Ok(value) => Ok(value),
            Err(why) => lua.create_table_from([("err", why)]).map(Value::Table),
        })?;
        redis.set("call", call)?;
        redis.set("pcall", pcall)?;
        globals.set("redis", &redis)?;
        lua.set_memory_limit(MEMORY_MAX)?;
        meter.attach(&lua)?;
        let result = compile.call::<Function>(script).and_then(|script| script.call(()));
        lua.remove_global_hook();
        ValueReader::new(meter).reply(result?, 0)
    })
}

/// The global `redis`, still without the functions that execute commands.
fn redis_table(lua: &Lua) -> mlua::Result<mlua::Table> {
    let redis = lua.create_table()?;
    let word = |name: &'static str| {
        lua.create_function(move |lua, text: mlua::LuaString| {
            let table = lua.create_table()?;
            table.set(name, text)?;
            Ok(table)
        })
    };
    redis.set("error_reply", word("err")?)?;
    redis.set("status_reply", word("ok")?)?;
    redis.set("log", lua.create_function(|_, _: MultiValue| Ok(()))?)?;
    for (level, name) in ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"].into_iter().enumerate() {
        redis.set(name, level)?;
    }
    Ok(redis)
}

#[cfg(test)]
mod tests;
