//! Several independent transactions in one request to `/v1/txn`.
//!
//! Each keeps the message and the reply that it has alone. A node of an earlier build rejects the whole message as a bad
//! request, without effect, and the client then sends the transactions one by one.

use crate::{DecodeError, Error, VERSION, decode, encode};

/// The most transactions in one batch.
pub const TRANSACTION_BATCH_MAX: usize = 256;

/// The first byte after the version. A single transaction has an integer there, and no integer starts with this byte.
const MARKER: u8 = 0xff;

/// Encoded [`TransactionRequest`](crate::TransactionRequest)s without reads, ranges or sequences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionBatch<'a>(pub Vec<&'a [u8]>);

/// For each transaction of a batch, its encoded [`TransactionResultRef`](crate::TransactionResultRef) or its error.
pub type TransactionBatchReply<'a> = Vec<Result<&'a [u8], Error>>;

impl<'a> TransactionBatch<'a> {
    /// The batch's message.
    pub fn encode(&self) -> Vec<u8> {
        encode(&(MARKER, &self.0))
    }

    /// The batch in `message`; `None` if the message is of another kind.
    ///
    /// # Errors
    /// If the message starts like a batch but is malformed.
    pub fn decode(message: &'a [u8]) -> Result<Option<Self>, DecodeError> {
        if !message.starts_with(&[VERSION, MARKER]) {
            return Ok(None);
        }
        decode::<(u8, Vec<&[u8]>)>(message).map(|(_, transactions)| Some(Self(transactions)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TransactionRequest;

    /// A batch keeps its bytes, and neither it nor a single transaction can be mistaken for the other.
    #[test]
    fn golden_batch() {
        let batch = TransactionBatch(vec![b"ab", b"c"]);
        let message = batch.encode();
        assert_eq!(message, [1, 0xff, 2, 2, b'a', b'b', 1, b'c']);
        assert_eq!(TransactionBatch::decode(&message), Ok(Some(batch)));
        assert!(TransactionBatch::decode(&message[..7]).is_err());
        assert!(crate::decode_part::<u32>(&message[1..]).is_err(), "it has no deadline");
        for deadline_ms in [0, 250, 255, 65_535, u32::MAX] {
            let single = encode(&TransactionRequest { deadline_ms, ..TransactionRequest::default() });
            assert_eq!(TransactionBatch::decode(&single), Ok(None));
        }
    }
}
