//! Reads lines that end in LF, CRLF or, in a file without line feeds, CR.

use crate::fault::ImportReadError;
use std::io::{self, BufRead, BufReader, Read};

/// Maximum line length. It fits the largest configurable value, below 4 MiB, even with every byte JSON-escaped.
pub(crate) const LINE_BYTES_MAX: usize = 32 << 20;

/// A file's line ending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LineEnding {
    /// LF; some lines may still end in CRLF.
    LineFeed,
    /// CRLF.
    Windows,
    /// CR alone, as on classic Mac OS.
    Return,
}

/// Candidate cell separators if no option sets one.
pub(crate) const SEPARATORS: &[u8] = b",;\t| ";

impl LineEnding {
    /// Detects the line ending from `head`, if possible yet. Ignores line breaks in quoted cells, which start after one of
    /// `separators`.
    pub(crate) fn try_detect(head: &[u8], separators: &[u8]) -> Option<Self> {
        let (mut is_quoted, mut closed, mut has_return) = (false, None, false);
        for (at, byte) in head.iter().enumerate() {
            let last = at.checked_sub(1).map(|last| head[last]);
            match byte {
                b'"' if is_quoted => (is_quoted, closed) = (false, Some(at)),
                // The quote opens a cell, or is the second of an escaped pair.
                b'"' => {
                    let begins =
                        last.is_none_or(|last| b"\r\n".contains(&last) || separators.contains(&last));
                    is_quoted = begins || closed.is_some_and(|closed| closed + 1 == at);
                }
                b'\r' if !is_quoted => has_return |= head.get(at + 1).is_some_and(|next| *next != b'\n'),
                b'\n' if is_quoted && has_return => {}
                b'\n' if !is_quoted && last == Some(b'\r') => return Some(Self::Windows),
                b'\n' => return Some(Self::LineFeed),
                _ => {}
            }
        }
        None
    }

    /// Detects the line ending when no more than `head` is available.
    pub(crate) fn detect_line_ending(head: &[u8], separators: &[u8]) -> Self {
        let without_feeds = || if head.contains(&b'\r') { Self::Return } else { Self::LineFeed };
        Self::try_detect(head, separators).unwrap_or_else(without_feeds)
    }

    /// The last byte of each line.
    pub(crate) fn terminator_byte(self) -> u8 {
        match self {
            Self::LineFeed | Self::Windows => b'\n',
            Self::Return => b'\r',
        }
    }
}

/// `line` without its line ending.
pub(crate) fn strip_line_ending(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// Reads and counts a file's lines.
pub(crate) struct LineReader<R> {
    reader: BufReader<R>,
    last_byte: u8,
    /// The number of lines read.
    count: u64,
}

impl<R: Read> LineReader<R> {
    pub(crate) fn new(reader: R, ends: LineEnding) -> Self {
        Self {
            reader: BufReader::with_capacity(256 << 10, reader),
            last_byte: ends.terminator_byte(),
            count: 0,
        }
    }

    /// The number of the line that comes next, from 1.
    pub(crate) fn next_line_number(&self) -> u64 {
        self.count + 1
    }

    /// Whether part of the next line is buffered.
    pub(crate) fn has_buffered_input(&self) -> bool {
        !self.reader.buffer().is_empty()
    }

    /// Skips to line `number`, or to the end of the file.
    pub(crate) fn skip_to(&mut self, number: u64) -> io::Result<()> {
        while self.next_line_number() < number && self.reader.skip_until(self.last_byte)? > 0 {
            self.count += 1;
        }
        Ok(())
    }

    /// Appends the next line and its ending to `text`; `None` at the end of the file.
    pub(crate) fn read_line(
        &mut self,
        text: &mut Vec<u8>,
    ) -> io::Result<Option<Result<(), ImportReadError>>> {
        let read = self.reader.by_ref().take(LINE_BYTES_MAX as u64 + 1).read_until(self.last_byte, text)?;
        if read == 0 {
            return Ok(None);
        }
        self.count += 1;
        if read > LINE_BYTES_MAX && text.last() != Some(&self.last_byte) {
            self.reader.skip_until(self.last_byte)?;
            return Ok(Some(Err(ImportReadError::Line(format!(
                "line is longer than {LINE_BYTES_MAX} bytes"
            )))));
        }
        Ok(Some(Ok(())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first unquoted line ending decides; CR alone is chosen only if no line feed is seen.
    #[test]
    fn line_endings_are_detected() {
        for (head, detected, ends) in [
            ("a\nb\r\n", Some(LineEnding::LineFeed), LineEnding::LineFeed),
            ("a\r\nb\n", Some(LineEnding::Windows), LineEnding::Windows),
            ("a\rb\r", None, LineEnding::Return),
            ("a\r\"b\nc\"\rd\r", None, LineEnding::Return),
            ("a\"b\t\"x\ry\"\nc\n", Some(LineEnding::LineFeed), LineEnding::LineFeed),
            ("a\rb\nc", Some(LineEnding::LineFeed), LineEnding::LineFeed),
            ("{\"a\\\"\": 1}\n", Some(LineEnding::LineFeed), LineEnding::LineFeed),
            ("\"a\r\nb\"\n", Some(LineEnding::LineFeed), LineEnding::LineFeed),
            ("a", None, LineEnding::LineFeed),
        ] {
            let found = (
                LineEnding::try_detect(head.as_bytes(), SEPARATORS),
                LineEnding::detect_line_ending(head.as_bytes(), SEPARATORS),
            );
            assert_eq!(found, (detected, ends), "{head:?}");
        }
        assert_eq!(
            LineEnding::detect_line_ending(b"a,\"\t\"\r\"\nb\tc\n", b"\t"),
            LineEnding::LineFeed,
            "a comma separates nothing here"
        );
    }

    /// Skipped lines are counted too, and the last line may lack its ending.
    #[test]
    fn lines_are_counted() {
        let mut lines = LineReader::new(&b"a\nb\n\nd"[..], LineEnding::LineFeed);
        lines.skip_to(3).unwrap();
        let mut text = Vec::new();
        assert_eq!(lines.read_line(&mut text).unwrap(), Some(Ok(())));
        assert_eq!((lines.next_line_number(), &*text), (4, &b"\n"[..]));
        assert_eq!(lines.read_line(&mut text).unwrap(), Some(Ok(())));
        assert_eq!((lines.next_line_number(), &*text), (5, &b"\nd"[..]));
        assert_eq!(lines.read_line(&mut text).unwrap(), None);
        lines.skip_to(9).unwrap();
        assert_eq!(lines.next_line_number(), 5);
    }
}
