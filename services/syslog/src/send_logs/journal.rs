//! Runs `journalctl`, and turns its entries into lines that are the same whenever they are read.
//!
//! The store recognises a resent entry by its bytes, but each run of `journalctl` prints the fields in another order.

use super::input::{InputLine, check_none_skipped};
use common::text::TextLines;
use serde_json::Value;
use service_cli::Failure;
use service_cli::terminal::print_note;
use service_lines::LINE_BYTES_MAX;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::{Child, Command, Stdio};
use tokio::sync::mpsc::Sender;

/// A longer entry, such as one with a core dump, is skipped.
const ENTRY_BYTES_MAX: usize = 16 << 20;

/// What remains of each field of an entry that is too long for the store.
const FIELD_BYTES_MAX: usize = 32 << 10;

pub(super) struct JournalReader {
    journalctl: Child,
    /// The entry that an earlier run has stored last.
    stored_cursor: Option<String>,
}

impl JournalReader {
    pub(super) fn start(
        cursor: Option<String>,
        follows: bool,
        arguments: &[OsString],
    ) -> Result<Self, Failure> {
        let mut command = Command::new("journalctl");
        // Without --all, a field of more than 4 KiB is null. Without --merge, --follow leaves out earlier boots.
        command.args(["--output=json", "--all", "--no-tail", "--merge"]).args(follows.then_some("--follow"));
        // --after-cursor would skip an entry that was not sent if the cursor's own has been rotated away.
        command.args(cursor.iter().map(|cursor| format!("--cursor={cursor}"))).args(arguments);
        let journalctl = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let journalctl =
            journalctl.map_err(|error| Failure::Failed(format!("cannot start journalctl: {error}")))?;
        Ok(Self { journalctl, stored_cursor: cursor })
    }

    /// Passes the entries on until `journalctl` exits.
    pub(super) fn read_into(mut self, lines: &Sender<InputLine>) -> Result<(), Failure> {
        let output = self.journalctl.stdout.take().expect("its output is a pipe");
        let (mut output, mut skipped) = (TextLines::new(output, ENTRY_BYTES_MAX).map_err(failed)?, 0);
        while let Some(line) = output.next_line().transpose() {
            let entry = match line {
                Err(error) if error.is_too_large() => None,
                line => encode_entry(line.map_err(failed)?.bytes)?,
            };
            match entry {
                None => {
                    print_note("skipping a journal entry that is too long");
                    skipped += 1;
                }
                Some(entry) if entry.cursor == self.stored_cursor => {}
                Some(entry) => {
                    if lines.blocking_send(entry).is_err() {
                        return self.journalctl.kill().map_err(failed);
                    }
                }
            }
        }
        match self.journalctl.wait().map_err(failed)? {
            status if status.success() => check_none_skipped(skipped),
            status => Err(Failure::Failed(format!("journalctl failed: {status}"))),
        }
    }
}

fn failed(error: impl std::error::Error) -> Failure {
    Failure::Failed(format!("cannot read from journalctl: {error}"))
}

/// The entry with its fields sorted, and shortened if necessary; `None` if it is still too long.
fn encode_entry(json: &[u8]) -> Result<Option<InputLine>, Failure> {
    let not_an_entry =
        |why: String| Failure::Failed(format!("journalctl printed something other than an entry: {why}"));
    let mut fields: BTreeMap<String, Value> =
        serde_json::from_slice(json).map_err(|error| not_an_entry(error.to_string()))?;
    let cursor = fields.get("__CURSOR").and_then(Value::as_str).map(str::to_owned);
    let cursor = cursor.ok_or_else(|| not_an_entry("it has no cursor".to_owned()))?;
    if json.len() > LINE_BYTES_MAX {
        fields.values_mut().for_each(shorten);
    }
    let text = serde_json::to_vec(&fields).map_err(Failure::from_error)?;
    Ok((text.len() <= LINE_BYTES_MAX).then_some(InputLine { text, cursor: Some(cursor) }))
}

/// Cuts a string, or an array of bytes or of values, and marks the cut.
fn shorten(value: &mut Value) {
    const MARK: &str = " [truncated]";
    match value {
        Value::String(text) if text.len() > FIELD_BYTES_MAX => {
            text.replace_range(text.floor_char_boundary(FIELD_BYTES_MAX).., MARK);
        }
        Value::Array(bytes) if bytes.len() > FIELD_BYTES_MAX => {
            bytes.truncate(FIELD_BYTES_MAX);
            bytes.extend(MARK.bytes().map(Value::from));
        }
        Value::Array(values) => values.iter_mut().for_each(shorten),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(json: &str) -> String {
        String::from_utf8(encode_entry(json.as_bytes()).unwrap().unwrap().text).unwrap()
    }

    /// The order in which `journalctl` prints the fields does not matter.
    #[test]
    fn an_entry_has_one_encoding() {
        let sorted = r#"{"MESSAGE":[27,97],"PRIORITY":"4","__CURSOR":"s=1"}"#;
        assert_eq!(encode(r#"{"__CURSOR":"s=1","PRIORITY":"4","MESSAGE":[27,97]}"#), sorted);
    }

    /// A long entry keeps its beginning and its other fields.
    #[test]
    fn a_long_entry_is_shortened() {
        let line = encode(&format!(r#"{{"MESSAGE":"{}","__CURSOR":"s=1"}}"#, "€".repeat(LINE_BYTES_MAX)));
        assert!(line.ends_with(r#"€ [truncated]","__CURSOR":"s=1"}"#));
    }
}
