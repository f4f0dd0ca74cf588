//! The one decoder for files that people save. Their first bytes decide how they are read, never their name.
//!
//! ```text
//!   bytes ──▶ TextReader ─────────────▶ TextLines ─────────▶ decode_text, read_text
//!             gzip, UTF-16, UTF-32,     line ends, blank     the whole text,
//!             byte order mark           and long lines       valid UTF-8
//! ```
//! A file gives the same result as its clean form, or a [`TextError`] with the cause and the line. Legacy encodings such as Latin-1
//! cannot be told apart, so they are never guessed: they pass where bytes are returned, and fail where a `str` is.

mod encoding;
mod error;
#[cfg(any(test, debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod lines;
mod reader;
mod signature;
#[cfg(test)]
mod tests;
mod utf8;

pub use encoding::{InvalidTextError, TextEncoding};
pub use error::{TextError, TextErrorKind};
pub use lines::{TextLine, TextLines};
pub use reader::TextReader;
pub use signature::{describe_binary, is_gzip};

use memchr::{memchr, memmem};
use std::borrow::Cow;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use utf8::validate;

/// Whether `bytes` are their own decoded form, so that [`decode_text`] and [`decode_bytes`] allocate nothing.
pub fn is_clean(bytes: &[u8]) -> bool {
    !is_gzip(bytes)
        && describe_binary(bytes).is_none()
        && TextEncoding::detect(bytes) == TextEncoding::Bytes
        && memchr(b'\r', bytes).is_none()
        && memmem::find(bytes, TextEncoding::UTF8_BOM).is_none()
        && !bytes.ends_with(lines::END_OF_FILE_MARK)
}

/// The text in `bytes`, with LF as its line end. Blank lines stay, so that a parser's line numbers are those of the file.
///
/// # Errors
/// If it is damaged or not text, or exceeds `bytes_max` once decoded.
pub fn decode_text(bytes: &[u8], bytes_max: usize) -> Result<Cow<'_, str>, TextError> {
    match decode_bytes(bytes, bytes_max)? {
        Cow::Borrowed(bytes) => validate(bytes, 1).map(Cow::Borrowed),
        Cow::Owned(bytes) => into_string(bytes).map(Cow::Owned),
    }
}

/// Like [`decode_text`], but zero bytes and invalid UTF-8 pass.
pub fn decode_bytes(bytes: &[u8], bytes_max: usize) -> Result<Cow<'_, [u8]>, TextError> {
    if bytes.len() <= bytes_max && is_clean(bytes) {
        return Ok(bytes.into());
    }
    read_bytes(bytes, bytes_max).map(Cow::Owned)
}

/// Like [`decode_text`], for the file at `path`. The error does not name the file.
pub fn read_text_file(path: impl AsRef<Path>, bytes_max: usize) -> Result<String, TextError> {
    read_text(File::open(path)?, bytes_max)
}

/// Like [`decode_text`], for all of `source`.
pub fn read_text(source: impl Read, bytes_max: usize) -> Result<String, TextError> {
    into_string(read_bytes(source, bytes_max)?)
}

/// Like [`decode_bytes`], for all of `source`.
pub fn read_bytes(source: impl Read, bytes_max: usize) -> Result<Vec<u8>, TextError> {
    let (mut lines, mut text) = (TextLines::new(source, bytes_max)?, Vec::new());
    while lines.append_line(&mut text, bytes_max)? {
        if text.len() > bytes_max {
            return Err(TextErrorKind::TooLarge { bytes_max }.into());
        }
    }
    Ok(text)
}

fn into_string(bytes: Vec<u8>) -> Result<String, TextError> {
    validate(&bytes, 1)?;
    Ok(String::from_utf8(bytes).expect("the bytes have been validated"))
}
