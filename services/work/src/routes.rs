//! Tasks over HTTP: `/v1/work/jobs/{job}/tasks/{task}`.

use crate::order::{Known, Order, Sent};
use crate::orders::{Job, Orders};
use crate::output::{Line, Output, Truncation};
use crate::piece::Stream;
use crate::roster::{Roster, WaitReason, WorkerStatus};
use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{AppendHeaders, IntoResponse, Response};
use serde::{Deserialize, Serialize};
use service_host::{Host, Problem, Right, Routes};

/// The longest list of orders, in bytes.
const ORDERS_BYTES_MAX: usize = 8 << 20;

/// The longest file that is taken by HTTP, in bytes.
const FILE_BYTES_MAX: usize = 64 << 20;

const SCRIPT: &str = include_str!("../assets/live.js");

#[derive(Serialize)]
struct All {
    jobs: Vec<Job>,
    workers: Vec<WorkerStatus>,
}

/// A task with what its state does not say.
#[derive(Serialize)]
struct TaskStatus {
    #[serde(flatten)]
    task: Known,
    status: String,
    waiting: Option<WaitReason>,
    is_timed_out: bool,
}

impl TaskStatus {
    fn new(task: Known, roster: &Roster) -> Self {
        Self {
            status: roster.status(&task),
            waiting: roster.wait_reason(&task),
            is_timed_out: task.is_timed_out(),
            task,
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct OutputQuery {
    /// The last one by default.
    attempt: Option<u32>,
    /// Both by default.
    stream: Option<Stream>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    /// The last one where it is left out.
    attempt: Option<u32>,
    #[serde(default)]
    after: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Kind {
    #[serde(default)]
    executable: bool,
}

pub(crate) fn routes() -> Routes {
    let (job, task) = ("/jobs/{job}", "/jobs/{job}/tasks/{task}");
    Routes::new()
        .get("/", Right::Read, all)
        .get("/live.js", Right::Read, script)
        .get("/workers/{worker}", Right::Read, worker)
        .post("/files/{*name}", Right::Write, send)
        .body_bytes_max(FILE_BYTES_MAX)
        .get(job, Right::Read, tasks)
        .post(job, Right::Write, hand_in)
        .body_bytes_max(ORDERS_BYTES_MAX)
        .delete(job, Right::Write, forget)
        .post("/jobs/{job}/cancel", Right::Write, cancel)
        .post("/jobs/{job}/again", Right::Write, again)
        .post("/jobs/{job}/forget", Right::Write, forget)
        .get(task, Right::Read, one)
        .get("/jobs/{job}/tasks/{task}/log", Right::Read, log)
        .get("/jobs/{job}/tasks/{task}/output", Right::Read, output)
        .post("/jobs/{job}/tasks/{task}/cancel", Right::Write, cancel_one)
        .post("/jobs/{job}/tasks/{task}/again", Right::Write, again_one)
}

/// An answer with the exact bytes of one stream, or of both. Its headers say what is missing.
pub fn output_response(output: &Output, stream: Option<Stream>) -> Response {
    let (mut bytes, mut lines) = (0_u64, 0_u64);
    for truncation in &output.truncations {
        match truncation {
            Truncation::Bytes { count, .. } => bytes = bytes.saturating_add(*count),
            Truncation::Lines { count, .. } => lines = lines.saturating_add(*count),
        }
    }
    let missing = [
        ("flotilla-truncated-bytes", bytes),
        ("flotilla-truncated-lines", lines),
        ("flotilla-end-missing", output.is_end_missing.into()),
    ];
    let missing = AppendHeaders(missing.into_iter().filter(|(_, count)| *count > 0));
    ([(CONTENT_TYPE, "application/octet-stream")], missing, output.bytes(stream)).into_response()
}

async fn script() -> Response {
    ([(CONTENT_TYPE, "text/javascript; charset=utf-8"), (CACHE_CONTROL, "no-cache")], SCRIPT).into_response()
}

/// `GET /v1/work`. It has the space of tasks made, where there is none yet.
async fn all(State(host): State<Host>) -> Result<Json<All>, Problem> {
    host.space().get("jobs/").await?;
    let orders = Orders::new(host.client());
    Ok(Json(All { jobs: orders.jobs().await?, workers: orders.roster().await?.workers().to_vec() }))
}

async fn worker(State(host): State<Host>, Path(name): Path<String>) -> Result<Json<WorkerStatus>, Problem> {
    let roster = Orders::new(host.client()).roster().await?;
    let found = roster.workers().iter().find(|worker| worker.name == name).cloned();
    found.map(Json).ok_or_else(|| Problem::not_found(format!("there is no worker {name}")))
}

async fn tasks(State(host): State<Host>, Path(job): Path<String>) -> Result<Json<Vec<TaskStatus>>, Problem> {
    let orders = Orders::new(host.client());
    let (tasks, roster) = (orders.look(&job).await?, orders.roster().await?);
    if tasks.is_empty() && !orders.has_job(&job).await? {
        return Err(Problem::not_found(format!("there is no job {job}")));
    }
    Ok(Json(tasks.into_iter().map(|task| TaskStatus::new(task, &roster)).collect()))
}

async fn hand_in(
    State(host): State<Host>,
    Path(job): Path<String>,
    body: Bytes,
) -> Result<StatusCode, Problem> {
    let mut orders: Vec<Order> = serde_json::from_slice(&body)
        .map_err(|error| Problem::bad_request(format!("this is no list of orders: {error}")))?;
    for order in &mut orders {
        order.job.clone_from(&job);
    }
    Orders::new(host.client()).hand_in(&orders).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn forget(State(host): State<Host>, Path(job): Path<String>) -> Result<StatusCode, Problem> {
    Orders::new(host.client()).forget(&job).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn cancel(State(host): State<Host>, Path(job): Path<String>) -> Result<StatusCode, Problem> {
    Orders::new(host.client()).cancel(&job, None).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn again(State(host): State<Host>, Path(job): Path<String>) -> Result<StatusCode, Problem> {
    Orders::new(host.client()).again(&job, None).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn cancel_one(
    State(host): State<Host>,
    Path((job, task)): Path<(String, String)>,
) -> Result<StatusCode, Problem> {
    Orders::new(host.client()).cancel(&job, Some(&task)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn again_one(
    State(host): State<Host>,
    Path((job, task)): Path<(String, String)>,
) -> Result<StatusCode, Problem> {
    Orders::new(host.client()).again(&job, Some(&task)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn one(
    State(host): State<Host>,
    Path((job, task)): Path<(String, String)>,
) -> Result<Json<TaskStatus>, Problem> {
    let orders = Orders::new(host.client());
    Ok(Json(TaskStatus::new(existing(&orders, &job, &task).await?, &orders.roster().await?)))
}

async fn existing(orders: &Orders, job: &str, task: &str) -> Result<Known, Problem> {
    orders
        .one(job, task)
        .await?
        .ok_or_else(|| Problem::not_found(format!("there is no task {task} of {job}")))
}

async fn output(
    State(host): State<Host>,
    Path((job, task)): Path<(String, String)>,
    Query(OutputQuery { attempt, stream }): Query<OutputQuery>,
) -> Result<Response, Problem> {
    let orders = Orders::new(host.client());
    let task = existing(&orders, &job, &task).await?;
    Ok(output_response(&orders.output(&task, attempt.unwrap_or(task.attempt)).await?, stream))
}

async fn log(
    State(host): State<Host>,
    Path((job, task)): Path<(String, String)>,
    Query(Wanted { attempt, after }): Query<Wanted>,
) -> Result<Json<Vec<Line>>, Problem> {
    let orders = Orders::new(host.client());
    let attempt = match attempt {
        Some(attempt) => attempt,
        None => orders.one(&job, &task).await?.map_or(0, |known| known.attempt),
    };
    Ok(Json(orders.log(&job, &task, attempt, after).await?))
}

async fn send(
    State(host): State<Host>,
    Path(name): Path<String>,
    Query(Kind { executable }): Query<Kind>,
    body: Bytes,
) -> Result<Json<Sent>, Problem> {
    Ok(Json(Orders::new(host.client()).send(&name, body, executable).await?))
}
