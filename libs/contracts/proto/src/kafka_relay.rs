//! The first frame that the relay of `flotilla run --app` sends on a Kafka connection. It has no response, and changes only the
//! addresses that the broker advertises on that connection, so it needs no authentication.
//!
//! ```text
//!   length: u32   "\xff\xffrelay1"   bootstrap port: u16   (node: u64, port: u16)*      big-endian
//! ```

/// It begins with an API key that Kafka never uses, and ends with the frame's version.
const MAGIC: &[u8] = b"\xff\xffrelay1";

/// Bounds the memory that a connection keeps.
const BROKERS_MAX: usize = 1_024;

/// The ports of 127.0.0.1 at which a relay's clients reach the brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KafkaRelayPorts {
    /// It leads to any broker.
    pub bootstrap: u16,
    /// Node ids, each with its port.
    pub brokers: Vec<(u64, u16)>,
}

impl KafkaRelayPorts {
    /// The port that leads to `node`, if the relay knows that node.
    pub fn port_of(&self, node: u64) -> Option<u16> {
        self.brokers.iter().find(|(id, _)| *id == node).map(|(_, port)| *port)
    }

    /// The frame with its length.
    pub fn to_frame(&self) -> Vec<u8> {
        let mut body = [MAGIC, &self.bootstrap.to_be_bytes()[..]].concat();
        for (node, port) in &self.brokers {
            body.extend_from_slice(&node.to_be_bytes());
            body.extend_from_slice(&port.to_be_bytes());
        }
        [&(body.len() as u32).to_be_bytes()[..], &body[..]].concat()
    }

    /// Decodes a frame without its length; `None` for any other frame.
    pub fn from_frame(body: &[u8]) -> Option<Self> {
        let (bootstrap, rest) = body.strip_prefix(MAGIC)?.split_first_chunk::<2>()?;
        let (entries, excess) = rest.as_chunks::<10>();
        if !excess.is_empty() || entries.len() > BROKERS_MAX {
            return None;
        }
        let mut brokers = Vec::new();
        for &[node @ .., high, low] in entries {
            brokers.push((u64::from_be_bytes(node), u16::from_be_bytes([high, low])));
        }
        Some(Self { bootstrap: u16::from_be_bytes(*bootstrap), brokers })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Relays and nodes of different releases meet, so the bytes are fixed.
    #[test]
    fn the_frame_is_stable() {
        let ports = KafkaRelayPorts { bootstrap: 0x102, brokers: vec![(7, 0x304)] };
        let frame = ports.to_frame();
        assert_eq!(frame, b"\0\0\0\x14\xff\xffrelay1\x01\x02\0\0\0\0\0\0\0\x07\x03\x04");
        assert_eq!(KafkaRelayPorts::from_frame(&frame[4..]), Some(ports));
        assert_eq!(KafkaRelayPorts::from_frame(&frame[4..23]), None);
    }

    proptest::proptest! {
        /// Exactly the frames with whole entries decode, and they encode to the same bytes.
        #[test]
        fn whole_frames_round_trip(rest in proptest::collection::vec(0..=u8::MAX, 0..43)) {
            let body = [MAGIC, rest.as_slice()].concat();
            let encoded = KafkaRelayPorts::from_frame(&body).map(|ports| ports.to_frame().split_off(4));
            assert_eq!(encoded, (rest.len() % 10 == 2).then_some(body));
        }
    }
}
