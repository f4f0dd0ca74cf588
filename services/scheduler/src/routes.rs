//! Schedules over HTTP: `/v1/schedule/{name}`.

use crate::clock;
use crate::model::Ended;
use crate::preview::Preview;
use crate::schedule::Schedule;
use crate::status::Status;
use crate::store::Schedules;
use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::{Value, json};
use service_host::{Host, Problem, Right, Routes};
use service_work::{Line, Stream, output_response};

/// The longest schedule, in bytes.
const BODY_BYTES_MAX: usize = 128 << 10;

/// So many times are told at once.
const TIMES_MAX: usize = 1_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    #[serde(default = "count")]
    count: usize,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RemoveQuery {
    #[serde(default)]
    force: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct OutputQuery {
    stream: Option<Stream>,
}

fn count() -> usize {
    5
}

pub(crate) fn routes() -> Routes {
    let (one, run) = ("/{name}", "/{name}/runs/{run}");
    Routes::new()
        .get("/", Right::Read, all)
        .get(clock::PATH, Right::Read, now)
        .get(one, Right::Read, get)
        .put(one, Right::Write, put)
        .body_bytes_max(BODY_BYTES_MAX)
        .delete(one, Right::Write, remove)
        .get("/{name}/next", Right::Read, next)
        .get("/{name}/runs", Right::Read, runs)
        .post("/{name}/runs", Right::Write, begin)
        .get(&format!("{run}/log"), Right::Read, log)
        .get(&format!("{run}/output"), Right::Read, output)
        .post(&format!("{run}/cancel"), Right::Write, cancel)
        .post("/{name}/pause", Right::Write, pause)
        .post("/{name}/resume", Right::Write, resume)
        .post("/{name}/remove", Right::Write, remove)
}

fn schedules(host: &Host) -> Schedules {
    Schedules::new(host.client())
}

fn unknown(name: &str) -> Problem {
    Problem::not_found(format!("there is no schedule {name}"))
}

/// Names the schedule in the error that it does not exist.
fn named<T>(result: Result<T, client::Error>, name: &str) -> Result<T, Problem> {
    result.map_err(|error| match error {
        client::Error::NotFound => unknown(name),
        error => error.into(),
    })
}

fn changed(result: Result<(), client::Error>, name: &str) -> Result<StatusCode, Problem> {
    named(result, name).map(|()| StatusCode::NO_CONTENT)
}

/// `GET /v1/schedule/clock/now`: the agreed wall time. Clients of older releases ask every node for it.
async fn now(State(host): State<Host>) -> Result<String, Problem> {
    Ok(host.time().await?.wall_ms().to_string())
}

/// `GET /v1/schedule`. It has the space of schedules made, where there is none yet.
async fn all(State(host): State<Host>) -> Result<Json<Vec<Status>>, Problem> {
    host.space().get(crate::store::SCHEDULES).await?;
    Ok(Json(schedules(&host).statuses().await?))
}

async fn get(State(host): State<Host>, Path(name): Path<String>) -> Result<Json<Status>, Problem> {
    named(schedules(&host).status(&name).await, &name).map(Json)
}

async fn put(State(host): State<Host>, Path(name): Path<String>, body: Bytes) -> Result<StatusCode, Problem> {
    let schedule: Schedule = serde_json::from_slice(&body)
        .map_err(|error| Problem::bad_request(format!("this is no schedule: {error}")))?;
    schedules(&host).put(&name, &schedule).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn remove(
    State(host): State<Host>,
    Path(name): Path<String>,
    Query(RemoveQuery { force }): Query<RemoveQuery>,
) -> Result<StatusCode, Problem> {
    changed(schedules(&host).delete(&name, force).await.map(drop), &name)
}

async fn next(
    State(host): State<Host>,
    Path(name): Path<String>,
    Query(Wanted { count }): Query<Wanted>,
) -> Result<Json<Preview>, Problem> {
    let schedules = schedules(&host);
    let known = schedules.get(&name).await?.ok_or_else(|| unknown(&name))?;
    Ok(Json(known.preview(schedules.now_ms().await?, count.min(TIMES_MAX))))
}

async fn runs(State(host): State<Host>, Path(name): Path<String>) -> Result<Json<Vec<Ended>>, Problem> {
    let schedules = schedules(&host);
    let ended = schedules.ended(&name).await?;
    if ended.is_empty() && schedules.get(&name).await?.is_none() {
        return Err(unknown(&name));
    }
    Ok(Json(ended))
}

async fn begin(State(host): State<Host>, Path(name): Path<String>) -> Result<Json<Value>, Problem> {
    match schedules(&host).run(&name).await {
        Ok(run) => Ok(Json(json!({ "run": run }))),
        Err(client::Error::NotFound) => Err(unknown(&name)),
        Err(error) => Err(error.into()),
    }
}

async fn log(
    State(host): State<Host>,
    Path((name, run)): Path<(String, String)>,
) -> Result<Json<Vec<Line>>, Problem> {
    let schedules = schedules(&host);
    named(schedules.run_status(&name, Some(&run)).await, &name)?;
    Ok(Json(schedules.log(&name, &run).await?))
}

/// `GET /v1/schedule/{name}/runs/{run}/output`: the exact bytes of the last attempt; none if the run has not started.
async fn output(
    State(host): State<Host>,
    Path((name, run)): Path<(String, String)>,
    Query(OutputQuery { stream }): Query<OutputQuery>,
) -> Result<Response, Problem> {
    let schedules = schedules(&host);
    named(schedules.run_status(&name, Some(&run)).await, &name)?;
    let output = schedules.output(&name, &run).await?;
    Ok(output
        .map_or_else(|| StatusCode::NO_CONTENT.into_response(), |output| output_response(&output, stream)))
}

async fn cancel(
    State(host): State<Host>,
    Path((name, run)): Path<(String, String)>,
) -> Result<StatusCode, Problem> {
    let schedules = schedules(&host);
    named(schedules.run_status(&name, Some(&run)).await, &name)?;
    changed(schedules.cancel(&name, Some(&run)).await, &name)
}

async fn pause(State(host): State<Host>, Path(name): Path<String>) -> Result<StatusCode, Problem> {
    changed(schedules(&host).pause(&name, true).await, &name)
}

async fn resume(State(host): State<Host>, Path(name): Path<String>) -> Result<StatusCode, Problem> {
    changed(schedules(&host).pause(&name, false).await, &name)
}
