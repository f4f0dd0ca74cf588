//! Reads heads for a proxy, with the tolerance that nginx and HAProxy share.
//!
//! Beyond the strict readers, these accept several spaces in the first line, later minor versions, control characters in values,
//! every host of RFC 3986 and unknown expectations; in a response also a repeated length, or a length beside chunks. The caller
//! must write the first line and the framing headers anew, so that the next hop sees none of the ambiguity. No returned field
//! contains CR, LF or NUL.

use crate::head::{
    HEAD_BYTES_MAX, HEADERS_MAX, Header, Refusal, Request, Response, Rules, Said, bad, is_authority, name_of,
};
use memchr::{memchr, memchr3};

/// Room for the headers of a usual head, so that their list is allocated once.
const USUAL_HEADERS: usize = 24;

const NOT_HTTP: Refusal = bad("this is not HTTP");

impl<'h, 'b> Request<'h, 'b> {
    /// As [`read`](Self::read), for a proxy that writes the head anew. The headers are stored in `headers`.
    ///
    /// # Errors
    /// The status and reason with which to refuse the request.
    pub fn read_as_proxy(
        bytes: &'b [u8],
        headers: &'h mut Vec<Header<'b>>,
    ) -> Result<Option<(Self, usize)>, Refusal> {
        let mut lines = Lines { bytes, end: 0 };
        let Some(line) = lines.first()? else { return Ok(None) };
        let (method, target, is_modern) = request_line(line)?;
        if !lines.headers(headers)? {
            return Ok(None);
        }
        let said = Said::by(headers, Rules::ProxiedRequest)?;
        let destination = match target.starts_with('/') || (target == "*" && method == "OPTIONS") {
            true => (said.host, target),
            false => absolute_target(target).map(|(host, target)| (Some(host), target))?,
        };
        Ok(Some((Self::new(method, destination, is_modern, headers, &said)?, lines.end)))
    }
}

impl<'h, 'b> Response<'h, 'b> {
    /// As [`read`](Self::read), for a proxy that writes the head anew. The headers are stored in `headers`.
    ///
    /// # Errors
    /// If the bytes are no response, or one whose end is unknown.
    pub fn read_as_proxy(
        bytes: &'b [u8],
        headers: &'h mut Vec<Header<'b>>,
        to_head: bool,
    ) -> Result<Option<(Self, usize)>, Refusal> {
        let mut lines = Lines { bytes, end: 0 };
        let Some(line) = lines.first()? else { return Ok(None) };
        let (version, rest) = split_word(line);
        let (status, reason) = split_word(rest);
        let is_modern = parse_version(version)? >= (1, 1);
        if status.len() != 3 || !status.iter().all(u8::is_ascii_digit) {
            return Err(bad("the status is not three digits"));
        }
        let status = status.iter().fold(0, |status, digit| 10 * status + u16::from(digit - b'0'));
        let reason = str::from_utf8(reason).ok().filter(|reason| !reason.contains(char::is_control));
        if !lines.headers(headers)? {
            return Ok(None);
        }
        let said = Said::by(headers, Rules::ProxiedResponse)?;
        Ok(Some((
            Self::new((status, reason.unwrap_or_default()), is_modern, headers, &said, to_head),
            lines.end,
        )))
    }
}

/// The lines of a head.
struct Lines<'b> {
    bytes: &'b [u8],
    /// The offset after the last line that was returned.
    end: usize,
}

impl<'b> Lines<'b> {
    /// The next line without its end; `None` if it is incomplete.
    fn next(&mut self) -> Result<Option<&'b [u8]>, Refusal> {
        let rest = &self.bytes[self.end..];
        let length = memchr3(b'\r', b'\n', 0, rest).unwrap_or(rest.len());
        self.end += match rest[length..] {
            [b'\r', b'\n', ..] => length + 2,
            [b'\n', ..] => length + 1,
            [] | [b'\r'] if self.bytes.len() <= HEAD_BYTES_MAX => return Ok(None),
            [] | [b'\r'] => return Err(Refusal { status: 431, why: "the head is too long" }),
            _ => return Err(NOT_HTTP),
        };
        Ok(Some(&rest[..length]))
    }

    /// The first line that is not empty.
    fn first(&mut self) -> Result<Option<&'b [u8]>, Refusal> {
        loop {
            match self.next()? {
                Some([]) => {}
                line => return Ok(line),
            }
        }
    }

    /// Reads the header section into `headers`, and returns whether it is complete.
    fn headers(&mut self, headers: &mut Vec<Header<'b>>) -> Result<bool, Refusal> {
        headers.clear();
        headers.reserve(USUAL_HEADERS);
        while let Some(line) = self.next()? {
            if line.is_empty() {
                return Ok(true);
            }
            if headers.len() == HEADERS_MAX {
                return Err(Refusal { status: 431, why: "there are too many headers" });
            }
            headers.push(header(line).ok_or(bad("a header is malformed"))?);
        }
        Ok(false)
    }
}

