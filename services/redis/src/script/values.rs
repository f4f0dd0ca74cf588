//! Converts between replies and Lua values, within limits: a table can contain itself, or another one many times over.

use super::meter::{Abort, Meter};
use crate::reply::{Reply, shown};
use bytes::Bytes;
use mlua::{Lua, LuaString, MultiValue, Table, Value};

/// The deepest nesting of a script's reply.
const REPLY_DEPTH_MAX: usize = 128;

/// The most bytes that strings of a reply, or the arguments of one `redis.call`, have together.
const STRING_BYTES_MAX: usize = 64 << 20;

/// What one value of a reply costs, in steps of the meter.
const VALUE_STEPS: usize = 24;

/// Copies values out of Lua, up to [`STRING_BYTES_MAX`].
pub(super) struct ValueReader<'a> {
    meter: &'a Meter,
    bytes: usize,
}

impl<'a> ValueReader<'a> {
    pub(super) fn new(meter: &'a Meter) -> Self {
        Self { meter, bytes: 0 }
    }

    /// The arguments of `redis.call`.
    pub(super) fn command(mut self, words: MultiValue) -> mlua::Result<Vec<Bytes>> {
        let word = |word| match word {
            Value::String(text) => self.string(&text),
            Value::Integer(number) => Ok(number.to_string().into()),
            Value::Number(number) => Ok(shown(number).into()),
            _ => Err(mlua::Error::runtime("ERR Lua redis lib command arguments must be strings or integers")),
        };
        words.into_iter().map(word).collect()
    }

    /// What a script returns, `depth` tables down.
    pub(super) fn reply(&mut self, value: Value, depth: usize) -> mlua::Result<Reply> {
        self.meter.charge(VALUE_STEPS)?;
        Ok(match value {
            Value::Integer(number) => Reply::Integer(number),
            // What stands behind the point is lost, as in Redis.
            Value::Number(number) => Reply::Integer(number as i64),
            Value::String(text) => Reply::Bulk(self.string(&text)?),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(table) => self.table(&table, depth)?,
            _ => Reply::Nothing,
        })
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<Reply> {
        if depth >= REPLY_DEPTH_MAX {
            return Err(self.meter.abort(Abort::Limit("ERR the script's reply is nested too deeply")));
        }
        if let Some(why) = self.field(table, "err")? {
            return Ok(Reply::Error(why.into()));
        }
        if let Some(text) = self.field(table, "ok")? {
            return Ok(Reply::Simple(text.into()));
        }
        let replies = table.sequence_values::<Value>().map(|value| self.reply(value?, depth + 1));
        replies.collect::<mlua::Result<_>>().map(Reply::Array)
    }

    fn field(&mut self, table: &Table, name: &str) -> mlua::Result<Option<String>> {
        Ok(match table.raw_get(name)? {
            Value::String(text) => Some(String::from_utf8_lossy(&self.string(&text)?).into_owned()),
            Value::Integer(number) => Some(number.to_string()),
            Value::Number(number) => Some(shown(number)),
            _ => None,
        })
    }

    fn string(&mut self, text: &LuaString) -> mlua::Result<Bytes> {
        let text = text.as_bytes();
        self.bytes += text.len();
        if self.bytes > STRING_BYTES_MAX {
            return Err(self.meter.abort(Abort::Limit("ERR the script's reply or command is too large")));
        }
        Ok(Bytes::copy_from_slice(&text))
    }
}

/// An array of replies. Each goes into the table at once: mlua can hold only so many values outside of Lua.
pub(super) fn sequence(lua: &Lua, replies: impl IntoIterator<Item = Reply>) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    for (index, reply) in (1_i64..).zip(replies) {
        table.raw_set(index, to_lua(lua, reply)?)?;
    }
    Ok(Value::Table(table))
}

pub(super) fn to_lua(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    match reply {
        Reply::Integer(number) => Ok(Value::Integer(number)),
        Reply::Bulk(bytes) => lua.create_string(&bytes).map(Value::String),
        Reply::Text(text) => lua.create_string(text).map(Value::String),
        Reply::Double(number) => lua.create_string(shown(number)).map(Value::String),
        Reply::Nothing | Reply::NoArray => Ok(Value::Boolean(false)),
        Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => sequence(lua, replies),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            sequence(lua, pairs.into_iter().flat_map(|(one, other)| [one, other]))
        }
        Reply::Named(pairs) => {
            sequence(lua, pairs.into_iter().map(|(one, other)| Reply::Array(vec![one, other])))
        }
        Reply::Simple(text) | Reply::Error(text) => {
            lua.create_table_from([("ok", text.as_ref())]).map(Value::Table)
        }
    }
}
