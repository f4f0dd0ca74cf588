//! Parses heads, strictly for a server or tolerantly for a proxy.
//!
//! A proxy has the tolerance that nginx and HAProxy share: several spaces in the first line, later minor versions, control
//! characters in values, every host of RFC 3986 and unknown expectations; in a response also a repeated length, or a length
//! beside chunks. It must write the first line and the framing headers anew, so that the next hop sees none of the ambiguity. No
//! returned field contains CR, LF or NUL.

use crate::head::{
    FramingAndConnectionHeaders, Header, HttpRejection, ParseMode, Request, Response, bad_request,
    is_valid_authority, is_valid_host, strip_port,
};
use memchr::{memchr, memchr3};

/// The longest head, in bytes.
pub const HEAD_BYTES_MAX: usize = 64 << 10;

/// The most headers of a head.
const HEADERS_MAX: usize = 128;

/// Room for the headers of a usual head, so that their list is allocated once.
const USUAL_HEADERS: usize = 24;

const NOT_HTTP: HttpRejection = bad_request("this is not HTTP");
const UNKNOWN_VERSION: HttpRejection =
    HttpRejection { status: 505, why: "only HTTP/1.1 and HTTP/1.0 are spoken here" };

/// Creates empty storage for parsed headers.
pub type HeaderSlots<'b> = Vec<Header<'b>>;

/// Creates empty storage for parsed headers.
pub fn empty_header_slots<'b>() -> HeaderSlots<'b> {
    Vec::new()
}

/// A head and its length in bytes; `None` if it is incomplete. The error says how to refuse a request.
type Parsed<T> = Result<Option<(T, usize)>, HttpRejection>;

impl<'h, 'b> Request<'h, 'b> {
    /// Parses the head that `bytes` begin with, strictly. Returns it with its length, or `None` if it is incomplete.
    pub fn read(bytes: &'b [u8], slots: &'h mut HeaderSlots<'b>) -> Parsed<Self> {
        Self::parse_request_head(bytes, slots, ParseMode::Strict)
    }

    /// As [`read`](Self::read), for a proxy that writes the head anew.
    pub fn read_as_proxy(bytes: &'b [u8], slots: &'h mut HeaderSlots<'b>) -> Parsed<Self> {
        Self::parse_request_head(bytes, slots, ParseMode::ProxiedRequest)
    }

    fn parse_request_head(
        bytes: &'b [u8],
        headers: &'h mut HeaderSlots<'b>,
        rules: ParseMode,
    ) -> Parsed<Self> {
        let mut lines = HeadLineReader { bytes, end: 0, is_strict: rules == ParseMode::Strict };
        let Some(line) = lines.read_start_line()? else { return Ok(None) };
        let (method, target, is_modern) = parse_request_line(line, lines.is_strict)?;
        if !lines.read_headers(headers)? {
            return Ok(None);
        }
        let control = FramingAndConnectionHeaders::parse(headers, rules)?;
        let destination = match target.starts_with('/') || (target == "*" && method == "OPTIONS") {
            true => (control.host, target),
            false => {
                split_absolute_target(target, lines.is_strict).map(|(host, target)| (Some(host), target))?
            }
        };
        Ok(Some((Self::new(method, destination, is_modern, headers, &control)?, lines.end)))
    }
}

impl<'h, 'b> Response<'h, 'b> {
    /// As [`Request::read`]. `to_head` says that the response answers a `HEAD`, and so has no body.
    pub fn read(bytes: &'b [u8], slots: &'h mut HeaderSlots<'b>, to_head: bool) -> Parsed<Self> {
        Self::parse_response_head(bytes, slots, to_head, ParseMode::Strict)
    }

    /// As [`read`](Self::read), for a proxy that writes the head anew.
    pub fn read_as_proxy(bytes: &'b [u8], slots: &'h mut HeaderSlots<'b>, to_head: bool) -> Parsed<Self> {
        Self::parse_response_head(bytes, slots, to_head, ParseMode::ProxiedResponse)
    }

