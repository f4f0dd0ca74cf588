//! A datagram from anybody to the TFTP server. Data packets encode to the bytes that they were parsed from.

use crate::packet;

/// Panics if the input shows a fault.
pub fn check(input: &[u8]) {
    if let Some(packet::Packet::Data { block, bytes }) = packet::Packet::parse(input) {
        assert_eq!(&packet::encode_data(block, bytes)[..], input);
    }
}
