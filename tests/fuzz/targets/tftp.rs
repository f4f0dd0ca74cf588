//! A datagram from anybody to the TFTP server. Data packets encode to the bytes that they were parsed from.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[expect(dead_code, reason = "what the server sends")]
#[path = "../../../services/tftp/src/packet.rs"]
mod packet;

fuzz::target!(|input: &[u8]| {
    if let Some(packet::Packet::Data { block, bytes }) = packet::Packet::parse(input) {
        assert_eq!(&packet::encode_data(block, bytes)[..], input);
    }
});
