//! The routes that describe streams: their labels, the values of one, the streams themselves, and their size.

use super::admission::run_request;
use super::paging::{PageOutcome, UnreadPage, respond_in_pages};
use super::parameters::{HOUR_MS, range_ns};
use super::response::{ApiError, JsonWriter, LabelsJson, json_response};
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use futures_util::future::BoxFuture;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use service_host::{BudgetHolder, Host, ParameterDoc};
use service_lines::LineStore;
use service_logql::{ListingPage, StreamListing, StreamListingProjection, StreamSelector, StreamVolume};
use service_promql::QueryError;
use service_segments::run_blocking;
use service_series::{MemoryMeter, PageSize};
use std::ops::Range;
use std::time::Duration;

const SINCE_DEFAULT_MS: i64 = 6 * HOUR_MS;

const LISTING_DURATION: Duration = Duration::from_secs(10);

/// Grafana asks for the size of each query while it is being typed.
const STATS_DURATION: Duration = Duration::from_secs(2);

const SELECTORS_MAX: usize = 16;

const PARTIAL_WARNING: &str =
    "only the latest lines of the range were read: select fewer streams or a shorter range";

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StreamsQuery {
    /// A stream selector; by default all streams.
    query: Option<String>,
    /// Unix nanoseconds or seconds, or RFC 3339; by default `since` before the end.
    start: Option<String>,
    /// Written as `start`; by default the cluster's time.
    end: Option<String>,
    /// A duration; by default `6h`.
    since: Option<String>,
}

pub(super) fn series_parameters() -> [ParameterDoc; 4] {
    [
        ("match[]", "A stream selector; repeat it for a union."),
        ("start", "Unix nanoseconds or seconds, or RFC 3339; by default `since` before the end."),
        ("end", "Written as `start`; by default the cluster's time."),
        ("since", "A duration; by default `6h`."),
    ]
    .map(|(name, description)| ParameterDoc::optional_query(name, description, || json!({"type": "string"})))
}

pub(super) async fn list_label_names(
    State(host): State<Host>,
    Extension(holder): Extension<BudgetHolder>,
    Query(request): Query<StreamsQuery>,
) -> Result<Response, ApiError> {
    StreamSearch::new(&host, request, Vec::new())
        .await?
        .respond(host, holder, StreamListingProjection::LabelNames)
        .await
}

pub(super) async fn list_label_values(
    State(host): State<Host>,
    Extension(holder): Extension<BudgetHolder>,
    Path(name): Path<String>,
    Query(request): Query<StreamsQuery>,
) -> Result<Response, ApiError> {
    StreamSearch::new(&host, request, Vec::new())
        .await?
        .respond(host, holder, StreamListingProjection::LabelValues(name))
        .await
}

pub(super) async fn list_series(
    State(host): State<Host>,
    Extension(holder): Extension<BudgetHolder>,
    uri: Uri,
    form: Bytes,
) -> Result<Response, ApiError> {
    let (mut request, mut selectors) = (StreamsQuery::default(), Vec::new());
    for (name, value) in
        [uri.query().unwrap_or_default().as_bytes(), &form].into_iter().flat_map(form_urlencoded::parse)
    {
        let is_surplus = match &*name {
            // logcli leaves out the brackets.
            "match[]" | "match" => {
                selectors.push(value.into_owned());
                selectors.len() > SELECTORS_MAX
            }
            "start" => request.start.replace(value.into_owned()).is_some(),
            "end" => request.end.replace(value.into_owned()).is_some(),
            "since" => request.since.replace(value.into_owned()).is_some(),
            _ => true,
        };
        if is_surplus {
            let why = format!("this route takes start, end, since, and up to {SELECTORS_MAX} of match[]");
            return Err(ApiError::invalid_parameter(&name, &why));
        }
    }
    StreamSearch::new(&host, request, selectors)
        .await?
        .respond(host, holder, StreamListingProjection::Streams)
        .await
}

