//! Libraries as clients send them: source that begins with `#!lua name=NAME`, and the payload of `FUNCTION DUMP`.

use crate::error::{CommandError, reject_command};
use crate::limits::{INLINE_STRING_BYTES_MAX, check_length};
use crate::rdb::{RdbReader, RdbWriter};
use crate::script::{FunctionMetadata, parse_library_identifier};
use bytes::Bytes;

/// The byte before each library in a payload, and the first RDB version that has it.
const LIBRARY_OPCODE: u8 = 245;
const RDB_VERSION: u16 = 10;

pub(crate) struct LibrarySource<'a> {
    pub(super) name: String,
    /// Starts with the first line feed, so that line numbers stay right.
    pub(crate) code: &'a [u8],
}

impl<'a> LibrarySource<'a> {
    pub(crate) fn parse(source: &'a [u8]) -> Result<Self, CommandError> {
        check_length("a library", source.len(), INLINE_STRING_BYTES_MAX)?;
        let Some(rest) = source.strip_prefix(b"#!") else {
            return reject_command("ERR Missing library metadata");
        };
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
            return reject_command("ERR Invalid library metadata");
        };
        let line = String::from_utf8_lossy(&rest[..end]);
        let (engine, options) = line.split_once(char::is_whitespace).unwrap_or((&line, ""));
        let mut names = Vec::new();
        for option in options.split_whitespace() {
            match option.split_once('=') {
                Some((key, name)) if key.eq_ignore_ascii_case("name") => names.push(unquote(name)),
                _ => return reject_command(format!("ERR Invalid metadata value given: {option}")),
            }
        }
        let name = match names[..] {
            [] => return reject_command("ERR Library name was not given"),
            [name] => parse_library_identifier(name.as_bytes()).or_else(reject_command)?,
            _ => return reject_command("ERR Invalid metadata value, name argument was given multiple times"),
        };
        if !engine.eq_ignore_ascii_case("lua") {
            return reject_command(format!("ERR Engine '{engine}' not found"));
        }
        Ok(Self { name, code: &rest[end..] })
    }
}

fn unquote(text: &str) -> &str {
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(text)
}

pub(crate) fn encode_libraries(sources: &[Bytes]) -> Bytes {
    let mut writer = RdbWriter::default();
    for source in sources {
        writer.raw(&[LIBRARY_OPCODE]).string(source);
    }
    writer.finish(RDB_VERSION)
}

pub(crate) fn decode_libraries(mut reader: RdbReader<'_>) -> Result<Vec<Bytes>, CommandError> {
    let mut sources = Vec::new();
    while !reader.is_empty() {
        if reader.byte()? != LIBRARY_OPCODE {
            return reject_command("ERR given type is not a function");
        }
        if sources.len() == FunctionMetadata::COUNT_MAX {
            return Err(CommandError::LimitExceeded(FunctionMetadata::too_many_error().into()));
        }
        sources.push(reader.string()?);
    }
    Ok(sources)
}
