//! The check that tests/fuzz runs on the framing and the decoding of requests.

use crate::auth::passwords::parse_hash;
use crate::authority::Http2FrameScanner;
use crate::framing::{Encoding, MessageBuffer, check_transaction_parts, grpc_frame};
use crate::kv::transaction::Transaction;
use crate::messages::{Message, TxnRequest, WatchRequest};
use access::etcd::EtcdUserClaim;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;

const TRANSACTION: &str = r#"{"compare":[{"key":"YQ==","target":"MOD","modRevision":"7"}],"success":[{"request_put":{"key":"YQ==",
    "lease":5}},{"request_txn":{"failure":[{"request_delete_range":{"key":"Yg==","range_end":"AA=="}}]}}]}"#;

/// HTTP/2's preface, and the head of a frame with 64 bytes of headers.
const HEADERS_START: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x40\x01\x04\0\0\0\x01";

/// Reads `input` as a login token, a password's hash, HTTP/2's headers, and as a stream of requests in both encodings.
///
/// # Panics
/// If the messages depend on how the stream is cut, or one changes on its way through JSON.
pub fn check(input: &[u8]) {
    EtcdUserClaim::from_token(&String::from_utf8_lossy(input));
    parse_hash(&BASE64_STANDARD.encode(input));
    check_transaction_parts(&input.repeat(1 + trees::INSTRUCTIONS_MAX / input.len().max(1))).ok();
    let [whole, in_pieces] = [usize::MAX, 3].map(|piece_bytes| {
        let (mut stream, mut scanner) = ([HEADERS_START, input].concat(), Http2FrameScanner::new());
        stream.chunks_mut(piece_bytes).for_each(|piece| scanner.mend(piece));
        stream
    });
    assert_eq!(whole, in_pieces);
    for encoding in [Encoding::Protobuf, Encoding::Json] {
        let messages = split(encoding, input, usize::MAX);
        assert_eq!(messages, split(encoding, input, 3));
        for message in messages {
            round_trip::<WatchRequest>(encoding, message.clone());
            round_trip(encoding, message).inspect(|request| drop(Transaction::parse(request, 128)));
        }
    }
}

/// Valid inputs.
///
/// # Panics
/// Never: they are valid.
pub fn samples() -> Vec<Vec<u8>> {
    let frame =
        Encoding::Json.decode::<TxnRequest>(TRANSACTION.into()).and_then(|request| grpc_frame(&request));
    let watch = br#"{"create_request":{"key":"YQ==","filters":["NOPUT"],"x":"\"}"}} {"progress_request":{}}"#;
    let (token, hash) = (format!("etcd.61.7.{}", "0".repeat(128)), format!("$2b$04${}", ".".repeat(53)));
    let headers = b"\x83\x41\x03a,b\x40\x0a:authority\x81\x1f\x7e\x01#";
    vec![
        TRANSACTION.into(),
        frame.expect("it is valid"),
        watch.into(),
        token.into(),
        hash.into(),
        headers.into(),
    ]
}

fn split(encoding: Encoding, input: &[u8], piece_bytes: usize) -> Vec<Bytes> {
    let (mut buffer, mut messages) = (MessageBuffer::new(encoding, 1 << 20), Vec::new());
    for piece in input.chunks(piece_bytes) {
        buffer.push(piece);
        while let Some(message) = buffer.take().transpose() {
            let Ok(message) = message else { return messages };
            messages.push(message);
        }
    }
    messages
}

fn round_trip<M: Message + PartialEq>(encoding: Encoding, message: Bytes) -> Option<M> {
    let decoded: M = encoding.decode(message).ok()?;
    assert!(M::from_json(&decoded.to_json(&[]), &[]).is_ok_and(|again| again == decoded));
    Some(decoded)
}