fn header(line: &[u8]) -> Option<Header<'_>> {
    let colon = memchr(b':', line)?;
    let mut value = &line[colon + 1..];
    while let [b' ' | b'\t', rest @ ..] | [rest @ .., b' ' | b'\t'] = value {
        value = rest;
    }
    Some(Header { name: token(&line[..colon])?, value })
}

fn token(bytes: &[u8]) -> Option<&str> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-!#$%&'*+.^_`|~".contains(byte);
    str::from_utf8(bytes).ok().filter(|_| !bytes.is_empty() && bytes.iter().all(is_allowed))
}

/// The bytes before the first space, and those after the spaces there.
fn split_word(line: &[u8]) -> (&[u8], &[u8]) {
    let (word, rest) = line.split_at(line.iter().position(|byte| *byte == b' ').unwrap_or(line.len()));
    (word, &rest[rest.iter().take_while(|byte| **byte == b' ').count()..])
}

fn parse_version(word: &[u8]) -> Result<(u8, u8), Refusal> {
    match word.strip_prefix(b"HTTP/") {
        Some([major @ b'0'..=b'9', b'.', minor @ b'0'..=b'9']) => Ok((major - b'0', minor - b'0')),
        _ => Err(NOT_HTTP),
    }
}

/// The method, the target, and whether the client knows HTTP/1.1.
fn request_line(line: &[u8]) -> Result<(&str, &str, bool), Refusal> {
    let (method, rest) = split_word(line);
    let (target, version) = split_word(rest);
    let method = token(method).ok_or(NOT_HTTP)?;
    let target = str::from_utf8(target).ok().filter(|_| !target.iter().any(u8::is_ascii_control));
    match parse_version(version)? {
        (1, minor) => Ok((method, target.ok_or(bad("the target is malformed"))?, minor > 0)),
        _ => Err(Refusal { status: 505, why: "only HTTP/1.1 and HTTP/1.0 are spoken here" }),
    }
}

/// The host of `scheme://host/path?query`, and what follows it.
fn absolute_target(target: &str) -> Result<(&str, &str), Refusal> {
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    };
    let absolute = target.split_once("://").filter(|(scheme, _)| is_scheme(scheme));
    let (_, rest) = absolute.ok_or(bad("the target must be a path"))?;
    let (host, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let name = name_of(host);
    let is_ipv6 = name.starts_with('[') && name.ends_with(']');
    if name.is_empty() || !is_authority(host) || (name.contains(':') && !is_ipv6) {
        return Err(bad("the host in the target is malformed"));
    }
    Ok((host, if target.is_empty() { "/" } else { target }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::Framing;

    /// The host of an absolute target ends at the path or the query, and a URL in a query names no host.
    #[test]
    fn absolute_targets_are_split_after_the_host() {
        for (target, expected) in [
            ("http://x?a=/b", Some(("x", "/?a=/b"))),
            ("http://x:80?", Some(("x:80", "/?"))),
            ("HTTPS://[::1]:80/a?b=http://c/", Some(("[::1]:80", "/a?b=http://c/"))),
            ("http://x.", Some(("x.", "/"))),
            ("/a?b=http://c/", Some(("header", "/a?b=http://c/"))),
            ("a?b=http://c/", None),
            ("http://x#/b", None),
            ("http://u@x/", None),
            ("http://x:y/", None),
            ("http:///a", None),
        ] {
            let (head, mut headers) = (format!("GET {target} HTTP/1.1\r\nHost: header\r\n\r\n"), Vec::new());
            let read = Request::read_as_proxy(head.as_bytes(), &mut headers).ok().flatten();
            let found = read.map(|(request, _)| (request.host, request.origin_form()));
            assert_eq!(found, expected.map(|(host, target)| (host, target.into())), "{target}");
        }
    }

    /// A response with a length beside chunks is read by its chunks, and is the last on its connection.
    #[test]
    fn chunks_override_a_response_length() {
        let (head, mut headers) =
            (b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n", Vec::new());
        let (response, _) = Response::read_as_proxy(head, &mut headers, false).unwrap().unwrap();
        assert_eq!((response.framing, response.keeps_alive), (Framing::Chunked, false));
    }

    /// Heads are bounded in bytes and in headers.
    #[test]
    fn oversized_heads_are_refused() {
        let many = format!("GET / HTTP/1.1\r\n{}", "a: b\r\n".repeat(HEADERS_MAX + 1));
        for head in ["a".repeat(HEAD_BYTES_MAX + 1), "\n".repeat(HEAD_BYTES_MAX + 1), many] {
            let refusal = Request::read_as_proxy(head.as_bytes(), &mut Vec::new()).err();
            assert_eq!(refusal.map(|refusal| refusal.status), Some(431));
        }
    }
}