    fn parse_response_head(
        bytes: &'b [u8],
        headers: &'h mut HeaderSlots<'b>,
        to_head: bool,
        rules: ParseMode,
    ) -> Parsed<Self> {
        let mut lines = HeadLineReader { bytes, end: 0, is_strict: rules == ParseMode::Strict };
        let Some(line) = lines.read_start_line()? else { return Ok(None) };
        let (version, rest) = split_word(line);
        let (status, reason) = split_word(rest);
        let is_modern = parse_version(version, lines.is_strict)? >= (1, 1);
        if status.len() != 3 || !status.iter().all(u8::is_ascii_digit) {
            return Err(bad_request("the status is not three digits"));
        }
        let status = status.iter().fold(0, |status, digit| 10 * status + u16::from(digit - b'0'));
        let reason = str::from_utf8(reason).ok().filter(|reason| !reason.contains(char::is_control));
        if !lines.read_headers(headers)? {
            return Ok(None);
        }
        let control = FramingAndConnectionHeaders::parse(headers, rules)?;
        let response = Self::new((status, reason.unwrap_or_default()), is_modern, headers, &control, to_head);
        Ok(Some((response, lines.end)))
    }
}

/// The fields of a complete trailer section; `None` if one is malformed.
pub(crate) fn parse_trailers(section: &[u8]) -> Option<Vec<Header<'_>>> {
    let mut fields = Vec::new();
    HeadLineReader { bytes: section, end: 0, is_strict: true }
        .read_headers(&mut fields)
        .ok()?
        .then_some(fields)
}

/// The lines of a head.
struct HeadLineReader<'b> {
    bytes: &'b [u8],
    /// The offset after the last line that was returned.
    end: usize,
    /// Whether control characters other than tabs are refused.
    is_strict: bool,
}

impl<'b> HeadLineReader<'b> {
    /// The next line without its end; `None` if it is incomplete.
    fn next(&mut self) -> Result<Option<&'b [u8]>, HttpRejection> {
        let rest = &self.bytes[self.end..];
        let length = memchr3(b'\r', b'\n', 0, rest).unwrap_or(rest.len());
        // This does not wait for the line's end, so a TLS handshake on a plain port fails at once.
        if self.is_strict && has_control_byte(&rest[..length]) {
            return Err(NOT_HTTP);
        }
        self.end += match rest[length..] {
            [b'\r', b'\n', ..] => length + 2,
            [b'\n', ..] => length + 1,
            [] | [b'\r'] if self.bytes.len() <= HEAD_BYTES_MAX => return Ok(None),
            [] | [b'\r'] => return Err(HttpRejection { status: 431, why: "the head is too long" }),
            _ => return Err(NOT_HTTP),
        };
        Ok(Some(&rest[..length]))
    }

    /// The first line that is not empty.
    fn read_start_line(&mut self) -> Result<Option<&'b [u8]>, HttpRejection> {
        loop {
            match self.next()? {
                Some([]) => {}
                line => return Ok(line),
            }
        }
    }

    /// Reads the header section into `headers`, and returns whether it is complete.
    fn read_headers(&mut self, headers: &mut Vec<Header<'b>>) -> Result<bool, HttpRejection> {
        headers.clear();
        headers.reserve(USUAL_HEADERS);
        while let Some(line) = self.next()? {
            if line.is_empty() {
                return Ok(true);
            }
            if headers.len() == HEADERS_MAX {
                return Err(HttpRejection { status: 431, why: "there are too many headers" });
            }
            let malformed = if self.is_strict { NOT_HTTP } else { bad_request("a header is malformed") };
            headers.push(parse_header(line).ok_or(malformed)?);
        }
        Ok(false)
    }
}

/// Has no early exit, so that the compiler vectorizes it.
fn has_control_byte(line: &[u8]) -> bool {
    line.iter().fold(false, |found, byte| found | (byte.is_ascii_control() & (*byte != b'\t')))
}

fn parse_header(line: &[u8]) -> Option<Header<'_>> {
    let colon = memchr(b':', line)?;
    let mut value = &line[colon + 1..];
    while let [b' ' | b'\t', rest @ ..] | [rest @ .., b' ' | b'\t'] = value {
        value = rest;
    }
    Some(Header { name: parse_token(&line[..colon])?, value })
}

fn parse_token(bytes: &[u8]) -> Option<&str> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-!#$%&'*+.^_`|~".contains(byte);
    str::from_utf8(bytes).ok().filter(|_| !bytes.is_empty() && bytes.iter().all(is_allowed))
}

