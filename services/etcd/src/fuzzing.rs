//! The check that tests/fuzz runs on the framing and the decoding of requests.

use crate::framing::{Encoding, MessageBuffer, check_transaction_parts, grpc_frame};
use crate::kv::transaction::Transaction;
use crate::messages::{Message, TxnRequest, WatchRequest};
use bytes::Bytes;

const TRANSACTION: &str = r#"{"compare":[{"key":"YQ==","target":"MOD","modRevision":"7"}],"success":[{"request_put":{"key":"YQ==",
    "lease":5}},{"request_txn":{"failure":[{"request_delete_range":{"key":"Yg==","range_end":"AA=="}}]}}]}"#;

/// Reads `input` as a stream of requests in both encodings.
///
/// # Panics
/// If the messages depend on how the stream is cut, or one changes on its way through JSON.
pub fn check(input: &[u8]) {
    check_transaction_parts(&input.repeat(1 + trees::INSTRUCTIONS_MAX / input.len().max(1))).ok();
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
    vec![TRANSACTION.into(), frame.expect("it is valid"), watch.into()]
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
