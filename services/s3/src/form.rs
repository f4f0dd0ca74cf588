//! A streaming parser for `multipart/form-data` (RFC 7578), the body of a browser's upload.
//!
//! The parser does no I/O: its caller feeds it the body and takes events. It keeps no more of the body than one piece
//! and one part's headers.

use crate::error::{ErrorCode, S3Error};
use bytes::{Buf, Bytes, BytesMut};

/// RFC 2046, section 5.1.1.
const BOUNDARY_BYTES_MAX: usize = 70;

const PART_HEAD_BYTES_MAX: usize = 8 << 10;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FormEvent {
    /// A field begins.
    Field { name: String, file_name: Option<String> },
    /// A piece of the current field's value.
    Data(Bytes),
    /// The closing boundary.
    End,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Preamble,
    AfterBoundary,
    Value,
}

pub(crate) struct FormParser {
    /// A line break, two dashes and the boundary.
    delimiter: Vec<u8>,
    buffer: BytesMut,
    position: Position,
}

pub(crate) fn malformed_form(reason: &str) -> S3Error {
    S3Error::new(
        ErrorCode::MalformedPOSTRequest,
        format!("the body is not valid multipart/form-data: {reason}"),
    )
}

impl FormParser {
    pub(crate) fn new(content_type: &str) -> Result<Self, S3Error> {
        let is_form = content_type.to_ascii_lowercase().starts_with("multipart/form-data");
        let boundary = parameter(content_type, "boundary")
            .filter(|boundary| is_form && (1..=BOUNDARY_BYTES_MAX).contains(&boundary.len()))
            .ok_or_else(|| malformed_form("Content-Type must name that type and a boundary"))?;
        // The first boundary needs no line break before it.
        let buffer = BytesMut::from("\r\n");
        Ok(Self { delimiter: format!("\r\n--{boundary}").into_bytes(), buffer, position: Position::Preamble })
    }

    pub(crate) fn feed(&mut self, piece: &[u8]) {
        self.buffer.extend_from_slice(piece);
    }

    /// The next event, or `None` if that takes more input.
    pub(crate) fn next_event(&mut self) -> Result<Option<FormEvent>, S3Error> {
        while self.position != Position::AfterBoundary {
            let delimiter_at = find(&self.buffer, &self.delimiter);
            // The buffer's end may be the beginning of a delimiter.
            let length = delimiter_at.unwrap_or(self.buffer.len().saturating_sub(self.delimiter.len() - 1));
            let data = self.buffer.split_to(length).freeze();
            if self.position == Position::Value && !data.is_empty() {
                return Ok(Some(FormEvent::Data(data)));
            }
            if delimiter_at.is_none() {
                return Ok(None);
            }
            self.buffer.advance(self.delimiter.len());
            self.position = Position::AfterBoundary;
        }
        if self.buffer.starts_with(b"--") {
            return Ok(Some(FormEvent::End));
        }
        self.parse_part_head()
    }

    fn parse_part_head(&mut self) -> Result<Option<FormEvent>, S3Error> {
        let window = &self.buffer[..self.buffer.len().min(PART_HEAD_BYTES_MAX)];
        let Some(length) = find(window, b"\r\n\r\n") else {
            let is_too_long = window.len() == PART_HEAD_BYTES_MAX;
            return if is_too_long {
                Err(malformed_form("a field's headers are too long"))
            } else {
                Ok(None)
            };
        };
        let head = self.buffer.split_to(length + 4);
        let head = str::from_utf8(&head).map_err(|_| malformed_form("a field's headers are not UTF-8"))?;
        let mut headers = head.lines().filter_map(|line| line.split_once(':'));
        let disposition = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-disposition"));
        let disposition = disposition.map_or("", |(_, value)| value);
        let name = parameter(disposition, "name").ok_or_else(|| malformed_form("a field has no name"))?;
        let file_name = parameter(disposition, "filename").map(str::to_owned);
        self.position = Position::Value;
        Ok(Some(FormEvent::Field { name: name.to_owned(), file_name }))
    }
}

/// The position of `needle`, which begins with a carriage return.
fn find(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    haystack.windows(needle.len()).position(|window| window[0] == b'\r' && window == needle)
}

/// A parameter of a header such as `form-data; name="a;b"`. Browsers percent-encode quotes instead of escaping them.
fn parameter<'a>(header: &'a str, wanted: &str) -> Option<&'a str> {
    let mut rest = header;
    loop {
        let (name, after_name) = rest.split_once(';')?.1.split_once('=')?;
        let value;
        (value, rest) = match after_name.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => after_name.split_at(after_name.find(';').unwrap_or(after_name.len())),
        };
        if name.trim().eq_ignore_ascii_case(wanted) {
            return Some(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type Field = (String, Option<String>, Vec<u8>);

    /// The fields of a body that arrives in pieces of this size; `None` if it does not end properly.
    fn parse(body: &[u8], piece_bytes: usize) -> Option<Vec<Field>> {
        let mut parser = FormParser::new("multipart/form-data; charset=utf-8; boundary=\"xy\"").unwrap();
        let (mut pieces, mut fields) = (body.chunks(piece_bytes), Vec::<Field>::new());
        loop {
            match parser.next_event().ok()? {
                None => parser.feed(pieces.next()?),
                Some(FormEvent::Field { name, file_name }) => fields.push((name, file_name, Vec::new())),
                Some(FormEvent::Data(data)) => fields.last_mut().unwrap().2.extend(data),
                Some(FormEvent::End) => return Some(fields),
            }
        }
    }

    proptest! {
        #[test]
        fn fields_do_not_depend_on_how_the_body_is_cut(file in "(\r\n|--|x|\r|z){0,30}", piece_bytes in 1..40_usize) {
            let body = format!(
                "preamble\r\n--xy\r\ncontent-disposition: form-data; name=key\r\n\r\n\r\n--xy\r\nContent-Type: a/b\r\n\
                 Content-Disposition: form-data; filename=\"a; name=b\"; name=\"file\"\r\n\r\n{file}\r\n--xy--\r\n"
            );
            let expected = vec![
                ("key".to_owned(), None, Vec::new()),
                ("file".to_owned(), Some("a; name=b".to_owned()), file.into_bytes()),
            ];
            prop_assert_eq!(parse(body.as_bytes(), piece_bytes), Some(expected));
        }

        #[test]
        fn any_body_is_parsed_or_refused(
            body in "(\r\n|--xy|--|content-disposition:|; name=|\"|é|a){0,30}",
            piece_bytes in 1..9_usize,
        ) {
            drop(parse(body.as_bytes(), piece_bytes));
        }
    }
}
