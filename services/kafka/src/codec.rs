//! Kafka's wire encoding, and the macro [`message!`] that declares a request or response in all its versions.
//!
//! An API's *classic* versions prefix strings, bytes and arrays with a fixed-size length. Its *flexible* versions use a varint
//! of the length plus one, and end every struct with tagged fields. All tagged fields of our versions are optional hints, so
//! the decoder skips them and the encoder writes none.

mod decoder;
mod deferred;
mod encoder;

pub(crate) use decoder::{DecodeError, Decoder};
pub(crate) use encoder::Encoder;

use bytes::Bytes;
use deferred::DeferredBytes;
use std::sync::Arc;

/// A type that can be a field of a message. `Option` is the nullable form of a string, bytes or an array.
pub(crate) trait WireField: Sized {
    fn decode(decoder: &mut Decoder) -> Result<Self, DecodeError>;
    fn encode(&self, encoder: &mut Encoder);
}

/// Declares structs that implement [`WireField`] and `Default`.
///
/// A field is `name: Type [versions] = default`. Without `[versions]` it is in all versions; a version that lacks it decodes
/// it as its default, which is the type's unless one is given.
macro_rules! message {
    ($(
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident {
            $($(#[$field_attribute:meta])* $field:ident: $type:ty $([$versions:expr])? $(= $default:expr)?),+ $(,)?
        }
    )+) => {$(
        $(#[$attribute])*
        #[derive(Clone, Debug, PartialEq)]
        pub(crate) struct $name {
            $($(#[$field_attribute])* pub(crate) $field: $type,)+
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $crate::codec::message!(@default $($default)?),)+ }
            }
        }

        impl $crate::codec::WireField for $name {
            fn decode(decoder: &mut $crate::codec::Decoder) -> Result<Self, $crate::codec::DecodeError> {
                let message = Self {$(
                    $field: if $crate::codec::message!(@has decoder $($versions)?) {
                        $crate::codec::WireField::decode(decoder)?
                    } else {
                        $crate::codec::message!(@default $($default)?)
                    },
                )+};
                decoder.skip_tagged_fields()?;
                Ok(message)
            }

            fn encode(&self, encoder: &mut $crate::codec::Encoder) {
                $(if $crate::codec::message!(@has encoder $($versions)?) {
                    $crate::codec::WireField::encode(&self.$field, encoder);
                })+
                encoder.put_no_tagged_fields();
            }
        }
    )+};
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
    (@has $coder:ident) => { true };
    (@has $coder:ident $versions:expr) => { ($versions).contains(&$coder.version()) };
}
pub(crate) use message;

macro_rules! big_endian {
    ($($type:ty),+) => {$(
        impl WireField for $type {
            fn decode(decoder: &mut Decoder) -> Result<Self, DecodeError> {
                decoder.take_fixed().map(Self::from_be_bytes)
            }

            fn encode(&self, encoder: &mut Encoder) {
                encoder.put_slice(&self.to_be_bytes());
            }
        }
    )+};
}
// A `u128` is a UUID.
big_endian!(i8, i16, i32, i64, u128, f64);

impl WireField for bool {
    fn decode(decoder: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(i8::decode(decoder)? != 0)
    }

    fn encode(&self, encoder: &mut Encoder) {
        i8::from(*self).encode(encoder);
    }
}

/// An array whose first elements a large response need not hold in memory.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LazyArray<T> {
    deferred: Vec<DeferredBytes>,
    deferred_count: usize,
    /// The last elements.
    pub(crate) ready: Vec<T>,
}

impl<T: WireField + 'static> LazyArray<T> {
    /// Adds the elements of `build`, which holds `source_bytes`. It runs now and when they are sent, and must return the same.
    pub(crate) fn defer(
        &mut self,
        version: i16,
        is_flexible: bool,
        source_bytes: usize,
        build: impl Fn() -> Vec<T> + Send + Sync + 'static,
    ) {
        let encode = move || {
            let (mut encoder, elements) = (Encoder::new(version, is_flexible), build());
            elements.iter().for_each(|element| element.encode(&mut encoder));
            (encoder, elements.len())
        };
        let (measured, count) = encode();
        let encode = Arc::new(move || encode().0.into_segments());
        self.deferred_count += count;
        self.deferred.push(DeferredBytes {
            length: measured.encoded_bytes(),
            source_bytes,
            has_error: measured.has_error,
            encode,
        });
    }
}

impl<T: WireField> WireField for LazyArray<T> {
    fn decode(decoder: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { deferred: Vec::new(), deferred_count: 0, ready: WireField::decode(decoder)? })
    }

    fn encode(&self, encoder: &mut Encoder) {
        encoder.put_length(Some(self.deferred_count + self.ready.len()), size_of::<i32>());
        self.deferred.iter().for_each(|part| encoder.put_deferred(part.clone()));
        self.ready.iter().for_each(|element| element.encode(encoder));
    }
}

