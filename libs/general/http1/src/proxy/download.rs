//! The response on its way to the client: interim heads, the final head, and each part of the body as soon as it arrives.

use super::error::ExchangeError;
use super::progress::{AwaitedProxySide, LastUploadActivity};
use super::request::ProxyRequest;
use super::stream::{BodyPart, BodySource, Responder};
use crate::head::{Framing, Response};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use tokio::time::{Instant, Sleep};

/// The most interim responses that are forwarded for one request. HTTP/2 queues them without flow control.
const INTERIM_RESPONSES_MAX: usize = 100;

/// A response on its way to the client.
pub struct ResponseForwarder<'a, R> {
    pub(super) request: &'a ProxyRequest,
    responder: &'a mut R,
    progress: &'a LastUploadActivity,
    timer: Pin<&'a mut Sleep>,
    /// When the wait for the head began, if nothing from the upstream extends it.
    head_awaited_since: Option<Instant>,
    /// Whether the staged head allows a body. An HTTP/2 upstream can send data after one that does not.
    has_body: bool,
    /// How many interim responses the upstream has sent.
    interim_responses: usize,
    /// Whether the final head has gone to the client. The proxy can then only abort.
    pub has_started: bool,
}

impl<'a, R: Responder> ResponseForwarder<'a, R> {
    pub(super) fn new(
        request: &'a ProxyRequest,
        responder: &'a mut R,
        progress: &'a LastUploadActivity,
        timer: Pin<&'a mut Sleep>,
    ) -> Self {
        Self {
            request,
            responder,
            progress,
            timer,
            head_awaited_since: request.drops_interim.then(Instant::now),
            has_body: false,
            interim_responses: 0,
            has_started: false,
        }
    }

    /// Whether no upstream has sent a head, not even an interim one.
    pub(super) fn is_unanswered(&self) -> bool {
        self.interim_responses == 0 && !self.has_started
    }

    /// Waits for `work`, which has a timeout of its own, unless the client cancels the request.
    pub async fn run_unless_cancelled<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, ExchangeError> {
        tokio::select! {
            biased;
            error = poll_fn(|context| self.responder.poll_cancelled(context)) => Err(ExchangeError::Client(error)),
            output = work => Ok(output),
        }
    }

    /// Waits for `read` from the upstream, within the request's timeouts.
    pub async fn read_with_timeout<T>(
        &mut self,
        read: impl Future<Output = io::Result<T>>,
    ) -> Result<T, ExchangeError> {
        let (since, limit) = match self.has_started {
            true => (None, self.request.body_timeout),
            false => (self.head_awaited_since, self.request.head_timeout),
        };
        tokio::select! {
            biased;
            output = read => output.map_err(ExchangeError::maybe_delivered),
            error = poll_fn(|context| self.responder.poll_cancelled(context)) => Err(ExchangeError::Client(error)),
            late = self.progress.wait_for_stall(since, limit, self.timer.as_mut()) => Err(match late {
                AwaitedProxySide::Client => ExchangeError::Client(io::ErrorKind::TimedOut.into()),
                AwaitedProxySide::Upstream => ExchangeError::maybe_delivered(io::ErrorKind::TimedOut.into()),
            }),
        }
    }

    /// Forwards a 1xx response other than 101. HTTP/1.0 has none, and the proxy has sent its own 100 if one was expected.
    pub async fn forward_interim(&mut self, response: &Response<'_, '_>) -> Result<(), ExchangeError> {
        self.interim_responses += 1;
        let is_repeated = response.status == 100 && self.request.expects_continue;
        let is_wanted = self.request.is_modern && !self.request.drops_interim;
        if !is_wanted || is_repeated || self.interim_responses > INTERIM_RESPONSES_MAX {
            return Ok(());
        }
        self.stage_head(response)?;
        self.responder.send(BodyPart::default()).await.map_err(ExchangeError::Client)
    }

    /// Sets the head that [`forward_body`](Self::forward_body) sends.
    pub fn stage_head(&mut self, response: &Response<'_, '_>) -> Result<(), ExchangeError> {
        self.has_body = response.framing != Framing::Empty;
        self.responder.stage_head(response).map_err(ExchangeError::maybe_delivered)
    }

    /// Sends the staged head without waiting for data, and then the body.
    pub async fn forward_body(&mut self, mut source: impl BodySource) -> Result<(), ExchangeError> {
        let mut part = match self.has_body {
            true => source.take_buffered().map_err(ExchangeError::maybe_delivered)?,
            false => BodyPart { is_last: true, ..BodyPart::default() },
        };
        self.has_started = true;
        loop {
            let is_last = part.is_last;
            self.responder.send(part).await.map_err(ExchangeError::Client)?;
            if is_last {
                return Ok(());
            }
            part = self.read_with_timeout(source.next()).await?;
        }
    }
}
