//! A request body from anybody to the Kafka port. One macro generates the decoders of all requests, so one message with every
//! kind of field stands for them. What decodes must survive encoding.

use crate::codec::{Decoder, Encoder, WireField, message};
use bytes::Bytes;

message! {
    struct Request { name: String, flag: bool, timeout_ms: i32 [1..] = -1, topics: Option<Vec<Topic>> }
    struct Topic { name: Option<String>, partitions: Vec<Partition>, offsets: Vec<i64> [1..] }
    struct Partition { epoch: i16 [..=1], key: Bytes, records: Option<Bytes> }
}

/// Panics if the input shows a fault.
pub fn check(input: &[u8]) {
    let Some((first, body)) = input.split_first() else { return };
    let (version, is_flexible) = (i16::from(first % 3), first % 3 == 2);
    let decode = |bytes: Vec<u8>| Request::decode(&mut Decoder::new(bytes.into(), version, is_flexible));
    if let Ok(request) = decode(body.to_vec()) {
        let mut encoder = Encoder::new(version, is_flexible);
        request.encode(&mut encoder);
        assert_eq!(decode(encoder.into_segments().concat()), Ok(request));
    }
}
