//! Sends one request to one node: in this process or as HTTP, under a timeout and the failure detector.

use super::timeouts::AttemptTimeouts;
use super::{NodeSendQueue, SLOW_BATCH_THRESHOLD};
use crate::fault::AttemptFailure;
use crate::health::ResponseWaitKind;
use crate::transport::{self, Response, TransportError};
use crate::wire;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use proto::RequestStamp;
use proto::request::{Operation, Reply, Request};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use traces::TraceContext;

impl NodeSendQueue {
    /// Sends a request. An embedded client hands its own node the requests for that node and all batches, which the node forwards
    /// to their leaders. Calls `when_slow` once if the reply takes longer than [`SLOW_BATCH_THRESHOLD`].
    pub(crate) async fn send_request(
        &self,
        request: Request<'_>,
        stamp: Option<&RequestStamp>,
        mut timing: AttemptTimeouts,
        when_slow: impl FnOnce(),
    ) -> Result<Reply, AttemptFailure> {
        let is_batch = matches!(request.operation, Operation::Batch { .. });
        let wait = timing.wait.clone();
        let on_keep_alive = &|| self.health.record_keep_alive(wait.as_ref());
        if let Some(local) = self.shared.local.as_ref().filter(|_| is_batch || self.is_local()) {
            if let Operation::Batch { message, .. } = &request.operation {
                timing.add_transfer_time(message);
            }
            let reply = local.send(request, on_keep_alive).map_err(AttemptFailure::from_local_rejection);
            return self.await_and_record_health(reply, timing, is_batch, when_slow).await;
        }
        let wire::EncodedHttpRequest { path, body, decode } = wire::encode_request(&request, stamp);
        // A service's transactions go to its own node, which loses no reply, so they are spared the cost of receipts.
        let learns_of_receipts =
            matches!(request.operation, Operation::Cluster) && self.shared.local.is_none();
        let Request { request_id, trace, .. } = request;
        let response =
            self.send_via_transport((&path, body), (request_id, trace), &mut timing, on_keep_alive);
        let response = self.await_and_record_health(response, timing, is_batch, when_slow).await?;
        let has_receipts = learns_of_receipts && wire::announces_receipts(&response);
        let reply = decode(response).map_err(AttemptFailure::malformed_response)?;
        if let Reply::Cluster(cluster) = &reply {
            self.shared.requests.set_support(has_receipts, cluster.shards);
        }
        Ok(reply)
    }

    /// Calls a route that is not a store operation: a `POST` if there is a body, else a `GET`. Returns the response body.
    pub(crate) fn call_http_route<'a>(
        &'a self,
        path: &'a str,
        body: Option<Bytes>,
        trace: Option<TraceContext>,
        timing: AttemptTimeouts,
    ) -> impl Future<Output = Result<Bytes, AttemptFailure>> + use<'a> {
        self.call_for_response(path, body, trace, timing).map_ok(|response| response.body)
    }

    /// As [`call_http_route`](Self::call_http_route), and also returns the headers.
    pub(crate) fn call_for_response<'a>(
        &'a self,
        path: &'a str,
        body: Option<Bytes>,
        trace: Option<TraceContext>,
        mut timing: AttemptTimeouts,
    ) -> BoxFuture<'a, Result<Response, AttemptFailure>> {
        Box::pin(async move {
            let response = self.send_via_transport(
                (path, body),
                (self.shared.random.new_request_id(), trace),
                &mut timing,
                &|| {},
            );
            self.await_and_record_health(response, timing, false, || {}).await
        })
    }

    /// The wait for a reply that is due at once. The client's own node is never abandoned: it cannot be silent while the client runs.
    pub(crate) fn reply_wait_kind(&self, at_least: Duration) -> Option<ResponseWaitKind> {
        (!self.is_local()).then_some(ResponseWaitKind::Reply { at_least })
    }

    /// Hands a request to the HTTP transport. Any status but 200 is a fault.
    fn send_via_transport<'a>(
        &'a self,
        (path, body): (&'a str, Option<Bytes>),
        (request_id, trace): (u128, Option<TraceContext>),
        timing: &mut AttemptTimeouts,
        on_keep_alive: &'a (dyn Fn() + Sync),
    ) -> impl Future<Output = Result<Response, AttemptFailure>> + Unpin + use<'a> {
        timing.add_transfer_time(body.as_deref().unwrap_or_default());
        let request =
            transport::Request { address: &self.address, path, body, request_id, timeout: timing.timeout };
        let response = match (trace, &timing.wait) {
            (_, Some(ResponseWaitKind::LongPoll { .. })) => {
                self.shared.transport.send_long_poll(request, on_keep_alive)
            }
            (Some(trace), _) => self.shared.transport.send_traced(request, trace),
            (None, _) => self.shared.transport.send(request),
        };
        response.map(|response| {
            let response = response?;
            self.shared.epoch.fetch_max(response.epoch.unwrap_or(0), Ordering::Relaxed);
            if response.status == 200 { Ok(response) } else { Err(AttemptFailure::from_rejection(&response)) }
        })
    }

    /// Waits for `answer` and updates the node's health. Nearly all answers arrive within [`SLOW_BATCH_THRESHOLD`] and need only
    /// one timer, which matters because each new timer wakes the timer thread.
    async fn await_and_record_health<T>(
        &self,
        mut answer: impl Future<Output = Result<T, AttemptFailure>> + Unpin,
        AttemptTimeouts { timeout, wait, .. }: AttemptTimeouts,
        is_batch: bool,
        when_slow: impl FnOnce(),
    ) -> Result<T, AttemptFailure> {
        let began = Instant::now();
        let mut result = timeout_at(began + timeout.min(SLOW_BATCH_THRESHOLD), &mut answer).await;
        if result.is_err() && timeout > SLOW_BATCH_THRESHOLD {
            when_slow();
            result =
                timeout_at(began + timeout, self.health.await_unless_silent(answer, began, wait.as_ref()))
                    .await;
        }
        let timed_out = |_| Err(TransportError::NoAnswer(format!("timed out after {timeout:?}")).into());
        let result = result.unwrap_or_else(timed_out);
        match &result {
            Err(fault) if !fault.has_response() => {
                tracing::debug!(address = %self.address, error = fault.message, "node did not answer");
                self.record_availability(false);
                if !self.is_local() {
                    self.health.record_unanswered_request(began);
                }
            }
            // The client's own node has answered in place of this one.
            _ if is_batch && self.shared.local.is_some() => {}
            // The answers to its items show whether the node serves.
            _ if is_batch => self.health.record_answer(),
            _ => {
                self.health.record_answer();
                self.record_availability(true);
            }
        }
        result
    }
}
