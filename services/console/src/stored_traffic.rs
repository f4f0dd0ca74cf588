//! The last hour's request rate and latency, from the metrics that the nodes store. It asks through Prometheus' HTTP API, because
//! the metrics service may be off, or not part of the binary.

use crate::history::TrafficPoint;
use proto::Code;
use serde::Deserialize;
use service_host::html::url_encode;
use service_host::{Failure, Host};
use std::collections::BTreeMap;

/// Requests for this route do not count as traffic, or an idle cluster would show the latency of its own charts.
pub(crate) const QUERY_ROUTE: &str = "/v1/metrics/api/v1/query_range";

/// The time between points, which is the default scrape interval.
pub(crate) const STEP_MS: u64 = 15_000;

pub(crate) const RANGE_MS: u64 = 3_600_000;

/// A rate needs two samples in its window. The second window serves clusters with a long scrape interval.
const RATE_WINDOWS: [&str; 2] = ["1m", "15m"];

/// See the [module](self). Times are in Unix milliseconds.
pub(crate) struct StoredTraffic {
    /// The oldest first; not empty.
    pub(crate) points: Vec<TrafficPoint>,
    pub(crate) end_ms: u64,
}

#[derive(Deserialize)]
struct RangeResponse {
    data: RangeData,
}

#[derive(Deserialize)]
struct RangeData {
    result: Vec<RangeSeries>,
}

#[derive(Deserialize)]
struct RangeSeries {
    metric: BTreeMap<String, String>,
    /// Unix seconds and a number.
    values: Vec<(f64, String)>,
}

pub(crate) async fn fetch_traffic(host: Host) -> Result<StoredTraffic, Failure> {
    let end_ms = host.cluster_time().await?.agreed_unix_ms() / STEP_MS * STEP_MS;
    let [start, end, step] = [end_ms.saturating_sub(RANGE_MS), end_ms, STEP_MS].map(|ms| ms / 1_000);
    for window in RATE_WINDOWS {
        let path = format!(
            "{QUERY_ROUTE}?query={}&start={start}&end={end}&step={step}",
            url_encode(&traffic_query(window))
        );
        let body = match host.client().get_from_any_node(&path).await {
            Err(client::Error::Rejected { code: Code::NotFound, .. }) => {
                return Err("the metrics service does not run".into());
            }
            answer => answer?,
        };
        let points = to_points(&serde_json::from_slice(&body)?);
        if !points.is_empty() {
            return Ok(StoredTraffic { points, end_ms });
        }
    }
    Err("the nodes have recorded none yet".into())
}

/// Three series, told apart by the label `line`. The rate is 0 while nodes record metrics but serve no request.
fn traffic_query(window: &str) -> String {
    let routes =
        format!(r#"route=~"/v1/.*",route!~"/v1/(status|cluster|console|services|bus).*|{QUERY_ROUTE}""#);
    let rate =
        |part| format!(r#"rate(flotilla_http_request_seconds_{part}{{job="flotilla",{routes}}}[{window}])"#);
    let quantile = |share: f64| format!("histogram_quantile({share}, sum by (le) ({}))", rate("bucket"));
    let requests = format!(r#"sum({}) or 0 * sum(delta(up{{job="flotilla"}}[{window}]))"#, rate("count"));
    let lines = [("rate", requests), ("p50", quantile(0.5)), ("p99", quantile(0.99))];
    lines.map(|(name, query)| format!(r#"label_replace({query}, "line", "{name}", "line", "")"#)).join(" or ")
}

fn to_points(response: &RangeResponse) -> Vec<TrafficPoint> {
    let [rates, p50, p99] = ["rate", "p50", "p99"].map(|name| {
        let series =
            response.data.result.iter().filter(|it| it.metric.get("line").is_some_and(|line| line == name));
        let values = series.flat_map(|series| &series.values).filter_map(|(seconds, value)| {
            Some(((seconds * 1e3) as u64, value.parse::<f64>().ok().filter(|value| value.is_finite())?))
        });
        BTreeMap::from_iter(values)
    });
    let to_point = |(at_ms, per_second): (u64, f64)| {
        let [p50_us, p99_us] =
            [&p50, &p99].map(|line| line.get(&at_ms).map(|seconds| (seconds * 1e6) as u64));
        TrafficPoint { at_ms, per_second, p50_us, p99_us }
    };
    rates.into_iter().map(to_point).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A step without requests has a rate, but no latency.
    #[test]
    fn lines_are_joined_by_time() {
        let json = r#"{"data":{"result":[{"metric":{"line":"p99"},"values":[[15,"NaN"],[30,"0.25"]]},
            {"metric":{"line":"rate"},"values":[[15,"0"],[30,"2.5"]]}]}}"#;
        let points = to_points(&serde_json::from_str(json).unwrap());
        let points = Vec::from_iter(points.iter().map(|it| (it.at_ms, it.per_second, it.p99_us)));
        assert_eq!(points, [(15_000, 0.0, None), (30_000, 2.5, Some(250_000))]);
    }
}