/// The bytes before the first space, and those after the spaces there.
fn split_word(line: &[u8]) -> (&[u8], &[u8]) {
    let (word, rest) = line.split_at(line.iter().position(|byte| *byte == b' ').unwrap_or(line.len()));
    (word, &rest[rest.iter().take_while(|byte| **byte == b' ').count()..])
}

fn parse_version(word: &[u8], is_strict: bool) -> Result<(u8, u8), HttpRejection> {
    match word.strip_prefix(b"HTTP/") {
        version if is_strict && !matches!(version, Some(b"1.0" | b"1.1")) => Err(UNKNOWN_VERSION),
        Some([major @ b'0'..=b'9', b'.', minor @ b'0'..=b'9']) => Ok((major - b'0', minor - b'0')),
        _ => Err(NOT_HTTP),
    }
}

/// The method, the target, and whether the client knows HTTP/1.1.
fn parse_request_line(line: &[u8], is_strict: bool) -> Result<(&str, &str, bool), HttpRejection> {
    let (method, rest) = split_word(line);
    let (target, version) = split_word(rest);
    if is_strict && line.len() != method.len() + target.len() + version.len() + 2 {
        return Err(NOT_HTTP);
    }
    let method = parse_token(method).ok_or(NOT_HTTP)?;
    let target = str::from_utf8(target).ok().filter(|_| !target.iter().any(u8::is_ascii_control));
    match parse_version(version, is_strict)? {
        (1, minor) => Ok((method, target.ok_or(bad_request("the target is malformed"))?, minor > 0)),
        _ => Err(UNKNOWN_VERSION),
    }
}

