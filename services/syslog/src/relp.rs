//! The server's side of RELP, the Reliable Event Logging Protocol of rsyslog, as a pure state machine.
//!
//! A frame is `NUMBER COMMAND LENGTH[ DATA]` and LF. The client sends `open`, a window of `syslog` commands, and `close`; the
//! server answers each with `rsp`, in order. This module writes each response as soon as it has read the command, so its caller
//! must hold the responses back until the messages before them are durable.
//!
//! librelp forgets a message on any response, even an error, and resends the unanswered ones on its next connection. So only a
//! message that can never be stored gets `500`; any other failure must close the connection instead. After a `500`
//! librelp reconnects and resends the rest of its window. Those messages are stored twice: ignoring them would leave them in
//! rsyslog's memory until it has a further one.

#[cfg(test)]
mod tests;

use crate::header::split_number;

/// The hint that precedes the server's closing of a connection.
pub(crate) const SERVER_CLOSE: &[u8] = b"0 serverclose 0\n";

/// Two numbers of nine digits, a command of 32 letters, and three separators.
const HEADER_BYTES_MAX: usize = 53;

/// The limit for the data of commands other than `syslog`.
const OFFERS_BYTES_MAX: usize = 4 << 10;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RelpEvent<'a> {
    Message(&'a [u8]),
    /// A message exceeded the limit, and has been skipped and refused.
    TooLong,
    /// A command that carries no message.
    Answered,
    /// The client has ended the session.
    Closed,
    /// The input is not RELP, so the connection must be closed.
    Malformed,
}

pub(crate) struct RelpDecoder {
    message_bytes_max: usize,
    /// The response to a message that is too long. Its text may have 80 characters.
    refusal: String,
    /// The number of the frame that is being skipped, and its remaining data bytes.
    skipped: Option<(usize, usize)>,
}

struct RelpHeader<'a> {
    number: usize,
    command: &'a [u8],
    length: usize,
}

impl RelpDecoder {
    pub(crate) fn new(message_bytes_max: usize, sender: &str) -> Self {
        let refusal = format!("500 line from {sender} exceeds {message_bytes_max} bytes");
        Self { message_bytes_max, refusal, skipped: None }
    }

    /// Takes the next command off `input` and appends its response to `responses`; `None` if that needs more input.
    pub(crate) fn next_event<'a>(
        &mut self,
        input: &mut &'a [u8],
        responses: &mut Vec<u8>,
    ) -> Option<RelpEvent<'a>> {
        if let Some((number, length)) = self.skipped {
            return self.skip_data(number, length, input, responses);
        }
        let Some((header, rest)) = split_header(input) else {
            let is_hopeless = input.len() >= HEADER_BYTES_MAX || input.contains(&b'\n');
            return is_hopeless.then_some(RelpEvent::Malformed);
        };
        match header.command {
            b"syslog" if header.length > self.message_bytes_max => {
                *input = rest;
                return self.skip_data(header.number, header.length, input, responses);
            }
            b"syslog" => {}
            _ if header.length > OFFERS_BYTES_MAX => return Some(RelpEvent::Malformed),
            _ => {}
        }
        let (data, rest) = rest.split_at_checked(header.length)?;
        let (b'\n', rest) = rest.split_first()? else { return Some(RelpEvent::Malformed) };
        *input = rest;
        let (response, event): (&[u8], _) = match header.command {
            b"syslog" => (b"200 OK", RelpEvent::Message(data)),
            b"open" => match answer_offers(data) {
                Some(offers) => (offers, RelpEvent::Answered),
                None => (b"500 the offer relp_version is missing", RelpEvent::Malformed),
            },
            b"close" => (b"200 OK", RelpEvent::Closed),
            _ => (b"500 unknown command", RelpEvent::Answered),
        };
        write_response(header.number, response, responses);
        Some(event)
    }

    fn skip_data(
        &mut self,
        number: usize,
        length: usize,
        input: &mut &[u8],
        responses: &mut Vec<u8>,
    ) -> Option<RelpEvent<'static>> {
        let Some((trailer, rest)) = input.get(length..).and_then(<[u8]>::split_first) else {
            self.skipped = Some((number, length - input.len()));
            *input = &[];
            return None;
        };
        (*input, self.skipped) = (rest, None);
        if *trailer != b'\n' {
            return Some(RelpEvent::Malformed);
        }
        write_response(number, self.refusal.as_bytes(), responses);
        Some(RelpEvent::TooLong)
    }
}

/// Splits off the header and the space before the data; `None` if it is incomplete or malformed.
fn split_header(input: &[u8]) -> Option<(RelpHeader<'_>, &[u8])> {
    let (number, rest) = split_number(input)?;
    let rest = rest.strip_prefix(b" ")?;
    let (command, rest) =
        rest.split_at(rest.iter().take(32).take_while(|byte| byte.is_ascii_alphabetic()).count());
    let (length, rest) = split_number(rest.strip_prefix(b" ")?)?;
    let rest = if length == 0 && rest.starts_with(b"\n") { rest } else { rest.strip_prefix(b" ")? };
    Some((RelpHeader { number, command, length }, rest))
}

/// Accepts the client's version: librelp offers 0, and the specification describes the same protocol as 1.
fn answer_offers(offers: &[u8]) -> Option<&'static [u8]> {
    match offers.split(|byte| *byte == b'\n').find_map(|offer| offer.strip_prefix(b"relp_version="))? {
        b"0" => Some(b"200 OK\nrelp_version=0\nrelp_software=flotilla\ncommands=syslog"),
        _ => Some(b"200 OK\nrelp_version=1\nrelp_software=flotilla\ncommands=syslog"),
    }
}

/// Number 0 marks a hint, which gets no response.
fn write_response(number: usize, data: &[u8], out: &mut Vec<u8>) {
    if number > 0 {
        write_decimal(number, out);
        out.extend_from_slice(b" rsp ");
        write_decimal(data.len(), out);
        out.push(b' ');
        out.extend_from_slice(data);
        out.push(b'\n');
    }
}

fn write_decimal(number: usize, out: &mut Vec<u8>) {
    if number >= 10 {
        write_decimal(number / 10, out);
    }
    out.push(b'0' + (number % 10) as u8);
}