macro_rules! length_prefixed {
    ($([$($generics:tt)*] $type:ty: $take:ident $(($decode:expr))?, $put:ident $(($encode:expr))?;)+) => {$(
        impl<$($generics)*> WireField for Option<$type> {
            fn decode(decoder: &mut Decoder) -> Result<Self, DecodeError> {
                decoder.$take($($decode)?)
            }

            fn encode(&self, encoder: &mut Encoder) {
                encoder.$put(self.as_ref().map(|value| value as _) $(, $encode)?);
            }
        }

        impl<$($generics)*> WireField for $type {
            fn decode(decoder: &mut Decoder) -> Result<Self, DecodeError> {
                decoder.$take($($decode)?)?.ok_or(DecodeError::UnexpectedNull)
            }

            fn encode(&self, encoder: &mut Encoder) {
                encoder.$put(Some(self) $(, $encode)?);
            }
        }
    )+};
}
length_prefixed! {
    [] String: take_string, put_string;
    [] Bytes: take_bytes, put_bytes;
    [T: WireField] Vec<T>: take_array(T::decode), put_array(T::encode);
}

#[cfg(test)]
mod tests {
    use super::*;

    message! {
        struct Outer { name: String, timeout_ms: i32 [1..] = -1, items: Option<Vec<Inner>>, old: bool [..=1] }
        struct Inner { payload: Option<Bytes> }
    }

    fn sample() -> Outer {
        let items = vec![Inner { payload: Some(Bytes::from_static(b"xy")) }, Inner { payload: None }];
        Outer { name: "a".into(), timeout_ms: 7, items: Some(items), old: true }
    }

    fn encode(message: &impl WireField, version: i16) -> Vec<Bytes> {
        let mut encoder = Encoder::new(version, version >= 2);
        message.encode(&mut encoder);
        encoder.into_segments()
    }

    fn decode<T: WireField>(bytes: &[u8], version: i16) -> Result<T, DecodeError> {
        T::decode(&mut Decoder::new(Bytes::copy_from_slice(bytes), version, version >= 2))
    }

    /// Deferred fields give the same bytes, and only one at a time takes memory.
    #[test]
    fn deferred_fields_are_not_held() {
        let numbers = |first: i32| Vec::from_iter(first..first + 5_000);
        for version in [0, 2] {
            let mut array = LazyArray { ready: numbers(99), ..LazyArray::default() };
            (0..99).for_each(|first| array.defer(version, version >= 2, 100, move || numbers(first)));
            let mut encoder = Encoder::new(version, version >= 2);
            array.encode(&mut encoder);
            let whole = encode(&Vec::from_iter((0..100).flat_map(numbers)), version).concat();
            assert_eq!(encoder.encoded_bytes(), whole.len());
            assert!(encoder.held_bytes() < whole.len() / 10);
            assert!(encoder.into_segments().concat() == whole);
        }
    }

    /// Each version has its own fields and length prefixes, and absent fields decode as their defaults.
    #[test]
    fn golden_bytes() {
        let classic = b"\0\x01a\0\0\0\x02\0\0\0\x02xy\xff\xff\xff\xff\x01";
        assert_eq!(encode(&sample(), 0).concat(), classic);
        assert_eq!(decode(classic, 0), Ok(Outer { timeout_ms: -1, ..sample() }));
        let flexible = b"\x02a\0\0\0\x07\x03\x03xy\0\0\0\0";
        assert_eq!(encode(&sample(), 2).concat(), flexible);
        assert_eq!(decode(flexible, 2), Ok(Outer { old: false, ..sample() }));
    }

    /// Unknown tagged fields are skipped.
    #[test]
    fn tagged_fields_are_skipped() {
        let two = decode::<Vec<Inner>>(b"\x03\0\x02\x00\x01z\x81\x01\x02zz\x02q\0", 2).unwrap();
        assert_eq!(two, [Inner { payload: None }, Inner { payload: Some(Bytes::from_static(b"q")) }]);
    }

    /// A claimed length allocates nothing, and a request cannot grow without bound when it is decoded.
    #[test]
    fn lengths_are_not_trusted() {
        assert_eq!(decode::<Vec<i64>>(b"\x7f\xff\xff\xff", 0), Err(DecodeError::Truncated));
        assert_eq!(decode::<Bytes>(b"\xff\xff\xff\xff\x07", 2), Err(DecodeError::Truncated));
        assert_eq!(decode::<Bytes>(b"\xff\xff\xff\xff\xff\x01", 2), Err(DecodeError::InvalidLength));
        assert_eq!(decode::<String>(b"\xff\xfe", 0), Err(DecodeError::InvalidLength));
        assert_eq!(decode::<String>(b"\xff\xff", 0), Err(DecodeError::UnexpectedNull));
        let empty_strings = encode(&vec![String::new(); 100_000], 2).concat();
        assert_eq!(decode::<Vec<String>>(&empty_strings, 2), Err(DecodeError::TooManyElements));
    }

    /// A large payload is passed on without a copy, and a string is cut to what its length prefix can hold.
    #[test]
    fn large_values() {
        let payload = Bytes::from(vec![1; 100_000]);
        assert_eq!(encode(&payload, 0)[1].as_ptr(), payload.as_ptr());
        let cut: String = decode(&encode(&"é".repeat(20_000), 0).concat(), 0).unwrap();
        assert_eq!(cut, "é".repeat(16_383));
    }
}