/// The host of `scheme://host/path?query`, and what follows it.
fn split_absolute_target(target: &str, is_strict: bool) -> Result<(&str, &str), HttpRejection> {
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    };
    let absolute = target.split_once("://").filter(|(scheme, _)| is_strict || is_scheme(scheme));
    let (_, rest) = absolute.ok_or(bad_request("the target must be a path"))?;
    let (host, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let name = strip_port(host);
    let is_ipv6 = name.starts_with('[') && name.ends_with(']');
    let is_valid = match is_strict {
        true => is_valid_host(host) && !target.starts_with('?'),
        false => !name.is_empty() && is_valid_authority(host) && (is_ipv6 || !name.contains(':')),
    };
    if !is_valid {
        return Err(bad_request("the host in the target is malformed"));
    }
    Ok((host, if target.is_empty() { "/" } else { target }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::Framing;
    use proptest::prelude::*;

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

    fn status(head: &str) -> Option<u16> {
        let mut room = empty_header_slots();
        Request::read(head.as_bytes(), &mut room).err().map(|refusal| refusal.status)
    }

    #[test]
    fn requests_are_read() {
        let head = "GET http://a:80/b?c HTTP/1.1\r\nHost: x\r\nConnection: Upgrade, keep-alive\r\nUpgrade: websocket\r\n\r\nrest";
        let mut room = empty_header_slots();
        let (request, end) = Request::read(head.as_bytes(), &mut room).unwrap().unwrap();
        assert_eq!((request.method, request.host, request.target), ("GET", "a:80", "/b?c"));
        assert!(request.upgrades && request.keeps_alive && request.framing == Framing::Empty);
        assert_eq!((&head[end..], request.header("UPGRADE")), ("rest", Some(&b"websocket"[..])));
        let old = "GET / HTTP/1.0\r\n\r\n";
        assert!(!Request::read(old.as_bytes(), &mut empty_header_slots()).unwrap().unwrap().0.keeps_alive);
        assert!(
            Request::read(b"GET / HTTP/1.1\r\nHost: a\r\n", &mut empty_header_slots()).unwrap().is_none()
        );
    }

    /// A message that two parsers could interpret differently is rejected.
    #[test]
    fn nothing_is_smuggled() {
        for (headers, refusal) in [
            ("Content-Length: 1\r\nContent-Length: 1", 400),
            ("Content-Length: 1, 1", 400),
            ("Content-Length: +1", 400),
            ("Content-Length: 99999999999999999999", 400),
            ("Content-Length: 1\r\nTransfer-Encoding: chunked", 400),
            ("Transfer-Encoding: chunked\r\nContent-Length: 1", 400),
            ("Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked", 400),
            ("Transfer-Encoding: gzip, chunked", 501),
            ("Transfer-Encoding: xchunked", 501),
            ("Transfer-Encoding : chunked", 400),
            ("X: a\r\n b", 400),
            ("Host: b", 400),
            ("Expect: more", 417),
        ] {
            assert_eq!(
                status(&format!("POST / HTTP/1.1\r\nHost: a\r\n{headers}\r\n\r\n")),
                Some(refusal),
                "{headers}"
            );
        }
        for (head, refusal) in [
            ("GET / HTTP/1.1\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost: a b\r\n\r\n", 400),
            ("GET a HTTP/1.1\r\nHost: a\r\n\r\n", 400),
            ("GET http://b@a/ HTTP/1.1\r\nHost: a\r\n\r\n", 400),
            ("CONNECT a:1 HTTP/1.1\r\nHost: a\r\n\r\n", 400),
            ("POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n", 400),
            ("GET / HTTP/2.0\r\n\r\n", 505),
            ("\x16\x03\x01", 400),
        ] {
            assert_eq!(status(head), Some(refusal), "{head}");
        }
        assert_eq!(status(&format!("GET /{} HTTP/1.1\r\n", "a".repeat(HEAD_BYTES_MAX))), Some(431));
        assert_eq!(status(&format!("GET / HTTP/1.1\r\n{}", "a: b\r\n".repeat(HEADERS_MAX + 1))), Some(431));
    }

    #[test]
    fn responses_end_where_they_say() {
        let framing = |head: &str, to_head| {
            Response::read(head.as_bytes(), &mut empty_header_slots(), to_head)
                .map(|read| read.unwrap().0.framing)
        };
        assert_eq!(framing("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n", false), Ok(Framing::Length(5)));
        assert_eq!(framing("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n", true), Ok(Framing::Empty));
        assert_eq!(
            framing("HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n", false),
            Ok(Framing::Empty)
        );
        assert_eq!(
            framing("HTTP/1.1 200\r\nTransfer-Encoding: chunked\r\n\r\n", false),
            Ok(Framing::Chunked)
        );
        assert_eq!(framing("HTTP/1.0 200 OK\r\n\r\n", false), Ok(Framing::UntilClose));
        assert!(
            framing("HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n", false)
                .is_err()
        );
    }

    proptest! {
        /// The strict parser accepts the syntax that httparse accepts, and finds the same fields and the same end.
        #[test]
        fn strict_syntax_matches_httparse(
            head in "\n?[G(]?ET {1,2}/[a\t\x7fé]? {1,2}HTTP/1.[012]\r?\n([a: ]?b: ?[c \t\x01\x7fé]{0,2}\r?\n){0,2}\r?\n",
        ) {
            let mut room = [httparse::EMPTY_HEADER; 4];
            let mut reference = httparse::Request::new(&mut room);
            let expected = reference.parse(head.as_bytes()).ok().map(httparse::Status::unwrap);
            let (mut lines, mut headers) = (HeadLineReader { bytes: head.as_bytes(), end: 0, is_strict: true }, empty_header_slots());
            let line = lines.read_start_line().and_then(|line| parse_request_line(line.unwrap(), true));
            let is_complete = line.is_ok() && lines.read_headers(&mut headers) == Ok(true);
            prop_assert_eq!(is_complete.then_some(lines.end), expected);
            prop_assert!(!is_complete || (headers == reference.headers && Some(line?.1) == reference.path));
        }

        /// Any input parses as a head, is incomplete, or is rejected; the result does not depend on how reads split it.
        #[test]
        fn any_bytes(parts in prop::collection::vec(
            "(GET|POST) /a? HTTP/1.[01]\r\n|Host: a\r\n|Content-Length: [0-9]{1,3}\r\n|Transfer-Encoding: chunked\r\n|\r\n|\n|.{0,9}", 0..8,
        ), cut in any::<prop::sample::Index>()) {
            let text = parts.concat();
            let mut room = empty_header_slots();
            if let Ok(Some((_, end))) = Request::read(text.as_bytes(), &mut room) {
                let cut = cut.index(end);
                prop_assert!(Request::read(&text.as_bytes()[..cut], &mut empty_header_slots()).is_ok_and(|read| read.is_none()));
            }
            drop(Response::read(text.as_bytes(), &mut empty_header_slots(), false));
        }
    }
}
