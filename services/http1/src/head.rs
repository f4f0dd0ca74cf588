//! The heads of requests and responses: what they ask, and how long the bodies are that follow.

use httparse::Status;
use std::borrow::Cow;
use std::fmt;
use std::mem::MaybeUninit;

/// The longest head, in bytes.
pub const HEAD_BYTES_MAX: usize = 64 << 10;

/// The most headers of a head.
pub(crate) const HEADERS_MAX: usize = 128;

/// The largest length of a chunk or of a forwarded body. Readers with signed lengths would take more for a negative number.
pub(crate) const LENGTH_MAX: u64 = i64::MAX.unsigned_abs();

/// A header as it was sent.
pub type Header<'b> = httparse::Header<'b>;

/// Room for a head's headers.
pub type Slots<'b> = [MaybeUninit<Header<'b>>; HEADERS_MAX];

/// Room for a head's headers.
pub fn slots<'b>() -> Slots<'b> {
    [const { MaybeUninit::uninit() }; HEADERS_MAX]
}

/// Why a request is not taken: what to answer before the connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The status.
    pub status: u16,
    /// For people.
    pub why: &'static str,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.why)
    }
}

impl std::error::Error for Refusal {}

pub(crate) const fn bad(why: &'static str) -> Refusal {
    Refusal { status: 400, why }
}

/// How a message says where its body ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// There is none.
    Empty,
    /// After so many bytes, at least one.
    Length(u64),
    /// With the last of its chunks.
    Chunked,
    /// With the connection.
    UntilClose,
}

/// A request's head.
#[derive(Debug)]
pub struct Request<'h, 'b> {
    /// As it was sent: letter case matters.
    pub method: &'b str,
    /// The path with its query; `*` where the server as a whole is asked. After [`read_as_proxy`](Self::read_as_proxy) the path
    /// may be empty: see [`origin_form`](Self::origin_form).
    pub target: &'b str,
    /// Whom it asks, as `host` or `host:port`; empty where an old client does not say.
    pub host: &'b str,
    /// Whether its sender knows HTTP/1.1.
    pub is_modern: bool,
    /// All headers, in their order.
    pub headers: &'h [Header<'b>],
    /// How long its body is.
    pub framing: Framing,
    /// Whether another request may follow on the connection.
    pub keeps_alive: bool,
    /// Whether it asks to go on in another protocol.
    pub upgrades: bool,
    /// Whether its sender waits for leave to send the body.
    pub expects_leave: bool,
}

/// A response's head.
#[derive(Debug)]
pub struct Response<'h, 'b> {
    /// The status.
    pub status: u16,
    /// What stands behind the status.
    pub reason: &'b str,
    /// All headers, in their order.
    pub headers: &'h [Header<'b>],
    /// How long its body is.
    pub framing: Framing,
    /// Whether another response may follow on the connection.
    pub keeps_alive: bool,
}

/// Which headers a reader checks, and how strictly.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rules {
    Strict,
    ProxiedRequest,
    ProxiedResponse,
}

/// What the headers say of the message's end, and of the connection.
#[derive(Default)]
pub(crate) struct Said<'b> {
    pub(crate) host: Option<&'b str>,
    length: Option<u64>,
    is_chunked: bool,
    closes: bool,
    keeps_alive: bool,
    upgrades: bool,
    has_upgrade: bool,
    expects_leave: bool,
}

