//! Schedules over HTTP: `/v1/schedule/{name}`.

use crate::clock;
use crate::model::Ended;
use crate::preview::Preview;
use crate::schedule::Schedule;
use crate::status::Status;
use crate::store::Schedules;
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, NoContent, Response};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::Right::{Read, Write};
use service_host::{Host, JsonBody, Problem, ResponseDoc, Routes};
use service_work::{Line, Stream, output_response};

/// The maximum size of a schedule, in bytes.
const BODY_BYTES_MAX: usize = 128 << 10;

/// A preview has at most this many times.
const TIMES_MAX: usize = 1_000;

#[derive(Debug, Deserialize, JsonSchema)]
struct RunPath {
    /// The schedule's name.
    name: String,
    /// The run's id.
    run: String,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PreviewQuery {
    /// How many times to list; default 5, at most 1000.
    count: Option<usize>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RemoveQuery {
    /// Removes the schedule even if other schedules run after it.
    #[serde(default)]
    force: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct OutputQuery {
    /// Only this stream; by default both.
    stream: Option<Stream>,
}

#[derive(Serialize, JsonSchema)]
struct RunId {
    run: String,
}

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route("GET /", Read, list, "list", "List the schedules")
        .route(&format!("GET {}", clock::PATH), Read, now, "getTime", "Read the agreed wall time, in ms")
        .route("GET /{name}", Read, get, "get", "Show a schedule and its active runs")
        .route("PUT /{name}", Write, put, "put", "Create or replace a schedule")
        .body_bytes_max(BODY_BYTES_MAX)
        .route("DELETE /{name}", Write, remove, "delete", "Remove a schedule and its history")
        .route("GET /{name}/next", Read, preview, "preview", "List the next due times")
        .route("GET /{name}/runs", Read, runs, "listRuns", "List the runs that have ended")
        .route("POST /{name}/runs", Write, start, "startRun", "Start a run now")
        .route("GET /{name}/runs/{run}/log", Read, log, "getLog", "Read a run's log")
        .route("GET /{name}/runs/{run}/output", Read, output, "getOutput", "Download a run's exact output")
        .describe(|doc| doc.responses(&[ResponseDoc::new(204, "The run has not started.")]))
        .route("POST /{name}/runs/{run}/cancel", Write, cancel, "cancelRun", "Cancel a run")
        .route("POST /{name}/pause", Write, pause, "pause", "Pause a schedule")
        .route("POST /{name}/resume", Write, resume, "resume", "Resume a paused schedule")
        .route("POST /{name}/remove", Write, remove, "remove", "Remove a schedule, for HTML forms")
}

fn schedules(host: &Host) -> Schedules {
    Schedules::new(host.client())
}

fn unknown(name: &str) -> Problem {
    Problem::not_found(format!("there is no schedule {name}"))
}

/// Adds the schedule's name to a not-found error.
fn named<T>(result: Result<T, client::Error>, name: &str) -> Result<T, Problem> {
    result.map_err(|error| match error {
        client::Error::NotFound => unknown(name),
        error => error.into(),
    })
}

fn changed(result: Result<(), client::Error>, name: &str) -> Result<NoContent, Problem> {
    named(result, name).map(|()| NoContent)
}

/// Clients of older releases ask every node for the time.
async fn now(State(host): State<Host>) -> Result<String, Problem> {
    Ok(host.time().await?.wall_ms().to_string())
}

/// Also creates the service's space, if it is missing.
async fn list(State(host): State<Host>) -> Result<Json<Vec<Status>>, Problem> {
    host.space().get(crate::store::SCHEDULES).await?;
    Ok(Json(schedules(&host).statuses().await?))
}

async fn get(State(host): State<Host>, Path(name): Path<String>) -> Result<Json<Status>, Problem> {
    named(schedules(&host).status(&name).await, &name).map(Json)
}

async fn put(
    State(host): State<Host>,
    Path(name): Path<String>,
    JsonBody(schedule): JsonBody<Schedule>,
) -> Result<NoContent, Problem> {
    schedules(&host).put(&name, &schedule).await?;
    Ok(NoContent)
}

async fn remove(
    State(host): State<Host>,
    Path(name): Path<String>,
    Query(RemoveQuery { force }): Query<RemoveQuery>,
) -> Result<NoContent, Problem> {
    changed(schedules(&host).delete(&name, force).await.map(drop), &name)
}

async fn preview(
    State(host): State<Host>,
    Path(name): Path<String>,
    Query(PreviewQuery { count }): Query<PreviewQuery>,
) -> Result<Json<Preview>, Problem> {
    let schedules = schedules(&host);
    let known = schedules.get(&name).await?.ok_or_else(|| unknown(&name))?;
    Ok(Json(known.preview(schedules.now_ms().await?, count.unwrap_or(5).min(TIMES_MAX))))
}

async fn runs(State(host): State<Host>, Path(name): Path<String>) -> Result<Json<Vec<Ended>>, Problem> {
    let schedules = schedules(&host);
    let ended = schedules.ended(&name).await?;
    if ended.is_empty() && schedules.get(&name).await?.is_none() {
        return Err(unknown(&name));
    }
    Ok(Json(ended))
}

async fn start(State(host): State<Host>, Path(name): Path<String>) -> Result<Json<RunId>, Problem> {
    Ok(Json(RunId { run: named(schedules(&host).run(&name).await, &name)? }))
}

impl RunPath {
    /// The store, after checking that it has this run.
    async fn store(&self, host: &Host) -> Result<Schedules, Problem> {
        let schedules = schedules(host);
        named(schedules.run_status(&self.name, Some(&self.run)).await, &self.name)?;
        Ok(schedules)
    }
}

async fn log(State(host): State<Host>, Path(path): Path<RunPath>) -> Result<Json<Vec<Line>>, Problem> {
    Ok(Json(path.store(&host).await?.log(&path.name, &path.run).await?))
}

async fn output(
    State(host): State<Host>,
    Path(path): Path<RunPath>,
    Query(OutputQuery { stream }): Query<OutputQuery>,
) -> Result<Response, Problem> {
    let output = path.store(&host).await?.output(&path.name, &path.run).await?;
    Ok(output.map_or_else(|| NoContent.into_response(), |output| output_response(&output, stream)))
}

async fn cancel(State(host): State<Host>, Path(path): Path<RunPath>) -> Result<NoContent, Problem> {
    changed(path.store(&host).await?.cancel(&path.name, Some(&path.run)).await, &path.name)
}

async fn pause(State(host): State<Host>, Path(name): Path<String>) -> Result<NoContent, Problem> {
    changed(schedules(&host).pause(&name, true).await, &name)
}

async fn resume(State(host): State<Host>, Path(name): Path<String>) -> Result<NoContent, Problem> {
    changed(schedules(&host).pause(&name, false).await, &name)
}
