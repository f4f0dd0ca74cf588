//! Messages and their encoding between nodes: each part has a one-byte tag and a four-byte length.

use bytes::{Buf, Bytes};

/// The maximum length of a part, in bytes.
pub(crate) const PART_BYTES_MAX: usize = 16 << 20;

/// A published message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The topic that it was published to.
    pub topic: Bytes,
    /// The message body.
    pub payload: Bytes,
    /// The topic for replies; empty if the publisher expects none.
    pub reply: Bytes,
    /// Its sequence number in the topic, or 0 if the topic has none.
    pub number: u64,
}

pub(crate) fn encode_part(out: &mut Vec<u8>, kind: u8, part: &[u8]) {
    out.push(kind);
    out.extend_from_slice(&u32::try_from(part.len()).unwrap_or(u32::MAX).to_be_bytes());
    out.extend_from_slice(part);
}

/// Reads tagged parts in sequence.
pub(crate) struct TaggedPartReader(pub(crate) Bytes);

impl TaggedPartReader {
    pub(crate) fn next_part(&mut self) -> Option<(u8, Bytes)> {
        let length = u32::from_be_bytes(*self.0.get(1..5)?.first_chunk::<4>()?) as usize;
        if self.0.len() < 5 + length {
            return None;
        }
        let kind = self.0.get_u8();
        self.0.advance(4);
        Some((kind, self.0.split_to(length)))
    }
}

/// A message forwarded to another node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ForwardedMessage {
    pub(crate) message: Message,
    /// Whether subscribers outside consumer groups receive it, in addition to one member of each listed group.
    pub(crate) is_for_all: bool,
    pub(crate) groups: Vec<Bytes>,
}

impl ForwardedMessage {
    pub(crate) fn encode(&self) -> Bytes {
        let Self { message: Message { topic, payload, reply, number }, is_for_all, groups } = self;
        let mut parts = Vec::with_capacity(topic.len() + payload.len() + reply.len() + 30);
        encode_part(&mut parts, b't', topic);
        encode_part(&mut parts, b'p', payload);
        encode_part(&mut parts, b'r', reply);
        encode_part(&mut parts, b'n', &number.to_be_bytes());
        encode_part(&mut parts, b'a', &[u8::from(*is_for_all)]);
        groups.iter().for_each(|group| encode_part(&mut parts, b'g', group));
        let mut frame = Vec::with_capacity(parts.len() + 5);
        encode_part(&mut frame, b'm', &parts);
        frame.into()
    }

    /// Decodes a frame, skipping unknown parts.
    pub(crate) fn decode(frame: Bytes) -> Self {
        let (mut parts, mut sent) = (TaggedPartReader(frame), Self::default());
        while let Some((kind, part)) = parts.next_part() {
            match kind {
                b't' => sent.message.topic = part,
                b'p' => sent.message.payload = part,
                b'r' => sent.message.reply = part,
                b'n' => {
                    sent.message.number =
                        part.first_chunk::<8>().map_or(0, |number| u64::from_be_bytes(*number))
                }
                b'a' => sent.is_for_all = part.first() == Some(&1),
                b'g' => sent.groups.push(part),
                _ => {}
            }
        }
        sent
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn messages_round_trip(topic in ".{0,9}", payload in ".{0,99}", is_for_all: bool, groups in proptest::collection::vec(".{0,9}", 0..3)) {
            let message = Message { topic: topic.into(), payload: payload.into(), reply: "r".into(), number: 7 };
            let sent = ForwardedMessage { message, is_for_all, groups: groups.into_iter().map(Bytes::from).collect() };
            let mut frames = TaggedPartReader(sent.encode());
            let (kind, frame) = frames.next_part().unwrap();
            prop_assert_eq!((kind, ForwardedMessage::decode(frame), frames.next_part()), (b'm', sent, None));
        }

        #[test]
        fn any_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            ForwardedMessage::decode(bytes.into());
        }
    }
}
