//! Where a body ends. It is followed as it stands on the wire, so that it can be handed on without being copied.

use crate::head::{Framing, is_hop_by_hop};
use std::fmt;

/// What stands around the data of a chunked body is no longer, in bytes: chunks' extensions, and trailers.
const BESIDE_BYTES_MAX: usize = 16 << 10;

/// The most trailers that [`Body::reframe`] forwards; of more it forwards none.
const TRAILERS_MAX: usize = 32;

/// The bytes are no chunks, or such as others may read differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Broken;

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the body's chunks are broken")
    }
}

impl std::error::Error for Broken {}

/// The next bytes of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece {
    /// So many are data.
    Data(usize),
    /// So many say where data are.
    Beside(usize),
}

/// How much of a body has passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    at: At,
    /// The bytes around the data since the last data.
    beside: usize,
    is_chunked: bool,
    /// The trailer section so far, if [`Body::reframe`] is to forward it. At most [`BESIDE_BYTES_MAX`].
    trailers: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum At {
    Length(u64),
    Open,
    /// In a chunk's length, so far.
    Size {
        size: u64,
        digits: u8,
    },
    Extension(u64),
    SizeEnd(u64),
    Data(u64),
    DataEnd,
    DataEnded,
    /// At the beginning of a line behind the last chunk.
    Trailer,
    InTrailer,
    TrailerEnd,
    LastEnd,
    Done,
}

impl Body {
    /// One that has not begun.
    pub fn new(framing: Framing) -> Self {
        let at = match framing {
            Framing::Empty => At::Done,
            Framing::Length(length) => At::Length(length),
            Framing::Chunked => At::Size { size: 0, digits: 0 },
            Framing::UntilClose => At::Open,
        };
        Self { at, beside: 0, is_chunked: framing == Framing::Chunked, trailers: None }
    }

    /// Makes [`reframe`](Self::reframe) forward well-formed trailers, except those that describe framing or the connection.
    #[must_use]
    pub fn keeping_trailers(self) -> Self {
        Self { trailers: Some(Vec::new()), ..self }
    }

    /// Whether the body consists of chunks.
    pub fn is_chunked(&self) -> bool {
        self.is_chunked
    }

    /// Whether all of it has passed. One that ends with the connection never says so.
    pub fn is_done(&self) -> bool {
        self.at == At::Done
    }

    /// Whether the connection's end is the body's.
    pub fn ends_with_connection(&self) -> bool {
        self.at == At::Open
    }

    /// How many of the bytes belong to the body.
    ///
    /// # Errors
    /// Where they are no chunks.
    pub fn take(&mut self, bytes: &[u8]) -> Result<usize, Broken> {
        let mut taken = 0;
        while taken < bytes.len() && !self.is_done() {
            taken += match self.next(&bytes[taken..])? {
                Piece::Data(count) | Piece::Beside(count) => count,
            };
        }
        Ok(taken)
    }

    /// Adds the data among the bytes to `data`, without what says where data are. How many of the bytes belong to the body.
    ///
    /// # Errors
    /// Where they are no chunks.
    pub fn take_data(&mut self, bytes: &[u8], data: &mut Vec<u8>) -> Result<usize, Broken> {
        let mut taken = 0;
        while taken < bytes.len() && !self.is_done() {
            taken += match self.next(&bytes[taken..])? {
                Piece::Data(count) => {
                    data.extend_from_slice(&bytes[taken..taken + count]);
                    count
                }
                Piece::Beside(count) => count,
            };
        }
        Ok(taken)
    }

