//! Reads the lines of standard input.

use common::text::{TextError, TextLines};
use service_cli::Failure;
use service_cli::terminal::print_note;
use service_lines::LINE_BYTES_MAX;
use std::io::Read;
use tokio::sync::mpsc::Sender;

pub(super) struct InputLine {
    /// Without LF.
    pub(super) text: Vec<u8>,
    /// Only a journal entry has one.
    pub(super) cursor: Option<String>,
}

/// Passes the lines of `input` on. A node would refuse a whole batch for one long line, so such lines are left out here.
pub(super) fn read_text(input: impl Read, lines: &Sender<InputLine>) -> Result<(), Failure> {
    let mut input = TextLines::new(input, LINE_BYTES_MAX).map_err(unreadable)?;
    let (mut skipped, mut has_warned) = (0, false);
    while let Some(line) = input.next_line().transpose() {
        let line = match line {
            Err(error) if error.is_too_large() => {
                print_note(&format!("skipping {error}"));
                skipped += 1;
                continue;
            }
            line => line.map_err(unreadable)?,
        };
        if line.number == 1 && (line.bytes == b"[" || line.bytes.starts_with(b"[{")) {
            print_note(
                "a JSON array is stored as lines of text; to store its elements, pipe it through jq -c '.[]'",
            );
        }
        // One odd line must not end a program's log.
        if !has_warned && let Err(error) = line.text() {
            print_note(&format!(
                "such lines are stored unchanged, but a search may miss their words: {error}"
            ));
            has_warned = true;
        }
        if lines.blocking_send(InputLine { text: line.bytes.to_vec(), cursor: None }).is_err() {
            break;
        }
    }
    check_none_skipped(skipped)
}

pub(super) fn check_none_skipped(skipped: u64) -> Result<(), Failure> {
    match skipped {
        0 => Ok(()),
        _ => Err(Failure::Failed(format!("all lines are stored except those that were too long: {skipped}"))),
    }
}

fn unreadable(error: TextError) -> Failure {
    let stored = if error.line > Some(1) { "; the lines before it are stored" } else { "" };
    Failure::Failed(format!("cannot read standard input: {error}{stored}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// UTF-16 is decoded up to its damage, which is reported with its line.
    #[test]
    fn lines_before_damage_are_sent() {
        let (sender, mut lines) = tokio::sync::mpsc::channel(2);
        let error = read_text(&b"\xff\xfea\0\r\0\n\0b"[..], &sender).unwrap_err().to_string();
        assert!(error.contains("line 2: invalid UTF-16LE"), "{error}");
        assert_eq!((lines.try_recv().unwrap().text, lines.len()), (b"a".into(), 0));
    }
}
