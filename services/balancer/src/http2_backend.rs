//! Sends a request to a backend by HTTP/2.

use crate::backend::Backend;
use crate::backlog::BacklogMemory;
use crate::http2_body::{Http2BodySink, Http2BodySource};
use crate::http2_head::{self, HEADER_LIST_BYTES_MAX};
use crate::http2_pool::Http2Connection;
use crate::routed_request::RoutedRequest;
use axum::http::{Method, Request};
use bytes::Bytes;
use h2::Reason;
use h2::client::{Builder, ResponseFuture, SendRequest};
use service_http1::proxy::{
    BodySource, ExchangeError, ProxyExchange, Responder, ResponseForwarder, protocol_error, run_duplex,
};
use std::future::poll_fn;
use std::io;
use tokio::net::TcpStream;

/// Far more than a stream's window, or a few clients that do not read would stall every response on the connection.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// How much memory the bookkeeping of small queued frames may take on a connection. The default would grow with its window.
const FRAME_OVERHEAD_BYTES_MAX: usize = 16 << 20;

/// How many streams are opened before the backend has stated its own limit.
const INITIAL_STREAMS_MAX: usize = 100;

/// Sends the request on a shared connection, or on a new one if none takes more. Returns the status.
pub(crate) async fn send_request(
    plan: &RoutedRequest<'_>,
    exchange: &mut ProxyExchange<'_, impl BodySource, impl Responder>,
    backend: &Backend,
    backlog: &BacklogMemory,
) -> Result<u16, ExchangeError> {
    let mut shared = backend.http2_pool().available_connection();
    loop {
        let request =
            http2_head::to_backend_request(plan, &backend.address).map_err(ExchangeError::Client)?;
        let is_reused = shared.is_some();
        let connection = match shared.take() {
            Some(connection) => connection,
            None => {
                let stream = plan.connect_to_backend(backend, &mut exchange.download).await?;
                // An HTTP/2 server slows its clients by flow control, and keeps reading.
                if let Some(limit) = plan.route.pool.silence_limit {
                    backend.detect_silence(&stream, limit).map_err(ExchangeError::not_started)?;
                }
                handshake(stream, backend, backlog).await?
            }
        };
        match try_request(exchange, SendRequest::clone(&connection), request).await {
            // A backend that retires a connection has not failed.
            Err(ExchangeError::Upstream(_, delivery)) if is_reused && exchange.may_resend(delivery) => {}
            ended => return ended,
        }
    }
}

async fn handshake(
    stream: TcpStream,
    backend: &Backend,
    backlog: &BacklogMemory,
) -> Result<Http2Connection, ExchangeError> {
    let handshake = Builder::new()
        .enable_push(false)
        .initial_window_size(backlog.window_bytes)
        .max_send_buffer_size(backlog.send_buffer_bytes())
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .data_frame_budget(FRAME_OVERHEAD_BYTES_MAX)
        .initial_max_send_streams(INITIAL_STREAMS_MAX)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .handshake(stream);
    let (sender, connection) = handshake.await.map_err(not_started_error)?;
    let address = backend.address.clone();
    // The task ends when the last sender and the last stream have been dropped.
    common::task::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(backend = address, %error, "an HTTP/2 connection to a backend broke");
        }
    });
    let sender = Http2Connection::new(sender);
    backend.http2_pool().add_connection(&sender);
    Ok(sender)
}

async fn try_request(
    ProxyExchange { upload, download, .. }: &mut ProxyExchange<'_, impl BodySource, impl Responder>,
    sender: SendRequest<Bytes>,
    request: Request<()>,
) -> Result<u16, ExchangeError> {
    let (has_ended, to_head) = (upload.is_empty(), request.method() == Method::HEAD);
    let mut sender = sender.ready().await.map_err(not_started_error)?;
    let (response, stream) = sender.send_request(request, has_ended).map_err(not_started_error)?;
    let mut sink = Http2BodySink { stream, has_ended };
    let ended = run_duplex(upload.forward_body(&mut sink), forward_responses(response, to_head, download));
    Ok(ended.await?.0)
}

/// Forwards interim responses and the final one.
async fn forward_responses<R: Responder>(
    mut response: ResponseFuture,
    to_head: bool,
    download: &mut ResponseForwarder<'_, R>,
) -> Result<(u16, ()), ExchangeError> {
    let invalid = |why| ExchangeError::maybe_delivered(protocol_error(why));
    while let Some(interim) = download
        .read_with_timeout(async { Ok(poll_fn(|context| response.poll_informational(context)).await) })
        .await?
    {
        let (head, mut headers) = (interim.map_err(classify_stream_error)?.into_parts().0, Vec::new());
        download
            .forward_interim(
                &http2_head::response_to_http1(&head, &mut headers, to_head, false).map_err(invalid)?,
            )
            .await?;
    }
    let response = download.read_with_timeout(async { Ok(response.await) }).await?;
    let ((head, stream), mut headers) = (response.map_err(classify_stream_error)?.into_parts(), Vec::new());
    let response = http2_head::response_to_http1(&head, &mut headers, to_head, stream.is_end_stream());
    download.stage_head(&response.map_err(invalid)?)?;
    download.forward_body(Http2BodySource { stream, is_request: false }).await?;
    Ok((head.status.as_u16(), ()))
}

/// A backend has not processed a stream that it refuses, or that lies beyond the last one of its GOAWAY (RFC 9113, 8.7). The
/// library reports a GOAWAY only to such streams.
fn classify_stream_error(error: h2::Error) -> ExchangeError {
    match error.is_remote() && (error.is_go_away() || error.reason() == Some(Reason::REFUSED_STREAM)) {
        true => not_started_error(error),
        false => ExchangeError::maybe_delivered(io::Error::other(error)),
    }
}

fn not_started_error(error: h2::Error) -> ExchangeError {
    ExchangeError::not_started(io::Error::other(error))
}
