//! Hashes a request's body while its handler reads it, so that a retry can be told from another request without keeping the body.

use bincode::{Decode, Encode};
use bytes::Bytes;
use http_routes::ClientBody;
use hyper::body::{Body, Frame, SizeHint};
use sha2::{Digest, Sha256};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

/// Identifies a whole body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct BodyDigest {
    pub(super) length: u64,
    pub(super) hash: [u8; 16],
}

/// Clones share their state.
#[derive(Clone, Debug, Default)]
pub(super) struct BodyHasher(Arc<Mutex<HasherState>>);

#[derive(Debug, Default)]
struct HasherState {
    sha256: Sha256,
    length: u64,
    has_ended: bool,
}

impl BodyHasher {
    pub(super) fn update(&self, bytes: &[u8], is_last: bool) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.sha256.update(bytes);
        state.length += bytes.len() as u64;
        state.has_ended |= is_last;
    }

    /// `None` unless the body was read to its end.
    pub(super) fn digest(&self) -> Option<BodyDigest> {
        let state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let hash: [u8; 32] = state.sha256.clone().finalize().into();
        state.has_ended.then_some(BodyDigest { length: state.length, hash: *hash.first_chunk()? })
    }
}

/// A streamed body that feeds a hasher.
pub(super) struct HashedBody(pub(super) ClientBody, pub(super) BodyHasher);

impl Body for HashedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Self(body, hasher) = self.get_mut();
        let frame = ready!(Pin::new(&mut *body).poll_frame(context));
        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        hasher.update(data.map(|data| &data[..]).unwrap_or_default(), body.progress().has_ended());
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
