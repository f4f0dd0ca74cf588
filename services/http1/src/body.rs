//! Finds the end of a body in its wire format, so that it can be forwarded without copying.

use crate::head::{Framing, Header, LENGTH_MAX};
use crate::headers::HeaderFilter;
use crate::parser::parse_trailers;
use std::fmt;

/// The most framing bytes around a chunk's data: extensions and trailers.
const BESIDE_BYTES_MAX: usize = 16 << 10;

/// The most trailers that a [`Body`] keeps; of more it keeps none.
const TRAILERS_MAX: usize = 32;

/// The chunked encoding is malformed or ambiguous.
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
    /// This many bytes of data.
    Data(usize),
    /// This many bytes of framing.
    Beside(usize),
}

/// Decodes a body's framing incrementally.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    at: At,
    /// The bytes around the data since the last data.
    beside: usize,
    is_chunked: bool,
    /// See [`of_response`](Self::of_response).
    is_response: bool,
    /// A response's trailer section so far. At most [`BESIDE_BYTES_MAX`].
    trailers: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum At {
    Length(u64),
    Open,
    SizeStart,
    /// In a chunk's length, so far.
    Size(u64),
    /// In white space after the length, which only an extension or the line's end may follow.
    AfterSize(u64),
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
    /// A decoder at the start of a body.
    pub fn new(framing: Framing) -> Self {
        let at = match framing {
            Framing::Empty => At::Done,
            Framing::Length(length) => At::Length(length),
            Framing::Chunked => At::SizeStart,
            Framing::UntilClose => At::Open,
        };
        Self {
            at,
            beside: 0,
            is_chunked: framing == Framing::Chunked,
            is_response: false,
            trailers: Vec::new(),
        }
    }

    /// A response's body. It keeps its trailers, and accepts a line feed without a carriage return after data and in the trailer
    /// section, but never after a size. A request is stricter: its end must be where any proxy in front has seen it.
    pub(crate) fn of_response(framing: Framing) -> Self {
        Self { is_response: true, ..Self::new(framing) }
    }

    /// Whether more than the final empty line was kept of the trailer section.
    pub(crate) fn has_trailers(&self) -> bool {
        self.trailers.len() > 2
    }

    /// The kept trailers of a complete body, except those that describe framing or the connection; none if one is malformed.
    pub(crate) fn trailers(&self) -> Vec<Header<'_>> {
        let fields = parse_trailers(&self.trailers).filter(|fields| fields.len() <= TRAILERS_MAX);
        let mut fields = fields.unwrap_or_default();
        fields.retain(|field| HeaderFilter::default().is_end_to_end(field.name));
        fields
    }

    /// Whether the body consists of chunks.
    pub(crate) fn is_chunked(&self) -> bool {
        self.is_chunked
    }

    /// Whether the body is complete. Never true for a body that ends with the connection.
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
    /// If the chunks are malformed.
    pub fn take(&mut self, bytes: &[u8]) -> Result<usize, Broken> {
        self.take_with(bytes, |_| {})
    }

    /// Appends the decoded data to `data`, and returns how many of the bytes belong to the body.
    ///
    /// # Errors
    /// If the chunks are malformed.
    pub fn take_data(&mut self, bytes: &[u8], data: &mut Vec<u8>) -> Result<usize, Broken> {
        self.take_with(bytes, |piece| data.extend_from_slice(piece))
    }

    fn take_with(&mut self, bytes: &[u8], mut on_data: impl FnMut(&[u8])) -> Result<usize, Broken> {
        let mut taken = 0;
        while taken < bytes.len() && !self.is_done() {
            taken += match self.next(&bytes[taken..])? {
                Piece::Data(count) => {
                    on_data(&bytes[taken..taken + count]);
                    count
                }
                Piece::Beside(count) => count,
            };
        }
        Ok(taken)
    }

    /// Classifies the start of `bytes`, which must not be empty.
    ///
    /// # Errors
    /// If the chunks are malformed.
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
            if self.is_response
                && matches!(self.at, At::Trailer | At::InTrailer | At::TrailerEnd | At::LastEnd)
            {
                self.trailers.push(byte);
            }
            self.at = self.after(byte)?;
            passed += 1;
            if self.beside + passed > BESIDE_BYTES_MAX {
                return Err(Broken);
            }
        }
        self.beside += passed;
        Ok(Piece::Beside(passed))
    }

    /// The state after one framing byte.
    fn after(&self, byte: u8) -> Result<At, Broken> {
        let is_text = byte == b'\t' || (byte >= b' ' && byte != 0x7f);
        Ok(match (self.at, byte) {
            (At::SizeStart, _) => At::Size(append_digit(0, byte)?),
            (At::Size(size) | At::AfterSize(size) | At::Extension(size), b'\r') => At::SizeEnd(size),
            (At::Size(size) | At::AfterSize(size), b' ' | b'\t') => At::AfterSize(size),
            (At::Size(size) | At::AfterSize(size), b';') => At::Extension(size),
            (At::Size(size), _) => At::Size(append_digit(size, byte)?),
            (At::Extension(size), _) if is_text => At::Extension(size),
            (At::SizeEnd(0), b'\n') => At::Trailer,
            (At::SizeEnd(size), b'\n') => At::Data(size),
            (At::DataEnd, b'\r') => At::DataEnded,
            (At::DataEnded, b'\n') => At::SizeStart,
            (At::Trailer, b'\r') => At::LastEnd,
            (At::Trailer | At::InTrailer, _) if is_text => At::InTrailer,
            (At::InTrailer, b'\r') => At::TrailerEnd,
            (At::TrailerEnd, b'\n') => At::Trailer,
            (At::LastEnd, b'\n') => At::Done,
            (At::DataEnd, b'\n') if self.is_response => At::SizeStart,
            (At::InTrailer, b'\n') if self.is_response => At::Trailer,
            (At::Trailer, b'\n') if self.is_response => At::Done,
            _ => return Err(Broken),
        })
    }
}

fn append_digit(size: u64, byte: u8) -> Result<u64, Broken> {
    let digit = char::from(byte).to_digit(16).ok_or(Broken)?;
    if size > LENGTH_MAX >> 4 { Err(Broken) } else { Ok((size << 4) | u64::from(digit)) }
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

    /// Only well-formed trailers that do not describe the framing are kept, and only of a response.
    #[test]
    fn harmless_trailers_are_kept() {
        let kept = |mut body: Body, trailers: &str| {
            let wire = format!("0000000000000000001 ;a=\"\r\nx\r\n0;b\r\n{trailers}\r\nGET /");
            assert_eq!(body.take(wire.as_bytes()), Ok(wire.len() - 5));
            body.trailers().iter().map(|field| field.name).collect::<Vec<_>>().join(",")
        };
        let body = Body::new(Framing::Chunked);
        assert_eq!(kept(body.clone(), "x: y\r\n"), "");
        let body = Body::of_response(Framing::Chunked);
        assert_eq!(kept(body.clone(), "x: y\r\nGET / HTTP/1.1\r\n"), "");
        assert_eq!(kept(body, "Content-Length: 1\r\nx:y\r\n"), "x");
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
            b"10000000000000001\r\n",
            b"8000000000000000\r\n",
            b"5 5\r\n",
            b"5\tx\r\n",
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