pub(super) async fn show_stats(
    State(host): State<Host>,
    Extension(holder): Extension<BudgetHolder>,
    Query(request): Query<StreamsQuery>,
) -> Result<Response, ApiError> {
    let (host, search) = (&host, &StreamSearch::new(&host, request, Vec::new()).await?);
    run_request(host, &holder, |meter| async move {
        let (listing, _) = search.load(host, &meter, STATS_DURATION, PageSize::default()).await?;
        let sum = |(entries, bytes), it: &StreamVolume| (entries + it.entries, bytes + it.bytes);
        let (entries, bytes): (u64, u64) = listing.streams.values().fold((0, 0), sum);
        // Streams have no chunks of their own here.
        let mut stats =
            json!({"streams": listing.streams.len(), "chunks": 0, "entries": entries, "bytes": bytes});
        if listing.is_partial {
            stats["warnings"] = json!([PARTIAL_WARNING]);
        }
        Ok(Json(stats).into_response())
    })
    .await
}

#[derive(Clone)]
struct StreamSearch {
    /// Never empty.
    selectors: Vec<String>,
    time_ns: Range<i64>,
    page: ListingPage,
}

impl UnreadPage for StreamSearch {
    fn read<'a>(
        &'a self,
        host: &'a Host,
        meter: &'a MemoryMeter,
        size: PageSize,
    ) -> BoxFuture<'a, Result<PageOutcome, ApiError>> {
        Box::pin(
            async move { PageOutcome::of_divisible(self.write_page(host, meter, size).await, meter, size) },
        )
    }
}

impl StreamSearch {
    async fn new(host: &Host, request: StreamsQuery, mut selectors: Vec<String>) -> Result<Self, ApiError> {
        selectors.extend(request.query);
        selectors.retain(|selector| !selector.is_empty());
        if selectors.is_empty() {
            selectors.push("{}".to_owned());
        }
        let time_ns =
            range_ns(host, [&request.start, &request.end, &request.since], SINCE_DEFAULT_MS).await?;
        Ok(Self { selectors, time_ns, page: ListingPage::default() })
    }

    async fn load(
        &self,
        host: &Host,
        meter: &MemoryMeter,
        duration: Duration,
        size: PageSize,
    ) -> Result<(StreamListing, Option<ListingPage>), ApiError> {
        let texts = self.selectors.clone();
        let parse =
            move || texts.iter().map(|text| StreamSelector::parse(text)).collect::<Result<_, QueryError>>();
        let selectors = run_blocking(parse).await??;
        let (store, time_ns) = (LineStore::of(host), self.time_ns.clone());
        Ok(self.page.load(&store, meter, selectors, time_ns, duration, size.items_max()).await?)
    }

    async fn respond(
        mut self,
        host: Host,
        holder: BudgetHolder,
        part: StreamListingProjection,
    ) -> Result<Response, ApiError> {
        self.page.part = part;
        respond_in_pages(host, holder, Box::new(self)).await
    }

    async fn write_page(
        &self,
        host: &Host,
        meter: &MemoryMeter,
        size: PageSize,
    ) -> Result<(Response, Option<Self>), ApiError> {
        let (listing, next) = self.load(host, meter, LISTING_DURATION, size).await?;
        let (is_first, is_last) = (self.page.is_first(), next.is_none());
        let lists_streams = matches!(self.page.part, StreamListingProjection::Streams);
        let write = move |out: &mut JsonWriter| {
            // All of it moves here, so that it stays counted as long as this thread runs.
            let listing = &listing;
            out.raw(if is_first { r#"{"status":"success","data":["# } else { "" })?;
            for (index, item) in listing.streams.keys().enumerate() {
                out.raw(if is_first && index == 0 { "" } else { "," })?;
                match lists_streams {
                    true => out.value(&LabelsJson(item))?,
                    false => out.value(&item.name().unwrap_or_default())?,
                }
            }
            match (is_last, listing.is_partial) {
                (false, _) => Ok(()),
                (true, false) => out.raw("]}"),
                (true, true) => out.raw(&format!(r#"],"warnings":["{PARTIAL_WARNING}"]}}"#)),
            }
        };
        let response = json_response(meter, write).await?;
        Ok((response, next.map(|page| Self { page, ..self.clone() })))
    }
}
