//! TFTP's packets (RFC 1350, section 5, and RFC 2347). Numbers are big-endian, and each text ends with a zero byte.
//!
//! ```text
//! 1 read request, 2 write request   file name · mode · (option · value)*
//! 3 data                            block u16 · bytes
//! 4 acknowledgement                 block u16
//! 5 error                           code u16 · message
//! 6 option acknowledgement          (option · value)*
//! ```

use bytes::{BufMut, Bytes};

const READ_REQUEST: u16 = 1;
const WRITE_REQUEST: u16 = 2;
const DATA: u16 = 3;
const ACK: u16 = 4;
const ERROR: u16 = 5;
const OPTION_ACK: u16 = 6;

/// The bytes of a data packet before its data.
pub(crate) const DATA_HEADER_BYTES: usize = 4;

/// A packet from a client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Packet<'a> {
    Request(TransferRequest<'a>),
    Data { block: u16, bytes: &'a [u8] },
    Ack { block: u16 },
    Error,
}

/// A read or write request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TransferRequest<'a> {
    pub(crate) is_write: bool,
    pub(crate) file_name: &'a [u8],
    pub(crate) mode: &'a [u8],
    pub(crate) options: Vec<(&'a [u8], &'a [u8])>,
}

/// The error codes that this server sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorCode {
    Other = 0,
    NotFound = 1,
    AccessViolation = 2,
    DiskFull = 3,
    IllegalOperation = 4,
    UnknownTransfer = 5,
}

impl<'a> Packet<'a> {
    /// `None` if `bytes` is no packet that a client sends.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (opcode, rest) = split_number(bytes)?;
        match opcode {
            READ_REQUEST | WRITE_REQUEST => parse_request(opcode == WRITE_REQUEST, rest).map(Self::Request),
            DATA => split_number(rest).map(|(block, bytes)| Self::Data { block, bytes }),
            ACK => split_number(rest).map(|(block, _padding)| Self::Ack { block }),
            ERROR => Some(Self::Error),
            _ => None,
        }
    }
}

/// The number that the block at `position`, counted from 1, has in packets: 65,535 is followed by 0.
pub(crate) fn block_number(position: u64) -> u16 {
    let [.., high, low] = position.to_be_bytes();
    u16::from_be_bytes([high, low])
}

pub(crate) fn encode_data(block: u16, bytes: &[u8]) -> Bytes {
    [&DATA.to_be_bytes(), &block.to_be_bytes(), bytes].concat().into()
}

pub(crate) fn encode_ack(block: u16) -> Bytes {
    [ACK.to_be_bytes(), block.to_be_bytes()].concat().into()
}

pub(crate) fn encode_error(code: ErrorCode, message: &str) -> Bytes {
    [&ERROR.to_be_bytes(), &(code as u16).to_be_bytes(), message.as_bytes(), &[0]].concat().into()
}

pub(crate) fn encode_option_ack(options: &[(&str, u64)]) -> Bytes {
    let mut packet = OPTION_ACK.to_be_bytes().to_vec();
    for (name, value) in options {
        packet.put_slice(format!("{name}\0{value}\0").as_bytes());
    }
    packet.into()
}

fn split_number(bytes: &[u8]) -> Option<(u16, &[u8])> {
    bytes.split_first_chunk().map(|(number, rest)| (u16::from_be_bytes(*number), rest))
}

/// Some boot ROMs pad a request with zeros or stray bytes, so the options end at the first that is empty or incomplete.
fn parse_request(is_write: bool, bytes: &[u8]) -> Option<TransferRequest<'_>> {
    let mut texts = bytes.split_inclusive(|byte| *byte == 0).map_while(|text| text.strip_suffix(&[0]));
    let (file_name, mode) = (texts.next()?, texts.next()?);
    let options = std::iter::from_fn(|| Some((texts.next().filter(|name| !name.is_empty())?, texts.next()?)));
    Some(TransferRequest { is_write, file_name, mode, options: options.collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The layouts are those of the RFCs.
    #[test]
    fn golden_bytes() {
        assert_eq!(encode_data(258, b"ab"), b"\0\x03\x01\x02ab"[..]);
        assert_eq!(encode_ack(258), b"\0\x04\x01\x02"[..]);
        assert_eq!(encode_error(ErrorCode::NotFound, "no"), b"\0\x05\0\x01no\0"[..]);
        assert_eq!(encode_option_ack(&[("tsize", 7)]), b"\0\x06tsize\x007\0"[..]);
        assert_eq!([65_535, 65_536, 65_537].map(block_number), [65_535, 0, 1]);
    }

    /// Padding after a request's options is ignored, but a request without a complete mode is none.
    #[test]
    fn requests_may_be_padded() {
        for padding in [&b""[..], b"\0\0\0", b"\xff\xff", b"blksize\0"] {
            let bytes = [b"\0\x01boot\0octet\0tsize\x000\0", padding].concat();
            let options = vec![(&b"tsize"[..], &b"0"[..])];
            let request = TransferRequest { is_write: false, file_name: b"boot", mode: b"octet", options };
            assert_eq!(Packet::parse(&bytes), Some(Packet::Request(request)));
        }
        assert_eq!(Packet::parse(b"\0\x01boot\0octet"), None);
    }
}
