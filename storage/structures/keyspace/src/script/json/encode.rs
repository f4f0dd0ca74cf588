//! `cjson.encode`. It keeps open tables on an explicit stack, because a thousand levels might overflow the thread's.

use super::settings::{CjsonSettings, OFF, ON};
use crate::script::native::{DEPTH_MAX, NativeCallContext, OutputBuffer, as_number, type_name};
use crate::script::number::format_general;
use mlua::{LuaString, Table, Value};

struct JsonEncoder<'a> {
    call: &'a NativeCallContext<'a>,
    settings: CjsonSettings,
    output: OutputBuffer<'a>,
    open: Vec<TableEncodeFrame>,
}

/// An array or object that is being written.
struct TableEncodeFrame {
    /// The array itself, or a sequence of the object's alternating keys and values.
    items: Table,
    is_object: bool,
    length: u64,
    written: u64,
}

pub(super) fn encode(
    call: &NativeCallContext<'_>,
    value: &Value,
    settings: CjsonSettings,
) -> mlua::Result<LuaString> {
    let mut encoder = JsonEncoder { call, settings, output: OutputBuffer::new(call), open: Vec::new() };
    encoder.write_value(value)?;
    while let Some(table) = encoder.open.last_mut() {
        if table.written == table.length {
            encoder.output.append_output(if table.is_object { b"}" } else { b"]" })?;
            encoder.open.pop();
            continue;
        }
        if table.written > 0 {
            encoder.output.append_output(b",")?;
        }
        let key = if table.is_object { Some(table.next_item()?) } else { None };
        let value = table.next_item()?;
        if let Some(key) = key {
            encoder.write_key(&key)?;
        }
        encoder.write_value(&value)?;
    }
    encoder.output.into_lua_string()
}

impl TableEncodeFrame {
    fn next_item(&mut self) -> mlua::Result<Value> {
        self.written += 1;
        self.items.raw_get(self.written)
    }
}

impl JsonEncoder<'_> {
    /// Writes a value, or opens it if it is a table.
    fn write_value(&mut self, value: &Value) -> mlua::Result<()> {
        self.call.charge_value(0)?;
        match (value, as_number(value)) {
            (_, Some(number)) => self.write_number(number),
            (Value::String(text), _) => self.write_string(&text.as_bytes()),
            (Value::Boolean(true), _) => self.output.append_output(b"true"),
            (Value::Boolean(false), _) => self.output.append_output(b"false"),
            (Value::Table(table), _) => self.open_table(table),
            _ if value.is_nil() || value.is_null() => self.output.append_output(b"null"),
            _ => Err(self.serialise_error(type_name(value), "type not supported")),
        }
    }

    fn write_key(&mut self, key: &Value) -> mlua::Result<()> {
        match (key, as_number(key)) {
            (Value::String(text), _) => self.write_string(&text.as_bytes())?,
            (_, Some(number)) => {
                self.output.append_output(b"\"")?;
                self.write_number(number)?;
                self.output.append_output(b"\"")?;
            }
            _ => return Err(self.serialise_error(type_name(key), "table key must be a number or string")),
        }
        self.output.append_output(b":")
    }

    fn write_number(&mut self, number: f64) -> mlua::Result<()> {
        match self.settings.encode_invalid_numbers {
            OFF if !number.is_finite() => Err(self.serialise_error("number", "must not be NaN or Inf")),
            ON if number.is_nan() => self.output.append_output(b"nan"),
            mode if mode == ON || number.is_finite() => {
                self.output.append_output(format_general(number, self.settings.number_precision).as_bytes())
            }
            _ => self.output.append_output(b"null"),
        }
    }

    /// Bytes above 127 are written as they are, valid UTF-8 or not.
    fn write_string(&mut self, mut text: &[u8]) -> mlua::Result<()> {
        self.output.append_output(b"\"")?;
        while let Some(at) = text.iter().position(|byte| matches!(byte, ..b' ' | b'"' | b'/' | b'\\' | 0x7f))
        {
            self.call.charge_value(at)?;
            self.output.append_output(&text[..at])?;
            match text[at] {
                byte @ (b'"' | b'/' | b'\\') => self.output.append_output(&[b'\\', byte])?,
                0x08 => self.output.append_output(b"\\b")?,
                0x0c => self.output.append_output(b"\\f")?,
                b'\t' => self.output.append_output(b"\\t")?,
                b'\n' => self.output.append_output(b"\\n")?,
                b'\r' => self.output.append_output(b"\\r")?,
                byte => self.output.append_output(format!("\\u{byte:04x}").as_bytes())?,
            }
            text = &text[at + 1..];
        }
        self.call.charge_value(text.len())?;
        self.output.append_output(text)?;
        self.output.append_output(b"\"")
    }

    fn open_table(&mut self, table: &Table) -> mlua::Result<()> {
        let depth = self.open.len() + 1;
        if depth > self.settings.encode_max_depth.min(DEPTH_MAX) {
            return Err(self
                .call
                .error_at_caller_line(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if let Some(length) = self.array_length(table)? {
            self.open.push(TableEncodeFrame { items: table.clone(), is_object: false, length, written: 0 });
            return self.output.append_output(b"[");
        }
        let (items, mut length) = (self.call.lua.create_table()?, 0);
        table.for_each(|key: Value, value: Value| {
            length += 2;
            items.raw_set(length - 1, key)?;
            items.raw_set(length, value)
        })?;
        self.open.push(TableEncodeFrame { items, is_object: true, length, written: 0 });
        self.output.append_output(b"{")
    }

    /// The highest index of a table that is written as an array. An empty table is an object.
    fn array_length(&self, table: &Table) -> mlua::Result<Option<u64>> {
        let (mut count, mut highest, mut has_other_keys) = (0_u64, 0, false);
        table.for_each(|key: Value, _: Value| {
            match key.as_u64() {
                Some(index @ 1..) => (count, highest) = (count + 1, highest.max(index)),
                _ => has_other_keys = true,
            }
            self.call.meter.charge_steps(1)
        })?;
        if has_other_keys || count == 0 {
            return Ok(None);
        }
        let (ratio, safe) = (self.settings.sparse_ratio as u64, self.settings.sparse_safe as u64);
        match ratio > 0 && highest > count * ratio && highest > safe {
            false => Ok(Some(highest)),
            true if self.settings.sparse_convert == ON => Ok(None),
            true => Err(self.serialise_error("table", "excessively sparse array")),
        }
    }

    fn serialise_error(&self, type_name: &str, why: &str) -> mlua::Error {
        self.call.error_at_caller_line(format!("Cannot serialise {type_name}: {why}"))
    }
}
