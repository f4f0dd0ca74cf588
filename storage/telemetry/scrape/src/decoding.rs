//! The limits and errors of decoding a page, or the body of a push.

use proto::Error;
use std::fmt;

/// The most bytes of one request or scrape, after decompression.
pub const DECODED_BYTES_MAX: usize = 16 << 20;
/// The most samples of one request or scrape.
pub const SAMPLES_MAX: usize = 200_000;

/// Why nothing of a body can be used.
#[derive(Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// It exceeds [`DECODED_BYTES_MAX`] or [`SAMPLES_MAX`].
    TooLarge,
    /// It breaks the rules of its format.
    Malformed(String),
    /// It has another format.
    Unsupported(String),
    /// The node could not decode it, usually for lack of memory.
    Node(Error),
}

impl From<Error> for DecodeError {
    fn from(error: Error) -> Self {
        Self::Node(error)
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge => {
                write!(f, "the body has more than {} MiB or {SAMPLES_MAX} samples", DECODED_BYTES_MAX >> 20)
            }
            Self::Malformed(why) | Self::Unsupported(why) => f.write_str(why),
            Self::Node(error) => f.write_str(&error.message),
        }
    }
}

/// A meter that gives three quarters of `capacity`.
#[cfg(test)]
pub(crate) fn test_meter(capacity: usize) -> service_series::MemoryMeter {
    use service_host::{MemoryClass, RequestMemory};
    service_series::MemoryMeter::new(
        &RequestMemory::with_capacity(capacity).account("test", MemoryClass::Write),
    )
}
