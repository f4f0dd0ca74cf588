//! Prometheus' administrative routes for deleting series.

use super::error::ApiError;
use super::label_search::parse_matchers;
use super::parameters::{END, MATCH, Parameters, START};
use axum::extract::State;
use axum::http::Uri;
use axum::response::NoContent;
use bytes::Bytes;
use service_host::{BodyContentDoc, BodyFormats, Host, MemoryClass, Right, Routes};
use service_metrics_definitions::BlockingWorkPermit;
use service_series::{Matcher, MemoryMeter, SeriesStore};
use tokio::sync::Semaphore;

const FORM_BYTES_MAX: usize = 1 << 20;

/// A node deletes for one request at a time: two would only rewrite each other's blocks.
static DELETION_SLOT: Semaphore = Semaphore::const_new(1);

pub(super) fn add_routes(mut routes: Routes) -> Routes {
    let parameters = [MATCH, START, END].map(|parameter| parameter.doc());
    for (method, delete_id, clean_id) in
        [("POST", "deleteSeries", "cleanTombstones"), ("PUT", "deleteSeriesByPut", "cleanTombstonesByPut")]
    {
        let (line, summary) =
            (format!("{method} /api/v1/admin/tsdb/delete_series"), "Delete the samples of series");
        routes = routes
            .route(&line, Right::Admin, delete_series, delete_id, summary)
            .long_running()
            .body_bytes_max(FORM_BYTES_MAX)
            .body_formats(
                BodyFormats::new(&["text/plain"]).with_advice("send the parameters as a URL-encoded form"),
            )
            .extend_route_doc(|doc| doc.with_parameters(&parameters).with_optional_body(BodyContentDoc::FORM))
            .route(
                &format!("{method} /api/v1/admin/tsdb/clean_tombstones"),
                Right::Admin,
                async || NoContent,
                clean_id,
                "Do nothing: a deletion leaves no tombstones",
            );
    }
    routes
}

async fn delete_series(State(host): State<Host>, uri: Uri, form: Bytes) -> Result<NoContent, ApiError> {
    let slot = BlockingWorkPermit::acquire(&DELETION_SLOT).await;
    let parameters = Parameters::parse(uri.query().unwrap_or_default(), &form, &[MATCH, START, END])?;
    let (from_ms, to_ms) = parameters.optional_range_ms()?;
    let texts = Vec::from_iter(parameters.all(MATCH));
    texts.first().ok_or_else(|| MATCH.missing())?;
    let charge = MemoryMeter::new(&host.memory().account("metrics queries", MemoryClass::Read)).empty();
    let mut selectors = Vec::new();
    for text in &texts {
        let matchers = parse_matchers(Some(text), &slot).await?;
        charge.add(matchers.iter().map(Matcher::memory_bytes).sum())?;
        selectors.push(matchers);
    }
    tracing::info!(selectors = texts.join(" "), from_ms, to_ms, "deleting metrics on request");
    SeriesStore::of(&host).delete(selectors, from_ms..=to_ms).await?;
    Ok(NoContent)
}
