//! What the two HTTP transports share: the headers of a request, how a response is read, and which failures count as not sent.

use crate::Misfit;
use crate::transport::{
    BATCH_CONTENT_TYPE, EPOCH_HEADER, FORWARDED_HEADER, REQUEST_ID_HEADER, Request, Response, TransportError,
};
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, TryStreamExt};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue, RETRY_AFTER};
use std::error::Error;
use std::io;
use std::iter::successors;
use std::pin::pin;
use std::str::FromStr;
use std::time::Duration;
use traces::{Context as TraceContext, TRACEPARENT, TRACESTATE};

/// No answer may be longer: what [`proto::decode`] would refuse need not be read.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// How long an unused connection is kept.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(60);

/// The headers of one request, without the credentials.
pub(crate) fn request_headers(request: &Request<'_>, trace: Option<&TraceContext>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if request.body.is_some() {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(BATCH_CONTENT_TYPE));
    }
    let id = (REQUEST_ID_HEADER, format!("{:032x}", request.request_id));
    let trace = trace.map(|trace| [(TRACEPARENT, trace.to_string()), (TRACESTATE, trace.state.to_string())]);
    for (name, text) in
        [id].into_iter().chain(trace.into_iter().flatten()).filter(|(_, text)| !text.is_empty())
    {
        headers.insert(name, HeaderValue::try_from(text).expect("ids and trace contexts are plain ASCII"));
    }
    headers
}

/// A response without its body.
pub(crate) fn response_head(status: u16, headers: &HeaderMap) -> Response {
    Response {
        status,
        retry_after: number(headers, RETRY_AFTER.as_str()).map(Duration::from_secs),
        epoch: number(headers, EPOCH_HEADER),
        forwarded: number(headers, FORWARDED_HEADER).unwrap_or(0),
        body: Bytes::new(),
    }
}

/// A header's number, where it holds one.
fn number<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name).and_then(|value| value.to_str().ok()?.parse().ok())
}

/// Completes `head` with its body.
pub(crate) async fn read_body(
    head: Response,
    chunks: impl Stream<Item = Result<Bytes, TransportError>>,
    on_chunk: &(dyn Fn() + Sync),
) -> Result<Response, TransportError> {
    let (mut chunks, mut body) = (pin!(chunks), BytesMut::new());
    while let Some(chunk) = chunks.try_next().await? {
        on_chunk();
        if body.len() + chunk.len() > ANSWER_BYTES_MAX {
            return Err(TransportError::TooLarge { bytes_max: ANSWER_BYTES_MAX });
        }
        body.extend_from_slice(&chunk);
    }
    match Misfit::of_response(head.status, &body) {
        Some(misfit) => Err(TransportError::Misfit(misfit)),
        None => Ok(Response { body: body.freeze(), ..head }),
    }
}

/// A failure to connect: the request was not sent. Only the innermost cause says more than that.
pub(crate) fn connect_failure(error: &(dyn Error + 'static)) -> TransportError {
    let why = format!("cannot connect: {}", causes(error).last().unwrap_or(error));
    let mut io_errors = causes(error).filter_map(|cause| cause.downcast_ref::<io::Error>());
    match io_errors.any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused) {
        true => TransportError::Refused(why),
        false => TransportError::NotSent(why),
    }
}

/// An error and all its causes in one line.
pub(crate) fn describe(error: &(dyn Error + 'static)) -> String {
    causes(error).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |&error| error.source())
}
