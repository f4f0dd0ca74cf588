//! A part of a response that is measured first, and encoded again only when the socket takes it.

use bytes::Bytes;
use std::fmt;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct DeferredBytes {
    pub(super) length: usize,
    /// What `encode` keeps alive.
    pub(super) source_bytes: usize,
    pub(super) has_error: bool,
    /// Returns the same bytes each time.
    pub(super) encode: Arc<dyn Fn() -> Vec<Bytes> + Send + Sync>,
}

impl fmt::Debug for DeferredBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} deferred bytes", self.length)
    }
}

impl PartialEq for DeferredBytes {
    fn eq(&self, other: &Self) -> bool {
        (self.encode)() == (other.encode)()
    }
}
