//! The values of RESP3 for which [`Reply`] has no variant.
//!
//! That enum is released, so it cannot get any. Such a value is therefore a [`Reply::Push`] of its type's byte and its text, whereas a real
//! push begins with a string. Only connections and scripts may receive one.

use super::{Reply, write_header, write_line};
use bytes::Bytes;

/// The length of a verbatim string's format, which a colon follows.
const FORMAT_BYTES: usize = 3;

/// The byte that begins the value in RESP3.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum ScalarType {
    Boolean = b'#',
    BigNumber = b'(',
    Double = b',',
    Verbatim = b'=',
}

/// See the [module](self).
pub(crate) struct Resp3Scalar {
    kind: ScalarType,
    text: Bytes,
}

impl Resp3Scalar {
    pub(crate) fn boolean(value: bool) -> Reply {
        Self::wrap(ScalarType::Boolean, if value { "t" } else { "f" })
    }

    pub(crate) fn big_number(digits: &str) -> Reply {
        Self::wrap(ScalarType::BigNumber, digits.replace(['\r', '\n'], " "))
    }

    /// A double with 17 decimal places, less trailing zeros.
    pub(crate) fn long_double(number: f64) -> Reply {
        let text = format!("{number:.17}");
        Self::wrap(ScalarType::Double, text.trim_end_matches('0').trim_end_matches('.').to_owned())
    }

    /// The format is cut or padded to its fixed length.
    pub(crate) fn verbatim(format: &[u8], text: &[u8]) -> Reply {
        let format = Vec::from_iter(format.iter().chain(&[b' '; FORMAT_BYTES]).take(FORMAT_BYTES).copied());
        Self::wrap(ScalarType::Verbatim, [&format[..], b":", text].concat())
    }

    fn wrap(kind: ScalarType, text: impl Into<Bytes>) -> Reply {
        Reply::Push(vec![Reply::Integer(kind as i64), Reply::Bulk(text.into())])
    }

    /// The value that the items of a push stand for, unless it is a real one.
    pub(crate) fn from_push(items: &[Reply]) -> Option<Self> {
        let [Reply::Integer(byte), Reply::Bulk(text)] = items else { return None };
        let kinds = [ScalarType::Boolean, ScalarType::BigNumber, ScalarType::Double, ScalarType::Verbatim];
        Some(Self { kind: kinds.into_iter().find(|kind| *kind as i64 == *byte)?, text: text.clone() })
    }

    pub(crate) fn to_double(&self) -> Option<f64> {
        (self.kind == ScalarType::Double).then(|| str::from_utf8(&self.text).ok()?.parse().ok())?
    }

    pub(crate) fn into_resp2(self) -> Reply {
        match self.kind {
            ScalarType::Boolean => Reply::Integer((self.text == "t").into()),
            ScalarType::BigNumber | ScalarType::Double => Reply::Bulk(self.text),
            ScalarType::Verbatim => Reply::Bulk(self.text.slice(self.text.len().min(FORMAT_BYTES + 1)..)),
        }
    }

    pub(super) fn encode(self, is_modern: bool, out: &mut Vec<u8>) {
        match self.kind {
            _ if !is_modern => self.into_resp2().encode(false, out),
            ScalarType::Verbatim => {
                write_header(out, self.kind as u8, self.text.len());
                out.extend_from_slice(&self.text);
                out.extend_from_slice(b"\r\n");
            }
            kind => write_line(out, kind as u8, &String::from_utf8_lossy(&self.text)),
        }
    }

    /// Replaces all such values in a reply with their forms in RESP2, for callers that match on it.
    pub(crate) fn replace_all(reply: &mut Reply) {
        match reply {
            Reply::Push(items) => {
                if let Some(scalar) = Self::from_push(items) {
                    *reply = scalar.into_resp2();
                }
            }
            Reply::Array(all) | Reply::Set(all) => all.iter_mut().for_each(Self::replace_all),
            Reply::Map(pairs) | Reply::Named(pairs) | Reply::Pairs(pairs) => {
                pairs.iter_mut().flat_map(|(one, other)| [one, other]).for_each(Self::replace_all);
            }
            _ => {}
        }
    }
}
