//! Reads a request. No length that a client claims is allocated before its bytes have been seen.

use bytes::{Buf, Bytes};
use common::varint;

/// The most elements of all arrays of a request. Each may cost a lookup and an entry in the response.
const ELEMENTS_MAX: usize = 200_000;

/// A request's array elements may take this much memory, plus a multiple of the request's size.
const DECODED_BYTES_BASE: usize = 1 << 20;
const DECODED_BYTES_PER_BYTE: usize = 4;

/// Why a request is malformed. Kafka has no response for this: it closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("request ends inside a field")]
    Truncated,
    #[error("request has an invalid length prefix")]
    InvalidLength,
    #[error("request has null in a field that is not nullable")]
    UnexpectedNull,
    #[error("request has a string that is not UTF-8")]
    InvalidUtf8,
    #[error("request has too many array elements")]
    TooManyElements,
}

/// The unread rest of a message of one version.
pub(crate) struct Decoder {
    input: Bytes,
    version: i16,
    is_flexible: bool,
    elements_left: usize,
    decoded_bytes_left: usize,
}

impl Decoder {
    pub(crate) fn new(input: Bytes, version: i16, is_flexible: bool) -> Self {
        let decoded_bytes_left = DECODED_BYTES_BASE + DECODED_BYTES_PER_BYTE * input.len();
        Self { input, version, is_flexible, elements_left: ELEMENTS_MAX, decoded_bytes_left }
    }

    pub(crate) fn version(&self) -> i16 {
        self.version
    }

    /// Reads the rest in another encoding: a request's header starts classic in every version.
    pub(crate) fn with_version(self, version: i16, is_flexible: bool) -> Self {
        Self { version, is_flexible, ..self }
    }

    pub(crate) fn skip_tagged_fields(&mut self) -> Result<(), DecodeError> {
        if self.is_flexible {
            for _ in 0..self.take_varint()? {
                let (_tag, length) = (self.take_varint()?, self.take_varint()?);
                self.take(length)?;
            }
        }
        Ok(())
    }

    pub(super) fn take_fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let bytes = *self.input.first_chunk().ok_or(DecodeError::Truncated)?;
        self.input.advance(N);
        Ok(bytes)
    }

    pub(super) fn take_string(&mut self) -> Result<Option<String>, DecodeError> {
        let Some(length) = self.take_length(i16::from_be_bytes)? else { return Ok(None) };
        if length > i16::MAX as usize {
            return Err(DecodeError::InvalidLength);
        }
        let bytes = self.take(length)?;
        Ok(Some(str::from_utf8(&bytes).map_err(|_| DecodeError::InvalidUtf8)?.to_owned()))
    }

    /// The result shares the request's buffer, and keeps all of it alive.
    pub(super) fn take_bytes(&mut self) -> Result<Option<Bytes>, DecodeError> {
        self.take_length(i32::from_be_bytes)?.map(|length| self.take(length)).transpose()
    }

    pub(super) fn take_array<T>(
        &mut self,
        decode: impl Fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<Vec<T>>, DecodeError> {
        let Some(count) = self.take_length(i32::from_be_bytes)? else { return Ok(None) };
        if count > self.input.len() {
            return Err(DecodeError::Truncated);
        }
        let charge = |left: usize, cost: usize| left.checked_sub(cost).ok_or(DecodeError::TooManyElements);
        self.elements_left = charge(self.elements_left, count)?;
        self.decoded_bytes_left = charge(self.decoded_bytes_left, count * size_of::<T>())?;
        (0..count).map(|_| decode(self)).collect::<Result<_, _>>().map(Some)
    }

    fn take(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        if length > self.input.len() {
            return Err(DecodeError::Truncated);
        }
        Ok(self.input.split_to(length))
    }

    /// A length prefix, which is a `Classic` in classic versions; `None` for null.
    fn take_length<const N: usize, Classic: Into<i32>>(
        &mut self,
        from_bytes: impl Fn([u8; N]) -> Classic,
    ) -> Result<Option<usize>, DecodeError> {
        if self.is_flexible {
            return Ok(self.take_varint()?.checked_sub(1));
        }
        match from_bytes(self.take_fixed()?).into() {
            -1 => Ok(None),
            length => usize::try_from(length).map(Some).map_err(|_| DecodeError::InvalidLength),
        }
    }

    /// An unsigned varint of at most five bytes.
    fn take_varint(&mut self) -> Result<usize, DecodeError> {
        let (head, error) = match self.input.get(..5) {
            Some(head) => (head, DecodeError::InvalidLength),
            None => (&self.input[..], DecodeError::Truncated),
        };
        let mut rest = head;
        let value = varint::read(&mut rest).ok_or(error)?;
        self.input.advance(head.len() - rest.len());
        usize::try_from(value).map_err(|_| DecodeError::InvalidLength)
    }
}
