//! Sends one request to one node: in this process or as HTTP, under a timeout and the failure detector.

use super::{HOLDS_UP_MAX, Lane, transfer_time};
use crate::fault::Fault;
use crate::health::Wait;
use crate::transport::{self, Response, TransportError};
use crate::wire;
use bytes::Bytes;
use futures_util::{FutureExt, TryFutureExt};
use proto::request::{Operation, Reply, Request};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use traces::TraceContext;

/// How long the client waits for one attempt.
#[derive(Debug)]
pub(crate) struct Timing {
    /// When the node is to answer.
    pub(crate) deadline: Instant,
    /// When the client stops waiting, from the start of the attempt.
    pub(crate) timeout: Duration,
    /// What the failure detector waits for; with `None` the attempt is never abandoned early.
    pub(crate) wait: Option<Wait>,
}

impl Timing {
    /// Gives the node `time` from now, and waits `grace` longer to hear from it what became of the request.
    pub(crate) fn new(time: Duration, grace: Duration, wait: Option<Wait>) -> Self {
        Self { deadline: Instant::now() + time, timeout: time + grace, wait }
    }

    /// A node does not count as silent while a body may still be on its way.
    fn allow_for(&mut self, body: &[u8]) {
        if let Some(Wait::Reply { at_least }) = &mut self.wait {
            *at_least += transfer_time(body.len());
        }
    }
}

impl Lane {
    /// Sends a request. A client within a node hands it to that node if the lane leads there, and every batch, too: the node forwards
    /// what others lead. `when_slow` is called once if the reply takes longer than [`HOLDS_UP_MAX`].
    pub(crate) async fn send(
        &self,
        request: Request<'_>,
        mut timing: Timing,
        when_slow: impl FnOnce(),
    ) -> Result<Reply, Fault> {
        let is_batch = matches!(request.operation, Operation::Batch { .. });
        let wait = timing.wait.clone();
        let on_keep_alive = &|| self.health.record_keep_alive(wait.as_ref());
        if let Some(local) = self.shared.local.as_ref().filter(|_| is_batch || self.is_local()) {
            if let Operation::Batch { message, .. } = &request.operation {
                timing.allow_for(message);
            }
            let reply = local.send(request, on_keep_alive).map_err(Fault::of_local_refusal);
            return self.supervise(reply, timing, is_batch, when_slow).await;
        }
        let wire::Encoded { path, body, decode } = wire::encode(&request);
        let Request { request_id, trace, .. } = request;
        let response = self.start_http((&path, body), (request_id, trace), &mut timing, on_keep_alive);
        decode(self.supervise(response, timing, is_batch, when_slow).await?).map_err(Fault::malformed)
    }

    /// Calls a route that is no operation: a `POST` if there is a body, else a `GET`. Returns the body of the response.
    pub(crate) async fn send_http(
        &self,
        path: &str,
        body: Option<Bytes>,
        trace: Option<TraceContext>,
        mut timing: Timing,
    ) -> Result<Bytes, Fault> {
        let response =
            self.start_http((path, body), (self.shared.random.request_id(), trace), &mut timing, &|| {});
        Ok(self.supervise(response, timing, false, || {}).await?.body)
    }

    /// The wait for a reply that is due at once. The client's own node is never abandoned: it cannot be silent while the client runs.
    pub(crate) fn wait_for_reply(&self, at_least: Duration) -> Option<Wait> {
        (!self.is_local()).then_some(Wait::Reply { at_least })
    }

    /// Hands a request to the HTTP transport. Any status but 200 is a fault.
    fn start_http<'a>(
        &'a self,
        (path, body): (&'a str, Option<Bytes>),
        (request_id, trace): (u128, Option<TraceContext>),
        timing: &mut Timing,
        on_keep_alive: &'a (dyn Fn() + Sync),
    ) -> impl Future<Output = Result<Response, Fault>> + Unpin + use<'a> {
        timing.allow_for(body.as_deref().unwrap_or_default());
        let request =
            transport::Request { address: &self.address, path, body, request_id, timeout: timing.timeout };
        let response = match (trace, &timing.wait) {
            (_, Some(Wait::LongPoll { .. })) => self.shared.transport.long_poll(request, on_keep_alive),
            (Some(trace), _) => self.shared.transport.send_traced(request, trace),
            (None, _) => self.shared.transport.send(request),
        };
        response.map(|response| {
            let response = response?;
            self.shared.epoch.fetch_max(response.epoch.unwrap_or(0), Ordering::Relaxed);
            if response.status == 200 { Ok(response) } else { Err(Fault::of_refusal(&response)) }
        })
    }

    /// Waits for `answer` and records what that shows of the node. An answer within [`HOLDS_UP_MAX`], as nearly all are, takes one
    /// timer: each timer wakes the thread that waits for the next.
    async fn supervise<T>(
        &self,
        mut answer: impl Future<Output = Result<T, Fault>> + Unpin,
        Timing { timeout, wait, .. }: Timing,
        is_batch: bool,
        when_slow: impl FnOnce(),
    ) -> Result<T, Fault> {
        let began = Instant::now();
        let mut result = timeout_at(began + timeout.min(HOLDS_UP_MAX), &mut answer).await;
        if result.is_err() && timeout > HOLDS_UP_MAX {
            when_slow();
            result =
                timeout_at(began + timeout, self.health.unless_silent(answer, began, wait.as_ref())).await;
        }
        let timed_out = |_| Err(TransportError::NoAnswer(format!("timed out after {timeout:?}")).into());
        let result = result.unwrap_or_else(timed_out);
        match &result {
            Err(fault) if !fault.is_answer() => {
                tracing::debug!(address = %self.address, error = fault.message, "node did not answer");
                self.note(false);
                if !self.is_local() {
                    self.health.record_failure(began);
                }
            }
            // The client's own node has answered in place of this one.
            _ if is_batch && self.shared.local.is_some() => {}
            // The answers to its items show whether the node serves.
            _ if is_batch => self.health.record_answer(),
            _ => {
                self.health.record_answer();
                self.note(true);
            }
        }
        result
    }
}
