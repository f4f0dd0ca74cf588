//! How a transaction depends on values that its client has read.

use crate::command::Relation;
use crate::key_range::KeyRange;
use bincode::{BorrowDecode, Encode};

/// An instruction that depends on values. For keys that were written after the read, the tree uses its copies of their values.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ValueUse<'a> {
    /// The index of an `If`, or of a `Put` that keeps its key's value.
    pub instruction: usize,
    /// The revision of the read.
    pub since: u64,
    /// One more condition of the `If`.
    pub comparison: Option<ValueComparison<'a>>,
}

/// A condition on the value of each key in a range. It fails if the range has none.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ValueComparison<'a> {
    /// The keys.
    pub range: KeyRange<&'a [u8]>,
    /// How their values must relate to the operand.
    pub relation: Relation,
    /// The right side.
    pub operand: &'a [u8],
    /// The first keys whose values failed when they were read, in order.
    pub failing_keys: Vec<&'a [u8]>,
    /// Whether later keys failed too.
    pub has_more_failures: bool,
}
