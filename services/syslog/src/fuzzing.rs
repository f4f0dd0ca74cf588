//! A TCP stream from anybody to the syslog listener, as plain syslog and as RELP. No message exceeds the limit, and a closed
//! stream is consumed entirely.

use crate::framing::{Frame, InputState, StreamFramer};
use crate::relp::{RelpDecoder, RelpEvent};

const MESSAGE_BYTES_MAX: usize = 64;

/// Panics if the input shows a fault.
pub fn check(input: &[u8]) {
    let (mut decoder, mut rest) = (RelpDecoder::new(MESSAGE_BYTES_MAX, "peer"), input);
    while decoder.next_event(&mut rest, &mut Vec::new()).is_some_and(|event| event != RelpEvent::Malformed) {}

    let (mut framer, mut start) = (StreamFramer::new(MESSAGE_BYTES_MAX), 0);
    let reads = (0..input.len()).step_by(7).map(|end| (end, InputState::Open));
    for (end, state) in reads.chain([(input.len(), InputState::Closed)]) {
        let mut rest = &input[start..end];
        while let Some(frame) = framer.next_frame(&mut rest, state) {
            match frame {
                Frame::Message(message) => assert!(message.len() <= MESSAGE_BYTES_MAX),
                Frame::TooLong => {}
                Frame::Relp | Frame::OtherProtocol => return,
            }
        }
        start = end - rest.len();
    }
    assert_eq!(start, input.len());
}
