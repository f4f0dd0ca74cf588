//! Keys and values on the command line, which need not be UTF-8.

use clap::builder::{OsStringValueParser, TypedValueParser};
use std::ffi::OsString;

/// Parses a non-empty key, keeping its bytes.
pub(super) fn key_parser() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new().try_map(|key: OsString| match key.is_empty() {
        true => Err("a key has at least one byte"),
        false => Ok(key),
    })
}

/// An argument's raw bytes, UTF-8 or not.
pub(super) fn argument_bytes(argument: OsString) -> Vec<u8> {
    argument.into_encoded_bytes()
}