impl<'b> Said<'b> {
    pub(crate) fn by(headers: &[Header<'b>], rules: Rules) -> Result<Self, Refusal> {
        let (mut said, is_strict) = (Self::default(), rules == Rules::Strict);
        let is_proxied_response = rules == Rules::ProxiedResponse;
        for Header { name, value } in headers {
            match name.len() {
                4 if name.eq_ignore_ascii_case("host") && !is_proxied_response => {
                    let host = std::str::from_utf8(value).map_err(|_| bad("host is not text"))?;
                    if said.host.replace(host).is_some() {
                        return Err(bad("host is given twice"));
                    }
                    if !(if is_strict { is_host(host) } else { is_authority(host) }) {
                        return Err(bad("host is none"));
                    }
                }
                6 if name.eq_ignore_ascii_case("expect") => {
                    if value.eq_ignore_ascii_case(b"100-continue") {
                        said.expects_leave = true;
                    } else if is_strict {
                        return Err(Refusal { status: 417, why: "only 100-continue can be expected" });
                    }
                }
                7 if name.eq_ignore_ascii_case("upgrade") => said.has_upgrade = true,
                10 if name.eq_ignore_ascii_case("connection") => {
                    for word in value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
                        said.closes |= word.eq_ignore_ascii_case(b"close");
                        said.keeps_alive |= word.eq_ignore_ascii_case(b"keep-alive");
                        said.upgrades |= word.eq_ignore_ascii_case(b"upgrade");
                    }
                }
                14 if name.eq_ignore_ascii_case("content-length") => {
                    let length = length(value).filter(|length| is_strict || *length <= LENGTH_MAX);
                    let length = length.ok_or(bad("content-length is not a number"))?;
                    if said
                        .length
                        .replace(length)
                        .is_some_and(|first| first != length || !is_proxied_response)
                    {
                        return Err(bad("content-length is given twice"));
                    }
                }
                17 if name.eq_ignore_ascii_case("transfer-encoding") => {
                    if said.is_chunked {
                        return Err(bad("transfer-encoding is given twice"));
                    }
                    if !value.eq_ignore_ascii_case(b"chunked") {
                        return Err(Refusal {
                            status: 501,
                            why: "no transfer-encoding but chunked is known",
                        });
                    }
                    said.is_chunked = true;
                }
                _ => {}
            }
        }
        if said.is_chunked && said.length.is_some() {
            if !is_proxied_response {
                return Err(bad("a body has a length or chunks, not both"));
            }
            // The chunks count (RFC 9112, 6.3), but the sender may see the end elsewhere.
            said.closes = true;
        }
        Ok(said)
    }

    fn keeps_alive(&self, is_modern: bool) -> bool {
        !self.closes && (is_modern || self.keeps_alive)
    }
}

/// Digits alone: signs, spaces and lists would be read differently by others.
fn length(value: &[u8]) -> Option<u64> {
    let is_number = !value.is_empty() && value.iter().all(u8::is_ascii_digit);
    std::str::from_utf8(value).ok().filter(|_| is_number)?.parse().ok()
}

fn refused(error: httparse::Error) -> Refusal {
    match error {
        httparse::Error::TooManyHeaders => Refusal { status: 431, why: "there are too many headers" },
        httparse::Error::Version => {
            Refusal { status: 505, why: "only HTTP/1.1 and HTTP/1.0 are spoken here" }
        }
        _ => bad("this is not HTTP"),
    }
}

impl<'h, 'b> Request<'h, 'b> {
    /// The head that `bytes` begin with, and how long it is; `None` where more must come.
    ///
    /// # Errors
    /// What to answer to something else.
    pub fn read(bytes: &'b [u8], slots: &'h mut Slots<'b>) -> Result<Option<(Self, usize)>, Refusal> {
        let mut read = httparse::Request::new(&mut []);
        let Status::Complete(end) = read.parse_with_uninit_headers(bytes, slots).map_err(refused)? else {
            return match bytes.len() > HEAD_BYTES_MAX {
                true => Err(Refusal { status: 431, why: "the head is too long" }),
                false => Ok(None),
            };
        };
        let httparse::Request { method: Some(method), path: Some(path), version: Some(version), headers } =
            read
        else {
            return Err(bad("this is not HTTP"));
        };
        let (said, is_modern) = (Said::by(headers, Rules::Strict)?, version == 1);
        let (host, target) = match path.split_once("://") {
            _ if path.starts_with('/') || (path == "*" && method == "OPTIONS") => (said.host, path),
            Some((_, rest)) => {
                let slash = rest.find('/').unwrap_or(rest.len());
                let (host, target) = rest.split_at(slash);
                if !is_host(host) {
                    return Err(bad("the host in the target is malformed"));
                }
                (Some(host), if target.is_empty() { "/" } else { target })
            }
            None => return Err(bad("the target must be a path")),
        };
        Ok(Some((Self::new(method, (host, target), is_modern, headers, &said)?, end)))
    }

