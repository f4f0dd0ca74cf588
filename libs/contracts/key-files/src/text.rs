//! Adds the legacy encodings of `--encoding` to the common text decoder, and advice on when to use it.

use crate::ahead::LookaheadReader;
use crate::fault::ImportReadError;
use common::text::TextReader;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, WINDOWS_1252};
use std::io::{self, ErrorKind, Read};

/// Text in UTF-8, without a byte-order mark.
pub(crate) type Text = LookaheadReader<Box<dyn Read + Send>>;

/// Decodes `source` by its byte-order mark, or else as `encoding`, or else as it looks. Also returns whether it had a mark.
pub(crate) fn open_decoded(
    source: Box<dyn Read + Send>,
    encoding: Option<&'static Encoding>,
) -> Result<(Text, bool), String> {
    let source =
        if encoding.is_some() { TextReader::without_guessing(source) } else { TextReader::new(source) };
    let source = source.map_err(|error| error.to_string())?;
    let has_mark = source.has_mark();
    let text: Box<dyn Read + Send> = match encoding.filter(|encoding| !has_mark && *encoding != UTF_8) {
        Some(encoding) => Box::new(Utf8Transcoder::new(source, encoding)),
        None => Box::new(source),
    };
    Ok((LookaheadReader::new(text), has_mark))
}

/// A reader that transcodes to UTF-8.
struct Utf8Transcoder<R> {
    rest: R,
    decoder: Decoder,
    bytes: Vec<u8>,
    /// Decoded text, unread from `read` on.
    text: Vec<u8>,
    read: usize,
    state: TranscoderState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TranscoderState {
    Decoding,
    /// Nothing follows `text`.
    Done,
    /// Malformed input follows `text`.
    Malformed,
}

impl<R: Read> Utf8Transcoder<R> {
    fn new(rest: R, encoding: &'static Encoding) -> Self {
        let decoder = encoding.new_decoder_without_bom_handling();
        Self {
            rest,
            decoder,
            bytes: vec![0; 64 << 10],
            text: Vec::new(),
            read: 0,
            state: TranscoderState::Decoding,
        }
    }

    /// Decodes what comes next into `text`.
    fn decode_next_chunk(&mut self) -> io::Result<()> {
        let read = self.rest.read(&mut self.bytes)?;
        let room = self.decoder.max_utf8_buffer_length_without_replacement(read);
        self.text.resize(room.expect("a buffer's text fits into memory"), 0);
        let bytes = &self.bytes[..read];
        let (result, _, written) =
            self.decoder.decode_to_utf8_without_replacement(bytes, &mut self.text, read == 0);
        self.text.truncate(written);
        self.read = 0;
        self.state = match result {
            DecoderResult::InputEmpty if read == 0 => TranscoderState::Done,
            DecoderResult::InputEmpty => TranscoderState::Decoding,
            DecoderResult::Malformed(..) => TranscoderState::Malformed,
            DecoderResult::OutputFull => unreachable!("there is room for all"),
        };
        Ok(())
    }
}

impl<R: Read> Read for Utf8Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.text.len() && self.state == TranscoderState::Decoding {
            self.decode_next_chunk()?;
        }
        if self.read == self.text.len() && self.state == TranscoderState::Malformed {
            let name = self.decoder.encoding().name();
            let message = format!("what follows is not text in {name}; --encoding names another");
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
        let read = (&self.text[self.read..]).read(buffer)?;
        self.read += read;
        Ok(read)
    }
}

/// Validates UTF-8 line by line.
#[derive(Debug, Default)]
pub(crate) struct Utf8Validator {
    /// Whether valid non-ASCII UTF-8 has been seen.
    has_more_than_ascii: bool,
}

impl Utf8Validator {
    /// Returns `line` as text, or an error with the likely encoding.
    pub(crate) fn decode_utf8_line<'l>(&mut self, line: &'l [u8]) -> Result<&'l str, ImportReadError> {
        let text = match std::str::from_utf8(line) {
            Ok(text) if !text.contains('\0') => text,
            Ok(_) => return Err(ImportReadError::File(explain_nul(line))),
            Err(error) => {
                return Err(ImportReadError::File(self.explain_invalid_utf8(line, error.valid_up_to())));
            }
        };
        self.has_more_than_ascii |= !self.has_more_than_ascii && !text.is_ascii();
        Ok(text)
    }

    /// Explains why `line` is invalid UTF-8 at byte `at`.
    fn explain_invalid_utf8(&self, line: &[u8], at: usize) -> String {
        let (before, after) = line.split_at(at);
        if after.contains(&0) {
            return explain_nul(line);
        }
        let word = word_around(before, after);
        let (word, _) = WINDOWS_1252.decode_without_bom_handling(&word);
        if self.has_more_than_ascii || !before.is_ascii() {
            let byte = after[0];
            return format!(
                "byte 0x{byte:02x} in {word:?} is not UTF-8, though other text is: fix it in the file"
            );
        }
        format!(
            "text is not UTF-8; if {word:?} is right, add --encoding windows-1252, otherwise the file's own encoding"
        )
    }
}

