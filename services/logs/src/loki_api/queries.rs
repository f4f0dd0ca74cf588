//! `query` and `query_range`.

use super::admission::run_request;
use super::paging::{PageOutcome, UnreadPage, respond_in_pages};
use super::parameters::{self, HOUR_MS, MILLISECOND_NS, duration_ms, now_ns, parse_query, range_ns, time_ns};
use super::response::{ApiError, JsonWriter, LabelsJson, json_response, success};
use axum::Extension;
use axum::extract::{Query, State};
use axum::response::Response;
use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::Deserialize;
use service_host::{BudgetHolder, Host};
use service_lines::LineStore;
use service_logql::{EntryRange, LogQuery, LogqlQuery};
use service_promql::QueryResult;
use service_series::{Labels, MemoryMeter, PageSize, Sample};
use std::io;

/// Without a step, a range is divided into about this many.
const STEPS_DEFAULT: i64 = 250;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct InstantQuery {
    /// A LogQL query for numbers.
    query: String,
    /// Unix nanoseconds or seconds, or RFC 3339; by default the cluster's time.
    time: Option<String>,
    /// As for a range; it has no effect on numbers.
    limit: Option<String>,
    /// As for a range; it has no effect on numbers.
    direction: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RangeQuery {
    /// A LogQL query.
    query: String,
    /// Unix nanoseconds or seconds, or RFC 3339; by default `since` before the end.
    start: Option<String>,
    /// Written as `start`; by default the cluster's time.
    end: Option<String>,
    /// A duration; by default `1h`.
    since: Option<String>,
    /// For numbers: seconds or a duration; by default a 250th of the range.
    step: Option<String>,
    /// For entries: the least time between two.
    interval: Option<String>,
    /// For entries: the most, from 1 to 50,000; by default 100.
    limit: Option<String>,
    /// For entries: `forward`, or by default `backward`.
    direction: Option<String>,
}

pub(super) async fn instant_query(
    State(host): State<Host>,
    Extension(holder): Extension<BudgetHolder>,
    Query(request): Query<InstantQuery>,
) -> Result<Response, ApiError> {
    parameters::direction(&request.direction)?;
    let time_ms = time_ns("time", &request.time)?.unwrap_or(now_ns(&host).await?) / MILLISECOND_NS;
    parameters::limit(&request.limit.filter(|limit| limit != "0"))?;
    let (store, text) = (&LineStore::of(&host), &request.query);
    run_request(&host, &holder, |meter| async move {
        let LogqlQuery::Metric(query) = parse_query(text).await? else {
            return Err(ApiError::invalid_parameter("query", "a query for entries needs query_range"));
        };
        let sample = move |value| [Sample { time_ms, value }];
        match query.instant(store, &meter, time_ms).await? {
            QueryResult::Scalar(value) => {
                result(&meter, "scalar", move |out| out.samples(&sample(value))).await
            }
            QueryResult::Vector(vector) => {
                let write = move |out: &mut JsonWriter, (labels, value)| {
                    series(out, &labels, ["value", "", ""], &sample(value))
                };
                result(&meter, "vector", move |out| out.array(vector, write)).await
            }
            _ => unreachable!("a metric query gives a scalar or a vector"),
        }
    })
    .await
}

pub(super) async fn range_query(
    State(host): State<Host>,
    Extension(holder): Extension<BudgetHolder>,
    Query(request): Query<RangeQuery>,
) -> Result<Response, ApiError> {
    let time_ns = range_ns(&host, [&request.start, &request.end, &request.since], HOUR_MS).await?;
    let (start_ms, end_ms) = (time_ns.start / MILLISECOND_NS, time_ns.end / MILLISECOND_NS);
    let step_default_ms = ((end_ms - start_ms) / STEPS_DEFAULT / 1_000).max(1) * 1_000;
    let step_ms = duration_ms("step", &request.step)?.unwrap_or(step_default_ms);
    let mut range = EntryRange::new(
        time_ns,
        parameters::direction(&request.direction)?,
        parameters::limit(&request.limit)?,
    );
    range.interval_ns =
        (duration_ms("interval", &request.interval)?.unwrap_or(0) * MILLISECOND_NS).unsigned_abs();
    respond_in_pages(
        host,
        holder,
        Box::new(RangePage { text: request.query, step_ms, range, is_first: true }),
    )
    .await
}

/// A page of a range query. A query for numbers has only one.
#[derive(Clone)]
struct RangePage {
    text: String,
    step_ms: i64,
    range: EntryRange,
    is_first: bool,
}

impl UnreadPage for RangePage {
    fn read<'a>(
        &'a self,
        host: &'a Host,
        meter: &'a MemoryMeter,
        size: PageSize,
    ) -> BoxFuture<'a, Result<PageOutcome, ApiError>> {
        Box::pin(self.evaluate(host, meter, size))
    }
}

