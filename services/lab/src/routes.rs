//! The routes under `/v1/lab`: the timelines as JSON, and the assets of the console's pages.

use crate::cap;
use crate::runner::DemonstrationRunner;
use axum::extract::Path;
use axum::http::Uri;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use lab_library::{DemonstrationRequest, find_demonstration};
use lab_timeline::Timeline;
use service_host::Right::{Admin, Read};
use service_host::{BodyContentDoc, Problem, Routes};
use std::sync::Arc;

/// Name, type and content.
const ASSETS: [(&str, &str, &str); 4] = [
    ("cap.css", "text/css; charset=utf-8", include_str!("../assets/cap.css")),
    ("lab.css", "text/css; charset=utf-8", include_str!("../assets/lab.css")),
    ("lab.js", "text/javascript; charset=utf-8", include_str!("../assets/lab.js")),
    ("learn.css", "text/css; charset=utf-8", include_str!("../assets/learn.css")),
];

const QUERY_DETAILS: &str = "The query takes `seed` and the parameters that `flotilla lab NAME --help` lists. Equal queries give equal timelines.";

pub(crate) fn routes(runner: &Arc<DemonstrationRunner>) -> Routes {
    Routes::new()
        .route("GET /{name}", Read, run_demonstration, "runDemonstration", "Run a demonstration")
        .extend_route_doc(|doc| doc.with_details(QUERY_DETAILS))
        .with_handler_extension(runner)
        .route(
            "POST /cap",
            Admin,
            cap::post_run,
            "runCap",
            "Partition flotilla dev for a few seconds, and judge what clients saw",
        )
        .with_response_doc(BodyContentDoc::OBJECT)
        .route("GET /assets/{asset}", Read, serve_asset, "getAsset", "The pages' script and styles")
        .with_response_doc(BodyContentDoc::BYTES)
}

async fn run_demonstration(
    Extension(runner): Extension<Arc<DemonstrationRunner>>,
    Path(name): Path<String>,
    uri: Uri,
) -> Result<Json<Timeline>, Problem> {
    let demonstration = find_demonstration(&name);
    let demonstration =
        demonstration.ok_or_else(|| Problem::not_found("no such demonstration; /lab lists them"))?;
    let query = Vec::from_iter(form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()));
    let experiment =
        DemonstrationRequest::new(demonstration, query.iter().map(|(name, value)| (&**name, &**value)));
    let experiment = experiment.map_err(|error| Problem::bad_request(error.to_string()))?;
    let timeline = runner.run(&experiment).await?;
    Ok(Json(Arc::unwrap_or_clone(timeline)))
}

async fn serve_asset(Path(name): Path<String>) -> Result<Response, Problem> {
    let (_, kind, text) =
        ASSETS.into_iter().find(|(known, ..)| *known == name).ok_or_else(Problem::unknown_path)?;
    Ok(([(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-cache")], text).into_response())
}
