//! The reply that callers in the process match on. It is released as `Reply` with all its variants, so it cannot grow. Any other type
//! of RESP3 is a [`BasicReply::Push`] of its type's byte and its text, whereas a real push begins with a string.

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
        let items: usize = match self {
            Self::Array(all) | Self::Set(all) | Self::Push(all) => {
                all.iter().map(Self::approximate_bytes).sum()
            }
            Self::Map(pairs) | Self::Named(pairs) | Self::Pairs(pairs) => {
                pairs.iter().map(|(one, other)| one.approximate_bytes() + other.approximate_bytes()).sum()
            }
            _ => return Reply::from(self.clone()).approximate_bytes(),
        };
        Reply::NoArray.approximate_bytes() + items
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

    /// Replaces the pushes that stand for scalars with those scalars' forms in RESP2, at any depth.
    pub(crate) fn downgrade_scalars(&mut self) {
        match self {
            Self::Push(items) => match decode_scalar(items) {
                Some(Reply::Boolean(value)) => *self = Self::Integer(value.into()),
                Some(Reply::BigNumber(digits) | Reply::LongDouble(digits)) => {
                    *self = Self::Bulk(digits.into())
                }
                Some(Reply::Verbatim(content)) => {
                    *self = Self::Bulk(content.slice_ref(verbatim_text(&content)))
                }
                _ => {}
            },
            Self::Array(all) | Self::Set(all) => all.iter_mut().for_each(Self::downgrade_scalars),
            Self::Map(pairs) | Self::Named(pairs) | Self::Pairs(pairs) => {
                pairs.iter_mut().flat_map(|(one, other)| [one, other]).for_each(Self::downgrade_scalars);
            }
            _ => {}
        }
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
            Reply::Boolean(value) => encode_scalar(b'#', Bytes::from(if value { "t" } else { "f" })),
            Reply::BigNumber(digits) => encode_scalar(b'(', digits.into()),
            Reply::LongDouble(digits) => encode_scalar(b',', digits.into()),
            Reply::Verbatim(content) => encode_scalar(b'=', content),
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
            BasicReply::Push(all) => decode_scalar(&all).unwrap_or_else(|| Self::Push(convert_all(all))),
        }
    }
}

pub(crate) fn convert_all<A, B: From<A>>(all: Vec<A>) -> Vec<B> {
    all.into_iter().map(B::from).collect()
}

fn convert_pairs<A, B: From<A>>(pairs: Vec<(A, A)>) -> Vec<(B, B)> {
    pairs.into_iter().map(|(one, other)| (one.into(), other.into())).collect()
}

fn encode_scalar(type_byte: u8, text: Bytes) -> BasicReply {
    BasicReply::Push(vec![BasicReply::Integer(type_byte.into()), BasicReply::Bulk(text)])
}

/// The scalar that the items of a push stand for, unless it is a real one.
fn decode_scalar(items: &[BasicReply]) -> Option<Reply> {
    let [BasicReply::Integer(type_byte), BasicReply::Bulk(text)] = items else { return None };
    let digits = || String::from_utf8_lossy(text).into_owned();
    match u8::try_from(*type_byte).ok()? {
        b'#' => Some(Reply::Boolean(*text == "t")),
        b'(' => Some(Reply::BigNumber(digits())),
        b',' => Some(Reply::LongDouble(digits())),
        b'=' => Some(Reply::Verbatim(text.clone())),
        _ => None,
    }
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
            let mut reply = BasicReply::from(nest(scalar));
            reply.downgrade_scalars();
            assert_eq!(Reply::from(reply), nest(basic));
        }
    }

    /// The engine's callers get each scalar with its released shape, size and encoding.
    #[test]
    fn resp3_scalars_keep_their_released_form() {
        for (scalar, type_byte, text, encodings) in [
            (Reply::Boolean(false), 35, "f", ":0 #f "),
            (Reply::big_number("12"), 40, "12", "$2 12 (12 "),
            (Reply::long_double(180.0), 44, "180", "$3 180 ,180 "),
            (Reply::verbatim(b"md", b"hi"), 61, "md :hi", "$2 hi =6 md :hi "),
        ] {
            let (reply, mut out) = (BasicReply::from(scalar), Vec::new());
            assert_eq!(
                reply,
                BasicReply::Push(vec![BasicReply::Integer(type_byte), BasicReply::bulk_from_text(text)])
            );
            assert_eq!(reply.approximate_bytes(), 96 + text.len());
            reply.encode(false, &mut out);
            reply.encode(true, &mut out);
            assert_eq!(String::from_utf8(out).unwrap().replace("\r\n", " "), encodings);
        }
    }

    /// The further variants make no reply larger.
    #[test]
    fn both_replies_have_one_size() {
        assert_eq!(size_of::<Option<Reply>>(), size_of::<Option<BasicReply>>());
    }
}
