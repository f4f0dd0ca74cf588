//! Decompresses and transcodes a stream. It never waits for input while it holds a complete line, so it can follow a pipe.

use super::utf8::count_line_feeds;
use super::{TextEncoding, TextError, TextErrorKind, describe_binary, is_gzip};
use flate2::read::MultiGzDecoder;
use std::io::{self, BufRead, Chain, Cursor, ErrorKind, Read};

/// How much is read at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// Reads a file as UTF-8 without its byte order mark. Line ends are unchanged, and bytes of a legacy encoding pass.
///
/// The text before damage is returned first. The error then has the kind `InvalidData`, and converts to a [`TextError`].
pub struct TextReader<R> {
    source: Source<R>,
    encoding: TextEncoding,
    has_mark: bool,
    chunk: Vec<u8>,
    /// Read but not decoded: an incomplete character, or all from an invalid one on.
    pending: Vec<u8>,
    is_invalid: bool,
    /// Decoded, and unread from `consumed` on.
    text: Vec<u8>,
    consumed: usize,
    /// The line in which `text` ends.
    line: u64,
}

impl<R: Read> TextReader<R> {
    /// Reads the first line of `source` to detect its format.
    ///
    /// # Errors
    /// If it cannot be read, or has a binary format.
    pub fn new(source: R) -> Result<Self, TextError> {
        Self::open(source, true)
    }

    /// Like [`new`](Self::new), but a file without a byte order mark is not transcoded: for a caller that knows its encoding.
    pub fn without_guessing(source: R) -> Result<Self, TextError> {
        Self::open(source, false)
    }

    /// The encoding after decompression.
    pub fn encoding(&self) -> TextEncoding {
        self.encoding
    }

    /// Whether the source is compressed.
    pub fn is_gzip(&self) -> bool {
        matches!(self.source, Source::Gzip(_))
    }

    /// Whether the text began with a byte order mark.
    pub fn has_mark(&self) -> bool {
        self.has_mark
    }

    /// The text that can be read without waiting.
    pub fn buffer(&self) -> &[u8] {
        &self.text[self.consumed..]
    }

    fn open(source: R, guesses: bool) -> Result<Self, TextError> {
        let mut input = TrackedSourceReader { inner: source, has_ended: false, has_failed: false };
        let mut head = read_head(|buffer| Ok(input.read(buffer)?))?;
        let source = if is_gzip(&head) {
            let mut source = Source::Gzip(Box::new(MultiGzDecoder::new(Cursor::new(head).chain(input))));
            head = read_head(|buffer| source.read(buffer, 1))?;
            source
        } else {
            Source::Plain(input)
        };
        let nested = is_gzip(&head).then_some("the file is compressed twice: unpack it first");
        if let Some(description) = nested.or_else(|| describe_binary(&head)) {
            return Err(TextErrorKind::Binary(description).into());
        }
        let detected = TextEncoding::detect(&head);
        let has_mark = head.starts_with(detected.byte_order_mark());
        if has_mark {
            head.drain(..detected.byte_order_mark().len());
        }
        let mut reader = Self {
            source,
            encoding: if has_mark || guesses { detected } else { TextEncoding::Bytes },
            has_mark,
            chunk: vec![0; CHUNK_BYTES],
            pending: head,
            is_invalid: false,
            text: Vec::new(),
            consumed: 0,
            line: 1,
        };
        reader.decode_pending();
        Ok(reader)
    }

    fn decode_pending(&mut self) {
        self.text.clear();
        self.consumed = 0;
        let decoded = self.encoding.decode_into(&self.pending, &mut self.text);
        self.is_invalid = decoded.is_err();
        self.pending.drain(..decoded.unwrap_or_else(|invalid| invalid.offset));
        self.line += count_line_feeds(&self.text);
    }
}

impl<R: Read> BufRead for TextReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.buffer().is_empty() {
            let count = if self.is_invalid { 0 } else { self.source.read(&mut self.chunk, self.line)? };
            match count {
                0 if self.pending.is_empty() => break,
                0 => return Err(TextErrorKind::Invalid(self.encoding).at_line(self.line).into()),
                _ => self.pending.extend_from_slice(&self.chunk[..count]),
            }
            self.decode_pending();
        }
        Ok(self.buffer())
    }

    fn consume(&mut self, count: usize) {
        self.consumed += count;
    }
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

/// The caller's reader.
struct TrackedSourceReader<R> {
    inner: R,
    /// A terminal reports its end only once.
    has_ended: bool,
    /// Tells its errors from those of the decompressor above it.
    has_failed: bool,
}

impl<R: Read> Read for TrackedSourceReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.has_ended && !buffer.is_empty() {
            let result = self.inner.read(buffer);
            (self.has_ended, self.has_failed) = (matches!(result, Ok(0)), result.is_err());
            if !result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Interrupted) {
                return result;
            }
        }
        Ok(0)
    }
}

/// An input whose head has been put back.
type RewoundInput<R> = Chain<Cursor<Vec<u8>>, TrackedSourceReader<R>>;

enum Source<R> {
    Plain(TrackedSourceReader<R>),
    Gzip(Box<MultiGzDecoder<RewoundInput<R>>>),
    /// The decompressor would report a normal end after its error.
    Failed,
}

impl<R: Read> Source<R> {
    fn read(&mut self, buffer: &mut [u8], line: u64) -> Result<usize, TextError> {
        let result = match self {
            Self::Plain(input) => return Ok(input.read(buffer)?),
            Self::Gzip(gzip) => {
                gzip.read(buffer).map_err(|error| match gzip.get_ref().get_ref().1.has_failed {
                    true => error.into(),
                    false => TextErrorKind::Gzip(error).at_line(line),
                })
            }
            Self::Failed => Err(TextErrorKind::Gzip(ErrorKind::InvalidData.into()).at_line(line)),
        };
        result.inspect_err(|_| *self = Self::Failed)
    }
}

/// Reads enough to detect the format, but does not wait after a complete line.
fn read_head(mut read: impl FnMut(&mut [u8]) -> Result<usize, TextError>) -> Result<Vec<u8>, TextError> {
    let (mut head, mut length) = (vec![0; TextEncoding::HEAD_BYTES], 0);
    while length < head.len() && !is_gzip(&head[..length]) && !has_complete_line(&head[..length]) {
        match read(&mut head[length..])? {
            0 => break,
            count => length += count,
        }
    }
    head.truncate(length);
    Ok(head)
}

fn has_complete_line(head: &[u8]) -> bool {
    let may_be_half_a_unit = head.ends_with(b"\n") && head.len() % 2 == 1 && head.contains(&0);
    head.contains(&b'\n') && !may_be_half_a_unit && {
        let line_feed = TextEncoding::detect(head).line_feed();
        head.chunks(line_feed.len()).any(|unit| unit == line_feed)
    }
}
