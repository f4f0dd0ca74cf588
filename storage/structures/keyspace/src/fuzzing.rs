//! What a client can make the keyspace decode: a payload of `RESTORE` or `FUNCTION RESTORE`, the flags of keyspace events,
//! and a string as a HyperLogLog.

use crate::events::EventFlags;
use crate::functions::source::{LibrarySource, decode_libraries, encode_libraries};
use crate::hyperloglog::HyperLogLog;
use crate::rdb::{RdbReader, RdbWriter, decode_value, encode_value};
use bytes::Bytes;

/// Panics if the input shows a fault. What decodes must survive encoding.
pub fn check(input: &[u8]) {
    if let Some(flags) = EventFlags::parse(input) {
        assert_eq!(EventFlags::parse(flags.to_string().as_bytes()), Some(flags));
    }
    check_libraries(input);
    if let Ok(sketch) = HyperLogLog::decode(input) {
        assert_eq!(HyperLogLog::decode(&sketch.encode()).map(|copy| copy.estimate()), Ok(sketch.estimate()));
    }
    let decode = |payload: Bytes| decode_value(RdbReader::open(&payload, &mut |_| Ok(()))?);
    for version in [14, 80] {
        let mut writer = RdbWriter::default();
        writer.raw(input);
        if let Ok(value) = decode(writer.finish(version)) {
            let copy = decode(encode_value(&value)).expect("an encoded value decodes");
            assert_eq!(copy.into_commands(&Bytes::new()), value.into_commands(&Bytes::new()));
        }
    }
}

fn check_libraries(input: &[u8]) {
    let decode = |payload: Bytes| decode_libraries(RdbReader::open(&payload, &mut |_| Ok(()))?);
    let mut writer = RdbWriter::default();
    writer.raw(input);
    let Ok(sources) = decode(writer.finish(10)) else { return };
    let mut parsed = sources.iter().filter_map(|source| LibrarySource::parse(source).ok());
    assert!(parsed.all(|library| library.code.starts_with(b"\n")));
    assert_eq!(decode(encode_libraries(&sources)), Ok(sources));
}

/// Payloads without their footers, and a HyperLogLog.
pub fn samples() -> Vec<Vec<u8>> {
    let id = &b"\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01"[..];
    let node =
        b"\x1d\x1d\0\0\0\n\0\x01\x01\0\x01\x01\x01\x81a\x02\0\x01\x02\x01\0\x01\0\x01\x81b\x02\x04\x01\xff";
    let counters_and_group = b"\x01\x05\x01\x05\x01\0\0\x01\x01\x01g\x05\x01\x01\x01";
    vec![
        b"\0\xc3\x05\x14\0a\xe0\n\0".into(),
        b"\x03\x01\x01a\x031.5".into(),
        b"\x0b\x0c\x02\0\0\0\x02\0\0\0\xff\xff\x07\0".into(),
        b"\x0d\x10\x10\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xf2\xff".into(),
        b"\x18\x01\0\0\0\0\0\0\0\x01\x06\x01e\x01f".into(),
        [&b"\x13\x01\x10"[..], id, node, counters_and_group, id, &[1; 11], b"c", &[1; 9], id].concat(),
        b"\xf5\x0f#!lua name='a'\n".into(),
        b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x80\x7f\xfe".into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample is cut at every length, and has each byte replaced.
    #[test]
    fn damaged_samples_show_no_fault() {
        for sample in samples() {
            for index in 0..sample.len() {
                check(&sample[..=index]);
                for byte in [0, 1, 0x40, 0x7f, 0x80, 0x81, 0xc3, 0xf0, 0xf4, 0xff] {
                    check(&[&sample[..index], &[byte], &sample[index + 1..]].concat());
                }
            }
        }
    }
}
