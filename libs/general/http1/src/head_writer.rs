//! Writes the heads of requests and responses.

use http::StatusCode;

/// A head that is being appended to a buffer. Callers pass only text without line breaks.
#[derive(Debug)]
pub struct HeadWriter<'a>(&'a mut Vec<u8>);

impl<'a> HeadWriter<'a> {
    /// Writes the request line, for HTTP/1.1 if `is_modern` and otherwise for HTTP/1.0.
    pub fn start_request(method: &str, target: &str, is_modern: bool, out: &'a mut Vec<u8>) -> Self {
        let version = if is_modern { b" HTTP/1.1\r\n" } else { b" HTTP/1.0\r\n" };
        append_slices(out, &[method.as_bytes(), b" ", target.as_bytes(), version]);
        Self(out)
    }

    /// Writes the status line. `status` has three digits.
    pub fn start_response(status: u16, reason: &str, out: &'a mut Vec<u8>) -> Self {
        let digits = [100, 10, 1].map(|place| b"0123456789"[usize::from(status / place % 10)]);
        append_slices(out, &[b"HTTP/1.1 ", &digits, b" ", reason.as_bytes(), b"\r\n"]);
        Self(out)
    }

    /// Writes one header.
    pub fn header(&mut self, name: &str, value: impl AsRef<[u8]>) {
        append_slices(self.0, &[name.as_bytes(), b": ", value.as_ref(), b"\r\n"]);
    }

    /// Writes one header whose value lists `items` and then `last`.
    pub(crate) fn write_list_header<'i>(
        &mut self,
        name: &str,
        items: impl Iterator<Item = &'i [u8]>,
        last: &str,
    ) {
        append_slices(self.0, &[name.as_bytes(), b": "]);
        items.for_each(|item| append_slices(self.0, &[item, b", "]));
        append_slices(self.0, &[last.as_bytes(), b"\r\n"]);
    }

    /// Writes a response's `Connection` header, unless the client's version implies it.
    pub fn write_connection_header(&mut self, keeps_alive: bool, is_modern: bool) {
        match (keeps_alive, is_modern) {
            (true, true) => {}
            (true, false) => self.header("connection", "keep-alive"),
            (false, _) => self.header("connection", "close"),
        }
    }

    /// Ends the head, and returns the buffer for the body.
    pub fn end(self) -> &'a mut Vec<u8> {
        self.0.extend_from_slice(b"\r\n");
        self.0
    }
}

/// The standard reason phrase of `status`; empty if it has none.
pub fn reason_phrase(status: u16) -> &'static str {
    StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason()).unwrap_or_default()
}

pub(crate) fn append_slices(out: &mut Vec<u8>, parts: &[&[u8]]) {
    parts.iter().for_each(|part| out.extend_from_slice(part));
}
