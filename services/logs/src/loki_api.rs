//! The reading half of Loki's HTTP API, under `/v1/logs/loki/api/v1`, for Grafana, logcli and their like.
//!
//! Responses have Loki's format, and a query's error is the field `message`, which Grafana shows. Unlike Loki, a route rejects
//! a parameter that it does not know.

mod admission;
mod label_search;
mod paging;
mod parameters;
mod queries;
mod response;
mod tail;

use axum::Json;
use axum::body::Bytes;
use response::ErrorBody;
use serde_json::{Value, json};
use service_host::Right::Read;
use service_host::{BodyContentDoc, BodyFormats, RouteDoc, Routes};

/// The version of Loki whose API and language this is.
const COMPATIBLE_VERSION: &str = "3.5.0";

pub(crate) fn add_routes(routes: Routes) -> Routes {
    use label_search::{list_label_names, list_label_values, list_series, series_parameters, show_stats};
    let (object, series_doc) = (BodyContentDoc::OBJECT, "List the streams that match selectors");
    routes
        .route(
            "GET /loki/api/v1/query",
            Read,
            queries::instant_query,
            "queryLoki",
            "Evaluate LogQL at one time",
        )
        .with_response_doc(object)
        .extend_route_doc(document_errors)
        .route(
            "GET /loki/api/v1/query_range",
            Read,
            queries::range_query,
            "queryLokiRange",
            "Evaluate LogQL over a range",
        )
        .with_response_doc(object)
        .extend_route_doc(document_errors)
        .route("GET /loki/api/v1/labels", Read, list_label_names, "listLokiLabels", "List label names")
        .with_response_doc(object)
        .extend_route_doc(document_errors)
        .route(
            "GET /loki/api/v1/label/{name}/values",
            Read,
            list_label_values,
            "listLokiLabelValues",
            "List the values of a label",
        )
        .with_response_doc(object)
        .extend_route_doc(document_errors)
        .route(
            "GET /loki/api/v1/series",
            Read,
            |host, holder, uri| list_series(host, holder, uri, Bytes::new()),
            "listLokiSeries",
            series_doc,
        )
        .extend_route_doc(|doc| doc.with_parameters(&series_parameters()))
        .with_response_doc(object)
        .extend_route_doc(document_errors)
        .route("POST /loki/api/v1/series", Read, list_series, "listLokiSeriesByForm", series_doc)
        .body_formats(
            BodyFormats::new(&["text/plain"]).with_advice("send the parameters as a URL-encoded form"),
        )
        .extend_route_doc(|doc| doc.with_required_body(BodyContentDoc::FORM))
        .with_response_doc(object)
        .extend_route_doc(document_errors)
        .route(
            "GET /loki/api/v1/index/stats",
            Read,
            show_stats,
            "showLokiStats",
            "Measure the streams of a selector",
        )
        .with_response_doc(object)
        .extend_route_doc(document_errors)
        .route(
            "GET /loki/api/v1/status/buildinfo",
            Read,
            build_info,
            "getLokiBuildInfo",
            "Name the compatible version of Loki",
        )
        .with_response_doc(object)
        .websocket(
            "/loki/api/v1/tail",
            Read,
            tail::upgrade,
            "tailLoki",
            "Follow a LogQL query over a WebSocket",
        )
        .extend_route_doc(|doc| doc.with_query_type::<tail::TailQuery>())
}

fn document_errors(doc: RouteDoc) -> RouteDoc {
    doc.with_json_response::<ErrorBody>(400, "The query is invalid, cannot be evaluated, or exceeds a limit.")
        .with_json_response::<ErrorBody>(504, "The query timed out.")
}

async fn build_info() -> Json<Value> {
    Json(json!({
        "application": concat!("flotilla ", env!("CARGO_PKG_VERSION")),
        "version": COMPATIBLE_VERSION,
        "revision": "",
        "branch": "",
        "buildUser": "",
        "buildDate": "",
        "goVersion": "",
    }))
}
