//! Turns the bytes of one connection into batches of lines, with the RELP responses that each batch earns.

use crate::framing::{Frame, InputState, StreamFramer, trim_terminator};
use crate::message::MessageParser;
use crate::relp::{RelpDecoder, RelpEvent};
use service_lines::LineBatch;
use std::time::Duration;

/// Bounds the responses to commands that add little or nothing to a batch.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// What has been decoded, and is stored in one step.
#[derive(Default)]
pub(crate) struct DecodedLines {
    pub(crate) batch: LineBatch,
    /// To be sent once the batch is durable.
    pub(crate) responses: Vec<u8>,
}

impl DecodedLines {
    pub(crate) fn is_empty(&self) -> bool {
        self.batch.is_empty() && self.responses.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.batch.memory_bytes() + self.responses.capacity()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.batch.is_full() || self.responses.len() >= RESPONSE_BYTES_MAX
    }
}

pub(crate) struct StreamDecoder {
    protocol: StreamProtocol,
    parser: MessageParser,
    /// The peer's IP address.
    sender: String,
    message_bytes_max: usize,
    is_finished: bool,
}

enum StreamProtocol {
    Plain(StreamFramer),
    Relp(RelpDecoder),
}

impl StreamDecoder {
    pub(crate) fn new(sender: &str, message_bytes_max: usize) -> Self {
        Self {
            protocol: StreamProtocol::Plain(StreamFramer::new(message_bytes_max)),
            parser: MessageParser::default(),
            sender: sender.to_owned(),
            message_bytes_max,
            is_finished: false,
        }
    }

    pub(crate) fn is_relp(&self) -> bool {
        matches!(self.protocol, StreamProtocol::Relp(_))
    }

    /// Whether the protocol has ended, so that further input must be ignored.
    pub(crate) fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// See [`StreamFramer::pause_timeout`]. A RELP client resends an incomplete frame.
    pub(crate) fn pause_timeout(&self, input: &[u8]) -> Option<Duration> {
        match &self.protocol {
            StreamProtocol::Plain(framer) => framer.pause_timeout(input),
            StreamProtocol::Relp(_) => None,
        }
    }

    /// Moves the complete messages of `input` to `lines` until that is full. Calls `on_drop` with a reason for each that is lost.
    pub(crate) fn decode(
        &mut self,
        input: &mut Vec<u8>,
        state: InputState,
        lines: &mut DecodedLines,
        mut on_drop: impl FnMut(&'static str),
    ) {
        let mut rest = input.as_slice();
        while !self.is_finished && !lines.is_full() {
            match self.next_message(&mut rest, state, &mut lines.responses) {
                None => break,
                Some(Ok([])) => {}
                Some(Ok(message)) => {
                    if lines.batch.push(&self.parser.parse(message, &self.sender)).is_err() {
                        on_drop("too_long");
                    }
                }
                Some(Err(reason)) => on_drop(reason),
            }
        }
        if let StreamProtocol::Plain(framer) = &mut self.protocol
            && std::mem::take(&mut framer.has_cut_message)
        {
            on_drop("incomplete");
        }
        let consumed = input.len() - rest.len();
        input.drain(..consumed);
    }

    /// A message, which is empty if there is nothing to store, or the reason for a drop.
    fn next_message<'a>(
        &mut self,
        input: &mut &'a [u8],
        state: InputState,
        responses: &mut Vec<u8>,
    ) -> Option<Result<&'a [u8], &'static str>> {
        Some(match &mut self.protocol {
            StreamProtocol::Plain(framer) => match framer.next_frame(input, state)? {
                Frame::Message(message) => Ok(message),
                Frame::TooLong => Err("too_long"),
                Frame::Relp => {
                    self.protocol =
                        StreamProtocol::Relp(RelpDecoder::new(self.message_bytes_max, &self.sender));
                    Ok(&[])
                }
                Frame::OtherProtocol => {
                    self.is_finished = true;
                    Err("wrong_protocol")
                }
            },
            StreamProtocol::Relp(decoder) => match decoder.next_event(input, responses)? {
                RelpEvent::Message(message) => Ok(trim_terminator(message)),
                RelpEvent::TooLong => Err("too_long"),
                RelpEvent::Answered => Ok(&[]),
                RelpEvent::Closed => {
                    self.is_finished = true;
                    Ok(&[])
                }
                RelpEvent::Malformed => {
                    self.is_finished = true;
                    Err("malformed")
                }
            },
        })
    }
}
