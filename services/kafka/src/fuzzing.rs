//! A request body from anybody to the Kafka port. One macro generates the decoders of all requests, so one message with every
//! kind of field stands for them. What decodes must survive encoding. SCRAM's messages are text, and have a check of their own.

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

/// The server's part of the nonce in [`check_scram`].
const SERVER_NONCE: u128 = 0;

/// Panics if the input shows a fault as a client's two SCRAM messages, with a line feed between them.
pub fn check_scram(input: &[u8]) {
    let mut messages = input.splitn(2, |byte| *byte == b'\n');
    let (first, last) = (messages.next().unwrap_or_default(), messages.next().unwrap_or_default());
    let Ok((exchange, reply)) = ScramExchange::start(first, SERVER_NONCE) else { return };
    let attributes = Vec::from_iter(reply.split(',').map(|attribute| attribute.get(..2)));
    assert_eq!(attributes, ["r=", "s=", "i="].map(Some), "the client has added an attribute to the reply");
    let Ok((auth_message, _)) = exchange.parse_final(last) else { return };
    assert!(auth_message.contains(&reply), "the proof does not cover the server's message");
    let (other, _) = ScramExchange::start(first, SERVER_NONCE + 1).expect("the message was accepted before");
    assert!(other.parse_final(last).is_err(), "the final message can be replayed");
}

/// Exchanges that [`check_scram`] reads to their end.
pub fn scram_samples() -> Vec<Vec<u8>> {
    let sample = |(first, start)| format!("{first}\n{start}{SERVER_NONCE:032x},p=AQID").into_bytes();
    let exchanges = [
        ("n,,n=a,r=b", "c=biws,r=b"),
        ("y,,n=a=2Cb=3D,r=b,tokenauth=false", "c=eSws,r=bb"),
        ("n,a=me,n=me,r=b", "c=bixhPW1lLA==,r=b"),
    ];
    exchanges.map(sample).into()
}

/// Panics if the input shows a fault.
pub fn check(input: &[u8]) {
    crate::group::check_subscription(input);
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A search starts from exchanges whose two messages are both accepted.
    #[test]
    fn scram_samples_are_valid() {
        for sample in scram_samples() {
            check_scram(&sample);
            let (first, last) = str::from_utf8(&sample).unwrap().split_once('\n').unwrap();
            let (exchange, _) = ScramExchange::start(first.as_bytes(), SERVER_NONCE).unwrap();
            assert_eq!(exchange.parse_final(last.as_bytes()).unwrap().1, [1, 2, 3]);
        }
    }
}
