//! Builds the responses of the node's handlers.

use bytes::Bytes;
use http_body_util::Full;
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue};

/// A response whose body is whole in memory; the handler bounds its size.
pub(crate) type Response = hyper::Response<Full<Bytes>>;

/// A response with a body of `content_type`.
pub(crate) fn response_with_body(content_type: &'static str, bytes: impl Into<Bytes>) -> Response {
    with_content_type(content_type, Full::new(bytes.into()))
}

/// The same with any kind of body.
pub(crate) fn with_content_type<B>(content_type: &'static str, body: B) -> hyper::Response<B> {
    let mut response = hyper::Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// A response without a body.
pub(crate) fn empty_response(status: StatusCode) -> Response {
    let mut response = Response::new(Full::default());
    *response.status_mut() = status;
    response
}
