//! The response on its way to the client: interim heads, the final head, and each part of the body as soon as it arrives.

use crate::body::{BodyPart, Responder, Source};
use crate::moving::{Moving, Party};
use crate::plan::{Plan, Trouble};
use service_http1::{Framing, Response};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::time::Sleep;

/// The most interim responses that are forwarded for one request. HTTP/2 queues them without flow control.
const INTERIM_RESPONSES_MAX: usize = 100;

/// See the module.
pub(crate) struct Download<'a, R> {
    plan: &'a Plan,
    responder: &'a mut R,
    moving: &'a Moving,
    /// The connection's timer; resetting it costs less than a new one for each wait.
    timer: Pin<&'a mut Sleep>,
    /// Whether the staged head allows a body. An HTTP/2 backend can send data after one that does not.
    has_body: bool,
    /// How many interim responses the backend has sent.
    pub(crate) interim_responses: usize,
    /// Whether the final head has gone to the client. The balancer can then only abort.
    pub(crate) has_started: bool,
}

impl<'a, R: Responder> Download<'a, R> {
    pub(crate) fn new(
        plan: &'a Plan,
        responder: &'a mut R,
        moving: &'a Moving,
        timer: Pin<&'a mut Sleep>,
    ) -> Self {
        Self { plan, responder, moving, timer, has_body: false, interim_responses: 0, has_started: false }
    }

    /// Waits for `work`, which has a timeout of its own, unless the client cancels the request.
    pub(crate) async fn unless_cancelled<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Trouble> {
        tokio::select! {
            biased;
            error = poll_fn(|context| self.responder.poll_cancelled(context)) => Err(Trouble::Caller(error)),
            output = work => Ok(output),
        }
    }

    /// Waits for `read` from the backend, within the pool's `answer_ms`.
    pub(crate) async fn wait<T>(&mut self, read: impl Future<Output = io::Result<T>>) -> Result<T, Trouble> {
        let limit = Duration::from_millis(self.plan.route.pool.config.answer_ms);
        tokio::select! {
            biased;
            output = read => output.map_err(Trouble::delivered),
            error = poll_fn(|context| self.responder.poll_cancelled(context)) => Err(Trouble::Caller(error)),
            late = self.moving.stopped(limit, self.timer.as_mut()) => Err(match late {
                Party::Client => Trouble::Caller(io::ErrorKind::TimedOut.into()),
                Party::Backend => Trouble::delivered(io::ErrorKind::TimedOut.into()),
            }),
        }
    }

    /// Forwards a 1xx response other than 101. HTTP/1.0 has none, and the balancer has sent its own 100 if one was expected.
    pub(crate) async fn interim(&mut self, response: &Response<'_, '_>) -> Result<(), Trouble> {
        self.interim_responses += 1;
        let is_repeated = response.status == 100 && self.plan.expects_leave;
        if !self.plan.is_modern || is_repeated || self.interim_responses > INTERIM_RESPONSES_MAX {
            return Ok(());
        }
        self.stage(response)?;
        self.responder.send(BodyPart::default()).await.map_err(Trouble::Caller)
    }

    /// Sets the head that [`body`](Self::body) sends.
    pub(crate) fn stage(&mut self, response: &Response<'_, '_>) -> Result<(), Trouble> {
        self.has_body = response.framing != Framing::Empty;
        self.responder.stage(response).map_err(Trouble::delivered)
    }

    /// Sends the staged head without waiting for data, and then the body.
    pub(crate) async fn body(&mut self, mut source: impl Source) -> Result<(), Trouble> {
        let mut part = match self.has_body {
            true => source.buffered().map_err(Trouble::delivered)?,
            false => BodyPart { is_last: true, ..BodyPart::default() },
        };
        self.has_started = true;
        loop {
            let is_last = part.is_last;
            self.responder.send(part).await.map_err(Trouble::Caller)?;
            if is_last {
                return Ok(());
            }
            part = self.wait(source.next()).await?;
        }
    }
}

/// Runs both directions of an exchange until `download` has ended, and returns its result. Only a 101 waits for the rest of the
/// upload, which precedes the new protocol.
pub(crate) async fn in_both_directions<T>(
    upload: impl Future<Output = io::Result<()>>,
    download: impl Future<Output = Result<(u16, T), Trouble>>,
) -> Result<(u16, T), Trouble> {
    let (mut upload, mut download) = (pin!(upload), pin!(download));
    let downloaded = tokio::select! {
        biased;
        uploaded = &mut upload => {
            uploaded.map_err(Trouble::Caller)?;
            return download.await;
        }
        downloaded = &mut download => downloaded?,
    };
    if downloaded.0 == 101 {
        upload.await.map_err(Trouble::Caller)?;
    }
    Ok(downloaded)
}
