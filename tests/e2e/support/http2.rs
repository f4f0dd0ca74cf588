//! Requests over HTTP/2, which a server may answer before it has their bodies.

use bytes::Bytes;
use futures_util::FutureExt;
use h2::SendStream;
use std::future::poll_fn;

/// Sends a piece of a request's body, unless the stream has ended. A server that answers from the headers alone resets the stream
/// (RFC 9113, section 8.1). The response still arrives, or reports why it does not.
pub fn send_unless_reset(request: &mut SendStream<Bytes>, data: Bytes, is_last: bool) {
    if let Err(error) = request.send_data(data, is_last) {
        assert!(poll_fn(|context| request.poll_reset(context)).now_or_never().is_some(), "{error}");
    }
}