    pub(crate) fn new(
        method: &'b str,
        (host, target): (Option<&'b str>, &'b str),
        is_modern: bool,
        headers: &'h [Header<'b>],
        said: &Said<'b>,
    ) -> Result<Self, Refusal> {
        if is_modern && said.host.is_none() {
            return Err(bad("host is missing"));
        }
        if said.is_chunked && !is_modern {
            return Err(bad("HTTP/1.0 has no chunks"));
        }
        let framing = match said.length {
            _ if said.is_chunked => Framing::Chunked,
            None | Some(0) => Framing::Empty,
            Some(length) => Framing::Length(length),
        };
        Ok(Self {
            method,
            target,
            host: host.unwrap_or_default(),
            is_modern,
            headers,
            framing,
            keeps_alive: said.keeps_alive(is_modern),
            upgrades: said.upgrades && said.has_upgrade,
            expects_leave: said.expects_leave && is_modern && framing != Framing::Empty,
        })
    }

    /// The target to send to a server: an empty path, as in `http://host?query`, becomes `/`.
    pub fn origin_form(&self) -> Cow<'b, str> {
        match self.target.starts_with('?') {
            true => Cow::Owned(format!("/{}", self.target)),
            false => Cow::Borrowed(self.target),
        }
    }

    /// All values of a header, in the order of its lines.
    pub fn headers_of(&self, name: &str) -> impl Iterator<Item = &'b [u8]> {
        let lines = self.headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
        lines.map(|header| header.value)
    }

    /// A header's value; the first, where there are several.
    pub fn header(&self, name: &str) -> Option<&'b [u8]> {
        value(self.headers, name)
    }
}

impl<'h, 'b> Response<'h, 'b> {
    /// The head that `bytes` begin with, and how long it is; `None` where more must come. `to_head` says that it answers a
    /// `HEAD`, and has no body whatever it says.
    ///
    /// # Errors
    /// Where it is none, or one whose end others may see elsewhere.
    pub fn read(
        bytes: &'b [u8],
        slots: &'h mut Slots<'b>,
        to_head: bool,
    ) -> Result<Option<(Self, usize)>, Refusal> {
        let mut read = httparse::Response::new(&mut []);
        let parsed =
            httparse::ParserConfig::default().parse_response_with_uninit_headers(&mut read, bytes, slots);
        let Status::Complete(end) = parsed.map_err(refused)? else {
            return match bytes.len() > HEAD_BYTES_MAX {
                true => Err(Refusal { status: 502, why: "the head is too long" }),
                false => Ok(None),
            };
        };
        let httparse::Response { version: Some(version), code: Some(status), reason, headers } = read else {
            return Err(bad("this is not HTTP"));
        };
        let said = Said::by(headers, Rules::Strict)?;
        Ok(Some((
            Self::new((status, reason.unwrap_or_default()), version == 1, headers, &said, to_head),
            end,
        )))
    }

    pub(crate) fn new(
        (status, reason): (u16, &'b str),
        is_modern: bool,
        headers: &'h [Header<'b>],
        said: &Said<'b>,
        to_head: bool,
    ) -> Self {
        let framing = match said.length {
            _ if to_head || matches!(status, 100..=199 | 204 | 304) => Framing::Empty,
            _ if said.is_chunked => Framing::Chunked,
            Some(0) => Framing::Empty,
            Some(length) => Framing::Length(length),
            None => Framing::UntilClose,
        };
        // HTTP/1.0 has no chunks, so its sender may see the end elsewhere (RFC 9112, 6.1).
        let is_end_certain = framing != Framing::UntilClose && (is_modern || !said.is_chunked);
        let keeps_alive = said.keeps_alive(is_modern) && is_end_certain;
        Self { status, reason, headers, framing, keeps_alive }
    }