    /// Appends the body's part of `bytes` to `out` for the next hop, and returns the length of that part.
    ///
    /// Chunks are encoded anew from their data, without extensions and by default without trailers, so the next hop parses no
    /// framing that the sender wrote. The last chunk is written only when the whole body has proved valid.
    ///
    /// # Errors
    /// If the chunks are malformed.
    pub fn reframe(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, Broken> {
        if !self.is_chunked {
            return self.take_data(bytes, out);
        }
        let mut taken = 0;
        while taken < bytes.len() && !self.is_done() {
            let rest = &bytes[taken..];
            let is_in_trailers =
                matches!(self.at, At::Trailer | At::InTrailer | At::TrailerEnd | At::LastEnd);
            // Framing goes byte by byte, so that no piece spans the start of the trailers.
            let rest = if matches!(self.at, At::Data(_)) { rest } else { &rest[..1] };
            match self.next(rest)? {
                Piece::Data(count) => {
                    out.extend_from_slice(format!("{count:x}\r\n").as_bytes());
                    out.extend_from_slice(&rest[..count]);
                    out.extend_from_slice(b"\r\n");
                    taken += count;
                }
                Piece::Beside(count) => {
                    if let Some(trailers) = self.trailers.as_mut().filter(|_| is_in_trailers) {
                        trailers.extend_from_slice(rest);
                    }
                    taken += count;
                }
            }
            if self.is_done() {
                write_last_chunk(self.trailers.as_deref().unwrap_or_default(), out);
            }
        }
        Ok(taken)
    }

    /// What the first of the bytes are, of which there is at least one.
    ///
    /// # Errors
    /// Where they are no chunks.
    ///
    /// # Panics
    /// If the body is done.
    pub fn next(&mut self, bytes: &[u8]) -> Result<Piece, Broken> {
        let passes = |left: u64| left.min(bytes.len() as u64);
        match self.at {
            At::Length(left) => {
                let passing = passes(left);
                self.at = if passing == left { At::Done } else { At::Length(left - passing) };
                return Ok(Piece::Data(usize::try_from(passing).expect("no more than there are bytes")));
            }
            At::Open => return Ok(Piece::Data(bytes.len())),
            At::Data(left) => {
                let passing = passes(left);
                self.at = if passing == left { At::DataEnd } else { At::Data(left - passing) };
                self.beside = 0;
                return Ok(Piece::Data(usize::try_from(passing).expect("no more than there are bytes")));
            }
            At::Done => panic!("a body that is done has no next bytes"),
            _ => {}
        }
        let mut passed = 0;
        for &byte in bytes {
            if matches!(self.at, At::Data(_) | At::Done) {
                break;
            }
            self.at = self.after(byte)?;
            passed += 1;
        }
        self.beside += passed;
        if self.beside > BESIDE_BYTES_MAX { Err(Broken) } else { Ok(Piece::Beside(passed)) }
    }

    /// Where a byte beside the data leads.
    fn after(&self, byte: u8) -> Result<At, Broken> {
        let is_text = byte == b'\t' || (byte >= b' ' && byte != 0x7f);
        Ok(match (self.at, byte) {
            (At::Size { size, digits: digits @ ..16 }, byte) if byte.is_ascii_hexdigit() => {
                let digit = char::from(byte).to_digit(16).ok_or(Broken)?;
                At::Size { size: (size << 4) | u64::from(digit), digits: digits + 1 }
            }
            (At::Size { size, digits: 1.. }, b'\r') | (At::Extension(size), b'\r') => At::SizeEnd(size),
            (At::Size { size, digits: 1.. }, b';' | b' ' | b'\t') => At::Extension(size),
            (At::Extension(size), _) if is_text => At::Extension(size),
            (At::SizeEnd(0), b'\n') => At::Trailer,
            (At::SizeEnd(size), b'\n') => At::Data(size),
            (At::DataEnd, b'\r') => At::DataEnded,
            (At::DataEnded, b'\n') => At::Size { size: 0, digits: 0 },
            (At::Trailer, b'\r') => At::LastEnd,
            (At::Trailer | At::InTrailer, _) if is_text => At::InTrailer,
            (At::InTrailer, b'\r') => At::TrailerEnd,
            (At::TrailerEnd, b'\n') => At::Trailer,
            (At::LastEnd, b'\n') => At::Done,
            _ => return Err(Broken),
        })
    }
}

/// Appends the last chunk with the fields of the trailer section `trailers` that may be forwarded; with none if it is malformed.
fn write_last_chunk(trailers: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"0\r\n");
    let mut room = [httparse::EMPTY_HEADER; TRAILERS_MAX];
    if let Ok(httparse::Status::Complete((_, fields))) = httparse::parse_headers(trailers, &mut room) {
        let is_framing = |name: &str| is_hop_by_hop(name) || name.eq_ignore_ascii_case("content-length");
        for field in fields.iter().filter(|field| !is_framing(field.name)) {
            out.extend_from_slice(&[field.name.as_bytes(), b": ", field.value, b"\r\n"].concat());
        }
    }
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn data(wire: &[u8], step: usize) -> Result<(Vec<u8>, usize), Broken> {
        let (mut body, mut data, mut at) = (Body::new(Framing::Chunked), Vec::new(), 0);
        while !body.is_done() && at < wire.len() {
            at += body.take_data(&wire[at..wire.len().min(at + step)], &mut data)?;
        }
        Ok((data, at))
    }