impl RangePage {
    async fn evaluate(
        &self,
        host: &Host,
        meter: &MemoryMeter,
        size: PageSize,
    ) -> Result<PageOutcome, ApiError> {
        match parse_query(&self.text).await? {
            LogqlQuery::Log(query) => {
                PageOutcome::of_divisible(self.read_entries(host, &query, meter, size).await, meter, size)
            }
            LogqlQuery::Metric(query) => {
                let times_ms =
                    (self.range.time_ns.start / MILLISECOND_NS, self.range.time_ns.end / MILLISECOND_NS);
                let matrix = query.range(&LineStore::of(host), meter, times_ms, self.step_ms).await?;
                let write = |out: &mut JsonWriter, (labels, samples): (_, Vec<_>)| {
                    series(out, &labels, ["values", "[", "]"], &samples)
                };
                let response = result(meter, "matrix", move |out| out.array(matrix, write)).await?;
                Ok(PageOutcome::Written(Box::new(response), None))
            }
        }
    }

    /// Several pages may list the same stream. Grafana and logcli join the entries of all streams into one list.
    async fn read_entries(
        &self,
        host: &Host,
        query: &LogQuery,
        meter: &MemoryMeter,
        size: PageSize,
    ) -> Result<(Response, Option<Self>), ApiError> {
        let (found, rest) = query.entry_page(&LineStore::of(host), meter, &self.range, size).await?;
        let (is_first, is_last) = (self.is_first, rest.is_none());
        let write = move |out: &mut JsonWriter| {
            out.raw(if is_first {
                r#"{"status":"success","data":{"resultType":"streams","result":["#
            } else {
                ""
            })?;
            for (index, (labels, entries)) in found.streams.iter().enumerate() {
                out.raw(if is_first && index == 0 { "" } else { "," })?;
                out.stream(labels, entries)?;
            }
            out.raw(if is_last { r#"],"stats":{}}}"# } else { "" })
        };
        let response = json_response(meter, write).await?;
        Ok((response, rest.map(|range| Self { range, is_first: false, ..self.clone() })))
    }
}

/// Grafana needs the type before the result.
async fn result(
    meter: &MemoryMeter,
    kind: &'static str,
    write: impl FnOnce(&mut JsonWriter) -> io::Result<()> + Send + 'static,
) -> Result<Response, ApiError> {
    success(meter, move |out| {
        out.raw(&format!(r#"{{"resultType":"{kind}","result":"#))?;
        write(out)?;
        out.raw(r#","stats":{}}"#)
    })
    .await
}

fn series(
    out: &mut JsonWriter,
    labels: &Labels,
    [field, open, close]: [&str; 3],
    samples: &[Sample],
) -> io::Result<()> {
    out.raw(r#"{"metric":"#)?;
    out.value(&LabelsJson(labels))?;
    out.raw(&format!(r#","{field}":{open}"#))?;
    out.samples(samples)?;
    out.raw(&format!("{close}}}"))
}
