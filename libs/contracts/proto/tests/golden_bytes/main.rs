//! Golden bytes: what one release writes to a disk or the wire, every later one must read.

mod controller;
mod lifecycle;
mod messages;

use bincode::{BorrowDecode, Encode};
use std::fmt::Debug;

/// `message` is encoded as `bytes`, and decoded from them.
#[track_caller]
fn assert_bytes<'a, M: Encode + BorrowDecode<'a, ()> + PartialEq + Debug>(message: M, bytes: &'a [u8]) {
    assert_eq!(proto::encode(&message), bytes, "{message:?}");
    assert_eq!(proto::decode(bytes), Ok(message));
}
