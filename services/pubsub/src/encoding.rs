//! Encodes a message piece by piece while it is sent, so that a subscriber needs no copy of a large payload.

use crate::delivery::SubscriptionEvent;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use common::escape::escape_controls;
use serde_json::{Value, json};
use service_bus_engine::OutgoingPayload;
use std::io;

/// The most bytes of a payload in one piece. A multiple of three, so that only the last piece of base64 is padded.
const PIECE_BYTES: usize = 12 << 10;

/// How a payload appears in text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PayloadEncoding {
    /// With escapes for control characters and invalid UTF-8.
    Printable,
    /// Backslashes are escaped too.
    Reversible,
    JsonString,
    Base64,
}

/// Text around a payload, as an iterator over its pieces. After an error the connection must break.
#[derive(Debug)]
pub(crate) struct TextPieces {
    before: String,
    /// `None` after the last piece.
    payload: Option<OutgoingPayload>,
    encoding: PayloadEncoding,
    offset: usize,
    after: String,
}

impl TextPieces {
    pub(crate) fn new(payload: OutgoingPayload, encoding: PayloadEncoding) -> Self {
        Self { before: String::new(), payload: Some(payload), encoding, offset: 0, after: String::new() }
    }

    pub(crate) fn plain(text: String) -> Self {
        Self { before: text, ..Self::new(Bytes::new().into(), PayloadEncoding::Printable) }
    }

    /// An object that has other fields, with the payload in `data` if it is UTF-8, and otherwise in `b64`.
    pub(crate) fn json(object: &Value, payload: Option<OutgoingPayload>) -> Self {
        let fields = escape_json_controls(object.to_string());
        let Some(payload) = payload else { return Self::plain(fields) };
        let (start, encoding) = match payload.bytes().is_ok_and(|bytes| str::from_utf8(&bytes).is_ok()) {
            true => (r#"{"data":""#, PayloadEncoding::JsonString),
            false => (r#"{"b64":""#, PayloadEncoding::Base64),
        };
        Self::new(payload, encoding).between(start, &fields.replacen('{', "\",", 1))
    }

    pub(crate) fn json_event(event: SubscriptionEvent) -> Self {
        match event {
            SubscriptionEvent::Message { topic, payload, reply, number } => {
                let mut shown = json!({"topic": String::from_utf8_lossy(&topic)});
                if !reply.is_empty() {
                    shown["reply"] = json!(String::from_utf8_lossy(&reply));
                }
                if number != 0 {
                    shown["number"] = json!(number);
                }
                Self::json(&shown, Some(payload))
            }
            SubscriptionEvent::Lost { name, count } => Self::json(&json!({"lost": count, "sub": name}), None),
            SubscriptionEvent::Ended { name, why } => Self::json(&json!({"ended": why, "sub": name}), None),
        }
    }

    pub(crate) fn between(mut self, before: &str, after: &str) -> Self {
        self.before.insert_str(0, before);
        self.after.push_str(after);
        self
    }

    /// The memory of the text around the payload, and of a copy.
    pub(crate) fn memory_bytes(&self) -> usize {
        2 * (self.before.len() + self.after.len())
    }
}

impl Iterator for TextPieces {
    type Item = io::Result<String>;

    fn next(&mut self) -> Option<Self::Item> {
        let payload = self.payload.take()?;
        Some(payload.bytes().map(|bytes| {
            let (rest, mut text) = (&bytes[self.offset..], std::mem::take(&mut self.before));
            let length = self.encoding.piece_length(rest);
            self.encoding.encode(&rest[..length], &mut text);
            self.offset += length;
            match length < rest.len() {
                true => self.payload = Some(payload),
                false => text.push_str(&self.after),
            }
            text
        }))
    }
}

impl PayloadEncoding {
    /// Text is not cut within a character.
    fn piece_length(self, rest: &[u8]) -> usize {
        if rest.len() <= PIECE_BYTES || self == Self::Base64 {
            return rest.len().min(PIECE_BYTES);
        }
        (PIECE_BYTES - 3..=PIECE_BYTES).rfind(|at| rest[*at] & 0xc0 != 0x80).unwrap_or(PIECE_BYTES)
    }

    fn encode(self, piece: &[u8], out: &mut String) {
        match self {
            Self::Printable => out.push_str(&escape_controls(piece)),
            Self::Reversible => {
                out.push_str(
                    &piece.split(|byte| *byte == b'\\').map(escape_controls).collect::<Vec<_>>().join("\\\\"),
                );
            }
            Self::JsonString => {
                let quoted = escape_json_controls(json!(String::from_utf8_lossy(piece)).to_string());
                out.push_str(&quoted[1..quoted.len() - 1]);
            }
            Self::Base64 => STANDARD.encode_string(piece, out),
        }
    }
}

/// Escapes DEL and C1 in JSON like C0: `curl` prints events on terminals.
fn escape_json_controls(json: String) -> String {
    if !json.as_bytes().contains(&0x7f) && !json.as_bytes().contains(&0xc2) {
        return json;
    }
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        match character.is_control() {
            true => escaped.push_str(&format!("\\u{:04x}", u32::from(character))),
            false => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn join(pieces: TextPieces) -> String {
        pieces.map(Result::unwrap).inspect(|piece| assert!(piece.len() < 2 * PIECE_BYTES)).collect()
    }

    /// Wherever a piece ends, an event has no control character, and parses to the exact payload.
    #[test]
    fn pieces_add_up_to_the_payload() {
        for length in (PIECE_BYTES - 12..=PIECE_BYTES).chain([0, 3 * PIECE_BYTES]) {
            let text = "a".repeat(length) + "\x1b\x7f\u{9b}\\\"ü😀";
            let binary = [text.as_bytes(), &[0x80; 5]].concat();
            for (payload, name, value) in
                [(text.as_bytes(), "data", &text), (&binary, "b64", &STANDARD.encode(&binary))]
            {
                let outgoing = || Bytes::copy_from_slice(payload).into();
                let event = join(TextPieces::json(&json!({"topic": "\x7f"}), Some(outgoing())));
                assert!(!event.contains(char::is_control));
                assert_eq!(
                    serde_json::from_str::<Value>(&event).unwrap(),
                    json!({"topic": "\x7f", name: value})
                );
                assert_eq!(
                    join(TextPieces::new(outgoing(), PayloadEncoding::Printable)),
                    escape_controls(payload)
                );
            }
        }
    }
}
