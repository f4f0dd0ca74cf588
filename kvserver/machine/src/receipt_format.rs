//! How a transaction step names the [receipt](super::receipts) of its request, and how a node reads one.
//!
//! ```text
//!   step    0xA7 · message of ReceiptChange · message of TransactionStep     the commit also changes a receipt
//!           0xA7 · 0 · message of TransactionStep                            the write's own stamp is the client's
//!   query   a Get in the system space of   ?{key of the shard} · message of SessionStamp
//! ```
//! All need [`FormatLevel::RECEIPTS`](proto::FormatLevel::RECEIPTS).

use bincode::{BorrowDecode, Encode};
use proto::{Operation, RECEIPT_STEP_MARK, SessionStamp, SpaceId, VERSION, Version};

/// Precedes a step that is all of its request. It goes under the client's stamp in place of the node's, so its cached outcome
/// serves as the receipt and costs nothing more.
pub const CLIENT_STAMP_PREFIX: [u8; 2] = [RECEIPT_STEP_MARK, 0];

/// A compare-and-swap of a receipt's body, as a part of a commit. `None` stands for no receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ReceiptChange<'a> {
    /// The stamp of the whole request.
    pub stamp: SessionStamp,
    /// The body that the receipt must have.
    pub expected: Option<&'a [u8]>,
    /// The body that it gets.
    pub next: Option<&'a [u8]>,
}

impl<'a> ReceiptChange<'a> {
    /// The bytes that precede the step.
    pub fn to_step_prefix(self) -> Vec<u8> {
        let mut bytes = vec![RECEIPT_STEP_MARK];
        proto::encode_into(&self, &mut bytes);
        bytes
    }

    #[inline]
    pub(super) fn from_operation(operation: &Operation<'a>) -> Option<Self> {
        match *operation {
            Operation::Transact { step, .. } => split_receipt(step).0,
            _ => None,
        }
    }
}

/// The change that precedes a step, and the step's message. A malformed prefix stays in place, so the message fails to decode.
#[inline]
pub(super) fn split_receipt(step: &[u8]) -> (Option<ReceiptChange<'_>>, &[u8]) {
    match step {
        [RECEIPT_STEP_MARK, 0, message @ ..] => (None, message),
        [RECEIPT_STEP_MARK, VERSION, rest @ ..] => match proto::decode_part::<ReceiptChange<'_>>(rest) {
            Ok((change, used)) => (Some(change), &rest[used..]),
            Err(_) => (None, step),
        },
        _ => (None, step),
    }
}

/// See [`CLIENT_STAMP_PREFIX`].
pub(super) fn has_client_stamp(operation: &Operation<'_>) -> bool {
    matches!(operation, Operation::Transact { step, .. } if step.starts_with(&CLIENT_STAMP_PREFIX))
}

/// Reads a receipt. The reply is a value with its body, or else the cached outcome of a write that had this stamp itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceiptQuery(pub SessionStamp);

impl ReceiptQuery {
    /// The version in the reply if there is no receipt.
    pub const ABSENT: Version = Version(0);

    /// The key to read. `routing_key` is a key of the shard, without braces.
    pub fn to_system_key(self, routing_key: &[u8]) -> Vec<u8> {
        let mut key = [&b"?{"[..], routing_key, b"}"].concat();
        proto::encode_into(&self.0, &mut key);
        key
    }

    /// The query that a read stands for, if any.
    #[inline]
    pub(super) fn from_read(space: SpaceId, key: &[u8]) -> Option<Self> {
        let rest = (space == SpaceId::SYSTEM).then_some(key)?.strip_prefix(b"?{")?;
        proto::decode(&rest[rest.iter().position(|byte| *byte == b'}')? + 1..]).ok().map(Self)
    }
}