    #[test]
    fn chunks_are_followed() {
        let wire = b"5;a=\"b\"\r\nhello\r\n00A\r\n, world!!!\r\n0\r\nx: y\r\n\r\nGET /";
        for step in 1..wire.len() {
            assert_eq!(data(wire, step), Ok((b"hello, world!!!".to_vec(), wire.len() - 5)), "{step}");
        }
        assert_eq!(Body::new(Framing::Chunked).take(wire), Ok(wire.len() - 5));
        let mut body = Body::new(Framing::Length(5));
        assert_eq!((body.take(b"abc"), body.take(b"defg"), body.is_done()), (Ok(3), Ok(2), true));
    }

    /// Reframed chunks have plain sizes and no extensions, and only harmless trailers where those are kept.
    #[test]
    fn chunks_are_encoded_anew() {
        let reframed = |mut body: Body, trailers: &str| {
            let (wire, mut out) =
                (format!("00A ;a=\"\r\n0123456789\r\n0;b\r\n{trailers}\r\nGET /"), Vec::new());
            assert_eq!(body.reframe(wire.as_bytes(), &mut out), Ok(wire.len() - 5));
            String::from_utf8(out).unwrap()
        };
        let (body, bare) = (Body::new(Framing::Chunked), "a\r\n0123456789\r\n0\r\n\r\n");
        assert_eq!(reframed(body.clone(), "x: y\r\n"), bare);
        let body = body.keeping_trailers();
        assert_eq!(reframed(body.clone(), "x: y\r\nGET / HTTP/1.1\r\n"), bare);
        assert_eq!(reframed(body, "Content-Length: 1\r\nx:y\r\n"), "a\r\n0123456789\r\n0\r\nx: y\r\n\r\n");
    }

    #[test]
    fn what_others_may_read_differently_is_refused() {
        let long = [&b"1;"[..], &[b'a'; BESIDE_BYTES_MAX]].concat();
        for wire in [
            &b"5\nhello\r\n0\r\n\r\n"[..],
            b"\r\n",
            b"-1\r\n",
            b"0x5\r\n",
            b"5\r\nhello0\r\n\r\n",
            b"00000000000000001\r\n",
            b"1;a\nb",
            b"0\r\na\n\r\n",
            b"0\r\n\n",
            &long,
        ] {
            assert_eq!(Body::new(Framing::Chunked).take(wire), Err(Broken), "{}", wire.escape_ascii());
        }
    }

    proptest! {
        /// Data come back whole whatever the chunks and the pieces in which they arrive.
        #[test]
        fn round_trip(chunks in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..40), 0..6), step in 1..50_usize) {
            let mut wire: Vec<u8> = chunks.iter().flat_map(|chunk| {
                [format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat()
            }).collect();
            wire.extend_from_slice(b"0\r\n\r\n");
            prop_assert_eq!(data(&wire, step), Ok((chunks.concat(), wire.len())));
        }

        #[test]
        fn any_bytes(wire in "[0-9a-f;\r\n ]{0,40}") {
            let taken = Body::new(Framing::Chunked).take(wire.as_bytes());
            prop_assert!(taken.is_err() || taken.is_ok_and(|taken| taken <= wire.len()));
        }
    }
}
