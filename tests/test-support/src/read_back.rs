//! Bytes that are read as a message, and what follows from their being one.

use super::memory::Bound;
use bincode::{BorrowDecode, Encode};
use std::fmt::Debug;

/// Decodes `bytes` as a message within a memory bound; a successful result must survive a round trip unchanged.
pub fn read_back<M>(bytes: &[u8], bound: Bound)
where
    M: Encode + for<'a> BorrowDecode<'a, ()> + PartialEq + Debug,
{
    if let Ok(message) = bound.hold(bytes, || proto::decode::<M>(bytes)) {
        assert_eq!(proto::decode(&proto::encode(&message)), Ok(message));
    }
}