fn explain_nul(line: &[u8]) -> String {
    let order = match line {
        [0, 1..=255, ..] => " If the file is UTF-16, add --encoding utf-16be",
        [1..=255, 0, ..] => " If the file is UTF-16, add --encoding utf-16le",
        _ => " Values with such bytes belong in jsonl",
    };
    format!("line holds NUL bytes, which are not text.{order}")
}

/// The word that spans the end of `before` and the start of `after`, shortened for a message.
fn word_around(before: &[u8], after: &[u8]) -> Vec<u8> {
    const BYTES_MAX: usize = 24;
    let is_within = |byte: &&u8| !byte.is_ascii() || byte.is_ascii_alphanumeric();
    let start = before.iter().rev().take(BYTES_MAX).take_while(is_within).count();
    let end = after.iter().take(BYTES_MAX).take_while(is_within).count();
    [&before[before.len() - start..], &after[..end]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: &[u8], encoding: Option<&'static Encoding>) -> Result<String, String> {
        let (mut text, _) = open_decoded(Box::new(io::Cursor::new(bytes.to_vec())), encoding)?;
        let mut all = String::new();
        text.read_to_string(&mut all).map_err(|error| error.to_string())?;
        Ok(all)
    }

    fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// Every encoding yields the same text, also across buffer boundaries.
    #[test]
    fn text_is_the_same() {
        for content in ["Zürich\t1\n".to_owned(), "aé€😀\n".repeat(40_000), String::new()] {
            let marked = format!("\u{feff}{content}");
            assert_eq!(text(content.as_bytes(), None).as_ref(), Ok(&content));
            assert_eq!(text(marked.as_bytes(), None).as_ref(), Ok(&content));
            assert_eq!(text(&utf_16(&marked, u16::to_le_bytes), None).as_ref(), Ok(&content));
            assert_eq!(text(&utf_16(&marked, u16::to_be_bytes), None).as_ref(), Ok(&content));
            let little = utf_16(&content, u16::to_le_bytes);
            assert_eq!(text(&little, Some(encoding_rs::UTF_16LE)).as_ref(), Ok(&content));
        }
        assert_eq!(text(b"Z\xfcrich", Some(WINDOWS_1252)).as_deref(), Ok("Zürich"));
    }

    /// Text before malformed input is returned, and then the error repeats.
    #[test]
    fn malformed_text_is_reported() {
        let mut bytes = b"\xff\xfe".to_vec();
        bytes.extend(utf_16("ab", u16::to_le_bytes));
        bytes.extend([0x00, 0xdc]);
        bytes.extend(utf_16("cd", u16::to_le_bytes));
        let (mut torn, _) = open_decoded(Box::new(io::Cursor::new(bytes)), None).unwrap();
        let mut read = Vec::new();
        let error = torn.read_to_end(&mut read).unwrap_err();
        assert_eq!(read, b"ab");
        assert!(error.to_string().contains("UTF-16LE"), "{error}");
    }

    /// Binary files are rejected with their type.
    #[test]
    fn other_files_are_named() {
        let workbook = [&b"PK\x03\x04\x14\0"[..], &[0; 24], b"[Content_Types].xml", &[0; 99]].concat();
        for (bytes, name) in [
            (&b"\x1f\x8b\x08\0"[..], "gzip data is damaged"),
            (&workbook, "workbook"),
            (b"PK\x03\x04 notes.txt", "zip archive"),
            (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "old workbook"),
        ] {
            let why = text(bytes, None).unwrap_err();
            assert!(why.contains(name), "{why}");
        }
    }

    /// Invalid UTF-8 is rejected with a likely reading and advice.
    #[test]
    fn other_encodings_are_explained() {
        let why = |lines: &[&[u8]]| {
            let mut letters = Utf8Validator::default();
            let (last, others) = lines.split_last().expect("a line");
            assert!(others.iter().all(|line| letters.decode_utf8_line(line).is_ok()));
            match letters.decode_utf8_line(last) {
                Err(ImportReadError::File(why)) => why,
                other => panic!("{other:?}"),
            }
        };
        assert!(why(&[b"town,Z\xfcrich"]).contains("\"Zürich\" is right, add --encoding windows-1252"));
        assert!(why(&["ä".as_bytes(), b"Z\xfcrich"]).contains("byte 0xfc in \"Zürich\" is not UTF-8"));
        assert!(why(&[b"t\0o\0"]).contains("utf-16le"));
        assert!(why(&[b"\0t\0o"]).contains("utf-16be"));
        assert!(why(&[b"to\0"]).contains("NUL"));
    }
}
