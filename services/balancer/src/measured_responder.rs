//! Counts an HTTP request when its final head goes to the client, so that a download, a stream or a tunnel adds no latency.

use crate::route_traffic::RouteTraffic;
use service_host::OperationMetrics;
use service_http1::Response;
use service_http1::proxy::{BodyPart, BodySink, Responder};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::Instant;

/// Counts the responses that pass through it, whether a backend or the balancer made them.
pub(crate) struct MeasuredResponder<'a, R> {
    pub(crate) inner: R,
    /// The counters of the current request's route, once that is known.
    pub(crate) traffic: Option<Arc<RouteTraffic>>,
    metrics: &'a OperationMetrics,
    began: Instant,
    /// The status of a final head that is not sent yet. A rejection may still replace it.
    staged_status: Option<u16>,
}

impl<'a, R> MeasuredResponder<'a, R> {
    pub(crate) fn new(inner: R, metrics: &'a OperationMetrics) -> Self {
        Self { inner, traffic: None, metrics, began: Instant::now(), staged_status: None }
    }

    /// Measures the next response's latency from now.
    pub(crate) fn restart_timer(&mut self) {
        self.began = Instant::now();
    }
}

impl<R: BodySink> BodySink for MeasuredResponder<'_, R> {
    fn send(&mut self, part: BodyPart) -> impl Future<Output = io::Result<()>> + Send {
        if let Some(status) = self.staged_status.take() {
            let latency = self.began.elapsed();
            self.metrics.record_status(status, Some(latency));
            if let Some(traffic) = self.traffic.take() {
                traffic.record_response(status, latency);
            }
        }
        self.inner.send(part)
    }
}

impl<R: Responder> Responder for MeasuredResponder<'_, R> {
    fn stage_head(&mut self, response: &Response<'_, '_>) -> io::Result<()> {
        self.staged_status = matches!(response.status, 101 | 200..).then_some(response.status);
        self.inner.stage_head(response)
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        self.inner.poll_cancelled(context)
    }
}
