//! Checks UTF-8, and finds the line of the first invalid byte.

use super::encoding::TextEncoding;
use super::error::{TextError, TextErrorKind};
use memchr::memchr;

/// `bytes`, which begin in `first_line`, as UTF-8 without zero bytes.
pub(super) fn validate(bytes: &[u8], first_line: u64) -> Result<&str, TextError> {
    let (offset, kind) = match (memchr(0, bytes), str::from_utf8(bytes)) {
        (None, Ok(text)) => return Ok(text),
        (Some(offset), _) => (offset, TextErrorKind::ZeroByte),
        (None, Err(error)) => (error.valid_up_to(), TextErrorKind::Invalid(TextEncoding::Bytes)),
    };
    Err(kind.at_line(first_line + count_line_feeds(&bytes[..offset])))
}

pub(super) fn count_line_feeds(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', bytes).count() as u64
}
