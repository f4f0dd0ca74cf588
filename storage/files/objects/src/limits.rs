//! The limits on objects, uploads and listings.

use std::time::Duration;

/// The longest key, in bytes of UTF-8.
pub const KEY_BYTES_MAX: usize = 1024;

/// The largest object: 5 TiB.
pub const OBJECT_BYTES_MAX: u64 = 5 << 40;

/// An object that is put in one piece of at most this size stays in its key.
pub const INLINE_BYTES_MAX: usize = 4 << 10;

/// The most parts of an upload of any kind, because the object's value lists them. A writer by offset must therefore choose
/// parts of at least a 10,000th of the file.
pub const PARTS_MAX: u32 = 10_000;

/// The most bytes of names and values in an object's [`Attributes`](crate::Attributes).
pub const ATTRIBUTE_BYTES_MAX: usize = 32 << 10;

/// The most bytes of names and values in a [`Bucket`](crate::Bucket)'s attributes.
pub const BUCKET_ATTRIBUTE_BYTES_MAX: usize = 128 << 10;

/// The longest stored checksum of an object or a part.
pub const CHECKSUM_BYTES_MAX: usize = 67;

/// The most entries in one page of a listing.
pub const LIST_ENTRIES_MAX: usize = 10_000;

/// How long a completed upload still answers, for a client that missed the reply.
pub const COMPLETED_UPLOAD_TTL: Duration = Duration::from_secs(24 * 3600);
