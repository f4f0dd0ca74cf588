//! The metrics of a node's services: those that they register, and the requests at their listeners by operation.

use access::Caller;
use parking_lot::{Mutex, RwLock};
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Upper bounds of the latency buckets, in seconds.
const BUCKETS_S: [f64; 12] =
    [0.000_1, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.1, 0.25, 1.0, 5.0, 60.0];

/// A service's further operations count as [`OTHER`].
const OPERATIONS_MAX: usize = 512;

const OTHER: &str = "other";

const PREFIX: &str = "flotilla";

type Labels = [(&'static str, String); 2];

/// Whether a caller may see a metric.
type MetricPermission = fn(&Caller) -> bool;

/// The counters of one operation of a service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct OperationMetrics(Arc<OperationSeries>);

#[derive(Debug)]
struct OperationSeries {
    requests: Counter,
    errors: Counter,
    latency: Histogram,
}

impl OperationMetrics {
    /// Counts an answered request. `latency` is `None` for a long poll, whose duration says nothing about the node.
    pub fn record(&self, is_error: bool, latency: Option<Duration>) {
        self.record_batch(BatchCounts { requests: 1, errors: is_error.into() }, latency);
    }

    /// Counts requests that were handled together, such as the lines of one read. They share one sample of latency, because each
    /// sample takes a lock. An empty batch adds none.
    pub fn record_batch(&self, counts: BatchCounts, latency: Option<Duration>) {
        if counts.requests == 0 {
            return;
        }
        self.0.requests.inc_by(counts.requests);
        if counts.errors > 0 {
            self.0.errors.inc_by(counts.errors);
        }
        if let Some(latency) = latency {
            self.0.latency.observe(latency.as_secs_f64());
        }
    }

    /// Counts an HTTP response. 404 is no error: it is how clients learn that a key or file is absent.
    pub fn record_status(&self, status: u16, latency: Option<Duration>) {
        self.record(status >= 400 && status != 404, latency);
    }

    /// The number of requests so far.
    pub fn requests(&self) -> u64 {
        self.0.requests.get()
    }
}

/// Counters that no node exports, for a server that runs without one.
impl Default for OperationMetrics {
    fn default() -> Self {
        NodeMetrics::default().operation("", OTHER)
    }
}

/// The requests of one [batch](OperationMetrics::record_batch).
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct BatchCounts {
    /// All requests, including the errors.
    pub requests: u64,
    /// Those that failed or were refused.
    pub errors: u64,
}

impl BatchCounts {
    /// Counts one request by its result.
    pub fn count<T, E>(&mut self, result: &Result<T, E>) {
        self.requests += 1;
        self.errors += u64::from(result.is_err());
    }
}

/// A response extension: an HTTP listener counts the request as this operation, not as its route.
#[derive(Clone, Debug)]
pub struct OperationName(pub String);

/// The metrics of all services of one node.
pub(crate) struct NodeMetrics {
    registry: Mutex<Registry>,
    /// One registry for each metric that only some callers see.
    restricted: Mutex<Vec<(MetricPermission, Registry)>>,
    requests: Family<Labels, Counter>,
    errors: Family<Labels, Counter>,
    latency: Family<Labels, Histogram>,
    /// By service and operation. It spares each request three lookups with allocated labels.
    operations: RwLock<BTreeMap<&'static str, BTreeMap<String, OperationMetrics>>>,
}

impl Default for NodeMetrics {
    fn default() -> Self {
        let (requests, errors) = (Family::default(), Family::default());
        let latency: Family<Labels, Histogram> = Family::new_with_constructor(|| Histogram::new(BUCKETS_S));
        let mut registry = Registry::with_prefix(PREFIX);
        registry.register(
            "service_requests",
            "Requests answered at the service's own ports",
            requests.clone(),
        );
        registry.register("service_errors", "Requests that failed or were refused", errors.clone());
        registry.register(
            "service_request_seconds",
            "Time to the response, without long polls",
            latency.clone(),
        );
        let (restricted, operations) = Default::default();
        Self { registry: registry.into(), restricted, requests, errors, latency, operations }
    }
}

impl NodeMetrics {
    pub(crate) fn register(&self, service: &str, name: &str, help: &str, metric: impl Metric) {
        self.registry.lock().register(format!("{service}_{name}"), help, metric);
    }

    pub(crate) fn register_restricted(
        &self,
        service: &str,
        name: &str,
        help: &str,
        metric: impl Metric,
        may_see: MetricPermission,
    ) {
        let mut registry = Registry::with_prefix(PREFIX);
        registry.register(format!("{service}_{name}"), help, metric);
        self.restricted.lock().push((may_see, registry));
    }

    pub(crate) fn operation(&self, service: &'static str, name: &str) -> OperationMetrics {
        if let Some(known) = self.operations.read().get(service).and_then(|operations| operations.get(name)) {
            return known.clone();
        }
        let mut services = self.operations.write();
        let operations = services.entry(service).or_default();
        let name = if operations.len() < OPERATIONS_MAX { name } else { OTHER };
        let labels = [("service", service.to_owned()), ("operation", name.to_owned())];
        let metrics = OperationMetrics(Arc::new(OperationSeries {
            requests: self.requests.get_or_create_owned(&labels),
            errors: self.errors.get_or_create_owned(&labels),
            latency: self.latency.get_or_create_owned(&labels),
        }));
        operations.insert(name.to_owned(), metrics.clone());
        metrics
    }

    /// What `caller` may see, in Prometheus' text format, version 0.0.4.
    pub(crate) fn encode(&self, page: &mut String, caller: &Caller) -> std::fmt::Result {
        prometheus_text::encode(page, &self.registry.lock())?;
        let restricted = self.restricted.lock();
        let mut visible = restricted.iter().filter(|(may_see, _)| may_see(caller));
        visible.try_for_each(|(_, registry)| prometheus_text::encode(page, registry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests count by service and operation, a long poll has no latency, a batch has one, and the number of series is bounded.
    #[test]
    fn the_page_shows_operations_and_registered_metrics() {
        let metrics = NodeMetrics::default();
        metrics.register("chat", "bans", "Bans", Counter::<u64>::default());
        metrics.operation("s3", "Get").record_status(404, Some(Duration::from_millis(2)));
        metrics.operation("s3", "Get").record_status(503, None);
        for counts in [BatchCounts { requests: 5, errors: 2 }, BatchCounts::default()] {
            metrics.operation("statsd", "line").record_batch(counts, Some(Duration::ZERO));
        }
        (0..OPERATIONS_MAX + 7)
            .for_each(|number| metrics.operation("chat", &number.to_string()).record(false, None));
        let mut page = String::new();
        metrics.encode(&mut page, &Caller::Anybody).unwrap();
        for line in [
            "flotilla_chat_bans_total 0",
            r#"flotilla_service_requests_total{service="s3",operation="Get"} 2"#,
            r#"flotilla_service_errors_total{service="s3",operation="Get"} 1"#,
            r#"flotilla_service_request_seconds_count{service="s3",operation="Get"} 1"#,
            r#"flotilla_service_requests_total{service="chat",operation="other"} 7"#,
            r#"flotilla_service_requests_total{service="statsd",operation="line"} 5"#,
            r#"flotilla_service_errors_total{service="statsd",operation="line"} 2"#,
            r#"flotilla_service_request_seconds_count{service="statsd",operation="line"} 1"#,
        ] {
            assert!(page.lines().any(|shown| shown == line), "{line}");
        }
    }
}
