//! The reply that callers in the process match on. It is released as `Reply` with all its variants, so it cannot grow; any other type
//! of RESP3 becomes its form in RESP2.

use crate::reply::{Reply, TOO_LARGE_TEXT, verbatim_text};
use bytes::Bytes;
use std::borrow::Cow;

/// A RESP reply of one of the basic types.
#[derive(Clone, Debug, PartialEq)]
pub enum BasicReply {
    /// A simple string.
    Simple(Cow<'static, str>),
    /// An upper-case error code, followed by a message.
    Error(Cow<'static, str>),
    /// An integer.
    Integer(i64),
    /// A bulk string of arbitrary bytes.
    Bulk(Bytes),
    /// A null bulk string.
    Nothing,
    /// A null array.
    NoArray,
    /// An array of replies.
    Array(Vec<BasicReply>),
    /// A map; a flat array in RESP2.
    Map(Vec<(BasicReply, BasicReply)>),
    /// A map; an array of pairs in RESP2.
    Named(Vec<(BasicReply, BasicReply)>),
    /// An array of pairs; a flat array in RESP2.
    Pairs(Vec<(BasicReply, BasicReply)>),
    /// An unordered set.
    Set(Vec<BasicReply>),
    /// A floating-point number.
    Double(f64),
    /// Human-readable text; a verbatim string in RESP3.
    Text(String),
    /// An out-of-band push message.
    Push(Vec<BasicReply>),
}

impl BasicReply {
    /// `+OK`.
    pub const OK: Self = Self::Simple(Cow::Borrowed("OK"));

    /// The error that replaces a reply larger than [`REPLY_BYTES_MAX`](crate::REPLY_BYTES_MAX).
    pub const TOO_LARGE: Self = Self::Error(Cow::Borrowed(TOO_LARGE_TEXT));

    /// The reply's approximate size in bytes, in memory or encoded.
    pub fn approximate_bytes(&self) -> usize {
        Reply::from(self.clone()).approximate_bytes()
    }

    /// A bulk string with a copy of `text`.
    pub fn bulk_from_text(text: impl AsRef<[u8]>) -> Self {
        Reply::bulk_from_text(text).into()
    }

    /// An integer reply.
    pub fn integer_from_count(count: usize) -> Self {
        Reply::integer_from_count(count).into()
    }

    /// An array of bulk strings.
    pub fn bulk_array(all: impl IntoIterator<Item = Bytes>) -> Self {
        Reply::bulk_array(all).into()
    }

    /// Appends the encoded reply to `out`, in RESP3 if `is_modern`.
    pub fn encode(&self, is_modern: bool, out: &mut Vec<u8>) {
        Reply::from(self.clone()).encode(is_modern, out);
    }
}

impl From<Reply> for BasicReply {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Simple(text) => Self::Simple(text),
            Reply::Error(text) => Self::Error(text),
            Reply::Integer(number) => Self::Integer(number),
            Reply::Bulk(bytes) => Self::Bulk(bytes),
            Reply::Nothing => Self::Nothing,
            Reply::NoArray => Self::NoArray,
            Reply::Array(all) => Self::Array(convert_all(all)),
            Reply::Map(pairs) => Self::Map(convert_pairs(pairs)),
            Reply::Named(pairs) => Self::Named(convert_pairs(pairs)),
            Reply::Pairs(pairs) => Self::Pairs(convert_pairs(pairs)),
            Reply::Set(all) => Self::Set(convert_all(all)),
            Reply::Double(number) => Self::Double(number),
            Reply::Text(text) => Self::Text(text),
            Reply::Push(all) => Self::Push(convert_all(all)),
            Reply::Boolean(value) => Self::Integer(value.into()),
            Reply::BigNumber(digits) | Reply::LongDouble(digits) => Self::Bulk(digits.into()),
            Reply::Verbatim(content) => Self::Bulk(content.slice_ref(verbatim_text(&content))),
        }
    }
}

impl From<BasicReply> for Reply {
    fn from(reply: BasicReply) -> Self {
        match reply {
            BasicReply::Simple(text) => Self::Simple(text),
            BasicReply::Error(text) => Self::Error(text),
            BasicReply::Integer(number) => Self::Integer(number),
            BasicReply::Bulk(bytes) => Self::Bulk(bytes),
            BasicReply::Nothing => Self::Nothing,
            BasicReply::NoArray => Self::NoArray,
            BasicReply::Array(all) => Self::Array(convert_all(all)),
            BasicReply::Map(pairs) => Self::Map(convert_pairs(pairs)),
            BasicReply::Named(pairs) => Self::Named(convert_pairs(pairs)),
            BasicReply::Pairs(pairs) => Self::Pairs(convert_pairs(pairs)),
            BasicReply::Set(all) => Self::Set(convert_all(all)),
            BasicReply::Double(number) => Self::Double(number),
            BasicReply::Text(text) => Self::Text(text),
            BasicReply::Push(all) => Self::Push(convert_all(all)),
        }
    }
}

pub(crate) fn convert_all<A, B: From<A>>(all: Vec<A>) -> Vec<B> {
    all.into_iter().map(B::from).collect()
}

fn convert_pairs<A, B: From<A>>(pairs: Vec<(A, A)>) -> Vec<(B, B)> {
    pairs.into_iter().map(|(one, other)| (one.into(), other.into())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Callers in the process get only the released kinds of replies, at any depth.
    #[test]
    fn resp3_scalars_are_replaced() {
        let nest = |inner| Reply::Map(vec![(Reply::OK, Reply::Array(vec![inner]))]);
        for (scalar, basic) in [
            (Reply::Boolean(true), Reply::Integer(1)),
            (Reply::big_number("12"), Reply::bulk_from_text("12")),
            (Reply::long_double(1.5), Reply::bulk_from_text("1.5")),
            (Reply::verbatim(b"md", b"hi"), Reply::bulk_from_text("hi")),
        ] {
            assert_eq!(Reply::from(BasicReply::from(nest(scalar))), nest(basic));
        }
    }

    /// The further variants make no reply larger.
    #[test]
    fn both_replies_have_one_size() {
        assert_eq!(size_of::<Option<Reply>>(), size_of::<Option<BasicReply>>());
    }
}