    /// A header's value; the first, where there are several.
    pub fn header(&self, name: &str) -> Option<&'b [u8]> {
        value(self.headers, name)
    }

    /// The length that the head announces, also where no body follows it, as after `HEAD`.
    pub fn content_length(&self) -> Option<u64> {
        length(self.header("content-length")?)
    }
}

fn value<'b>(headers: &[Header<'b>], name: &str) -> Option<&'b [u8]> {
    headers.iter().find(|header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value)
}

/// Whether `host` has only the characters of a name or an address with a port.
pub fn is_host(host: &str) -> bool {
    host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:[]%".contains(&byte))
}

/// Whether `host` has only the characters that RFC 3986 allows in a host with a port.
pub(crate) fn is_authority(host: &str) -> bool {
    host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:[]%!$&'()*+,;=".contains(&byte))
}

/// A `host` without its port.
pub fn name_of(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

/// Whether a header is about the connection, and not for whoever is behind it. Beside these, `connection` can name more.
pub fn is_hop_by_hop(name: &str) -> bool {
    match name.len() {
        2 => name.eq_ignore_ascii_case("te"),
        7 => name.eq_ignore_ascii_case("trailer") || name.eq_ignore_ascii_case("upgrade"),
        10 => name.eq_ignore_ascii_case("connection") || name.eq_ignore_ascii_case("keep-alive"),
        16 => name.eq_ignore_ascii_case("proxy-connection"),
        17 => name.eq_ignore_ascii_case("transfer-encoding"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn status(head: &str) -> Option<u16> {
        let mut room = slots();
        Request::read(head.as_bytes(), &mut room).err().map(|refusal| refusal.status)
    }

    #[test]
    fn requests_are_read() {
        let head = "GET http://a:80/b?c HTTP/1.1\r\nHost: x\r\nConnection: Upgrade, keep-alive\r\nUpgrade: websocket\r\n\r\nrest";
        let mut room = slots();
        let (request, end) = Request::read(head.as_bytes(), &mut room).unwrap().unwrap();
        assert_eq!((request.method, request.host, request.target), ("GET", "a:80", "/b?c"));
        assert!(request.upgrades && request.keeps_alive && request.framing == Framing::Empty);
        assert_eq!((&head[end..], request.header("UPGRADE")), ("rest", Some(&b"websocket"[..])));
        let old = "GET / HTTP/1.0\r\n\r\n";
        assert!(!Request::read(old.as_bytes(), &mut slots()).unwrap().unwrap().0.keeps_alive);
        assert!(Request::read(b"GET / HTTP/1.1\r\nHost: a\r\n", &mut slots()).unwrap().is_none());
    }

    /// What two readers could take for different messages is refused.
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
            Response::read(head.as_bytes(), &mut slots(), to_head).map(|read| read.unwrap().0.framing)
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
        /// Any bytes are a head, the beginning of one, or refused; and a head is read alike however it arrives.
        #[test]
        fn any_bytes(parts in prop::collection::vec(
            "(GET|POST) /a? HTTP/1.[01]\r\n|Host: a\r\n|Content-Length: [0-9]{1,3}\r\n|Transfer-Encoding: chunked\r\n|\r\n|\n|.{0,9}", 0..8,
        ), cut in any::<prop::sample::Index>()) {
            let text = parts.concat();
            let mut room = slots();
            if let Ok(Some((_, end))) = Request::read(text.as_bytes(), &mut room) {
                let cut = cut.index(end);
                prop_assert!(Request::read(&text.as_bytes()[..cut], &mut slots()).is_ok_and(|read| read.is_none()));
            }
            drop(Response::read(text.as_bytes(), &mut slots(), false));
        }
    }
}
