//! Messages and their encoding between nodes: each part has a one-byte tag and a four-byte length.

use bytes::{Buf, Bytes};
use std::sync::Arc;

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

impl Message {
    pub(crate) fn content_bytes(&self) -> usize {
        self.topic.len() + self.payload.len() + self.reply.len()
    }

    /// A copy for queues. The original may be a slice that keeps a whole read buffer or its publisher's reservation alive.
    pub(crate) fn into_shared(self) -> Arc<Self> {
        let [topic, payload, reply] =
            [self.topic, self.payload, self.reply].map(|part| Bytes::copy_from_slice(&part));
        Arc::new(Self { topic, payload, reply, number: self.number })
    }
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
    /// Appends its frame to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Self { message: Message { topic, payload, reply, number }, is_for_all, groups } = self;
        let (number, is_for_all) = (number.to_be_bytes(), [u8::from(*is_for_all)]);
        let parts =
            [(b't', &topic[..]), (b'p', payload), (b'r', reply), (b'n', &number), (b'a', &is_for_all)];
        let parts = parts.into_iter().chain(groups.iter().map(|group| (b'g', &group[..])));
        let length: usize = parts.clone().map(|(_, part)| 5 + part.len()).sum();
        out.reserve(5 + length);
        out.push(b'm');
        out.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
        parts.for_each(|(kind, part)| encode_part(out, kind, part));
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
            let mut encoded = Vec::new();
            sent.encode(&mut encoded);
            let mut frames = TaggedPartReader(encoded.into());
            let (kind, frame) = frames.next_part().unwrap();
            prop_assert_eq!((kind, ForwardedMessage::decode(frame), frames.next_part()), (b'm', sent, None));
        }

        #[test]
        fn any_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            ForwardedMessage::decode(bytes.into());
        }
    }
}
