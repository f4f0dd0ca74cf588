//! A request body from anybody to the Kafka port. One macro generates the decoders of all requests, so one message with every
//! kind of field stands for them. What decodes must survive encoding.

use crate::codec::{Decoder, Encoder, WireField, message};
use crate::oversized_produce::read_trimmed;
use crate::sasl::scram::ScramExchange;
use bytes::Bytes;
use futures_util::FutureExt;

message! {
    struct Request { name: String, flag: bool, timeout_ms: i32 [1..] = -1, topics: Option<Vec<Topic>> }
    struct Topic { name: Option<String>, partitions: Vec<Partition>, offsets: Vec<i64> [1..] }
    struct Partition { epoch: i16 [..=1], key: Bytes, records: Option<Bytes> }
}

/// The input as each of a client's SCRAM messages, alone and after a valid beginning.
fn check_scram(input: &[u8]) {
    let (exchange, _) = ScramExchange::start(b"n,,n=a,r=b", 0).expect("the message is valid");
    for start in [String::new(), "n,,n=".to_owned(), format!("c=biws,r=b{:032x},p=", 0)] {
        let message = [start.as_bytes(), input].concat();
        assert!(ScramExchange::start(&message, 0).is_err() || exchange.parse_final(&message).is_err());
    }
}

/// Panics if the input shows a fault.
pub fn check(input: &[u8]) {
    crate::group::check_subscription(input);
    check_scram(input);
    let Some((first, body)) = input.split_first() else { return };
    check_trimming(body, usize::from(*first));
    let (version, is_flexible) = (i16::from(first % 3), first % 3 == 2);
    let decode = |bytes: Vec<u8>| Request::decode(&mut Decoder::new(bytes.into(), version, is_flexible));
    if let Ok(request) = decode(body.to_vec()) {
        let mut encoder = Encoder::new(version, is_flexible);
        request.encode(&mut encoder);
        assert_eq!(decode(encoder.into_segments().concat()), Ok(request));
    }
}

/// A trimmed Produce request is no longer than the whole one, and has nothing left to trim.
fn check_trimming(request: &[u8], batch_bytes_max: usize) {
    let trim = |mut input: &[u8]| {
        let (mut output, length) = (Vec::new(), input.len());
        read_trimmed(&mut input, &mut output, length, batch_bytes_max).now_or_never()?.ok()?;
        assert!(input.is_empty() && output.len() <= length);
        Some(output)
    };
    if let Some(trimmed) = trim(request) {
        assert_eq!(trim(&trimmed), Some(trimmed));
    }
}
