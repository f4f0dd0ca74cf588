//! Tasks over HTTP: `/v1/work/jobs/{job}/tasks/{task}`.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, NoContent, Response};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::Right::{Read, Write};
use service_host::{BodyContentDoc, BodyFormats, Host, JsonBody, Problem, Routes};
use service_work_engine::{
    FILE_BYTES_MAX, JobSummary, LogLine, OutputStream, TaskInfo, TaskSpec, UploadedFile, WaitReason,
    WorkClient, WorkerRoster, WorkerStatus,
};
use service_work_ui::output_response;
use std::collections::BTreeMap;

/// The maximum size of a list of tasks, in bytes.
const ORDERS_BYTES_MAX: usize = 8 << 20;

/// For pages that load `/v1/work/live.js`: the console's own script refreshes them.
const SCRIPT: &str = "import \"../../console/refresh.js\";\n";

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Overview")]
struct WorkOverviewResponse {
    jobs: Vec<JobSummary>,
    workers: Vec<WorkerStatus>,
}

/// A task with a description of its status.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TaskStatusResponse {
    #[serde(flatten)]
    task: TaskInfo,
    status: String,
    /// Why no worker has claimed it: a `reason` for programs and a `message` for people.
    #[schemars(with = "Option<BTreeMap<String, String>>")]
    waiting: Option<WaitReason>,
    is_timed_out: bool,
}

impl TaskStatusResponse {
    pub(crate) fn new(task: TaskInfo, roster: &WorkerRoster) -> Self {
        Self {
            status: roster.describe_task(&task),
            waiting: roster.wait_reason(&task),
            is_timed_out: task.is_timed_out(),
            task,
        }
    }
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct OutputQueryParams {
    /// The attempt's number; by default the last.
    attempt: Option<u32>,
    /// Only this stream; by default both.
    stream: Option<OutputStream>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct LogQueryParams {
    /// The attempt's number; by default the last.
    attempt: Option<u32>,
    /// Skips the lines up to this number.
    #[serde(default)]
    after: u64,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct UploadQueryParams {
    /// Whether workers make the file executable.
    #[serde(default)]
    executable: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RunProgramRequest {
    /// The program and its arguments.
    command: Vec<String>,
    /// The name of the only worker that may run it.
    on: Option<String>,
    /// Its time limit, in ms.
    time_max_ms: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct RunProgramResponse {
    /// The new task's name.
    task: String,
}

/// The path of a job, or of one of its tasks.
#[derive(Debug, Deserialize, JsonSchema)]
struct TaskPathParams {
    job: String,
    task: Option<String>,
}

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route("GET /", Read, get_overview, "getOverview", "List the jobs and the workers")
        .route("GET /live.js", Read, get_script, "getScript", "Load the console's refresh script")
        .with_response_doc(BodyContentDoc::text("text/javascript"))
        .route("GET /workers/{worker}", Read, get_worker, "getWorker", "Show a worker")
        .route("POST /files/{*name}", Write, upload_file, "uploadFile", "Upload a file for tasks")
        .body_bytes_max(FILE_BYTES_MAX)
        .body_formats(BodyFormats::ANY)
        .route("GET /jobs/{job}", Read, list_tasks, "listTasks", "List a job's tasks")
        .route("POST /jobs/{job}", Write, submit_tasks, "submitTasks", "Add tasks to a job")
        .body_bytes_max(ORDERS_BYTES_MAX)
        .route(
            "POST /jobs/{job}/programs",
            Write,
            run_program,
            "runProgram",
            "Run a program once, as a job's next task",
        )
        .route("DELETE /jobs/{job}", Write, delete_job, "deleteJob", "Delete a job and its logs")
        .route("POST /jobs/{job}/cancel", Write, cancel_tasks, "cancelJob", "Cancel all tasks of a job")
        .route("POST /jobs/{job}/again", Write, retry_tasks, "retryJob", "Run a job's failed tasks again")
        .route("POST /jobs/{job}/forget", Write, delete_job, "forgetJob", "Delete a job, for HTML forms")
        .route("GET /jobs/{job}/tasks/{task}", Read, get_task, "getTask", "Show a task")
        .route("GET /jobs/{job}/tasks/{task}/log", Read, get_log, "getLog", "Read an attempt's log")
        .route(
            "GET /jobs/{job}/tasks/{task}/output",
            Read,
            get_output,
            "getOutput",
            "Download the exact output",
        )
        .route("POST /jobs/{job}/tasks/{task}/cancel", Write, cancel_tasks, "cancelTask", "Cancel a task")
        .route("POST /jobs/{job}/tasks/{task}/again", Write, retry_tasks, "retryTask", "Run a task again")
}

async fn get_script() -> Response {
    ([(CONTENT_TYPE, "text/javascript; charset=utf-8"), (CACHE_CONTROL, "no-cache")], SCRIPT).into_response()
}

/// Also creates the service's space, if it is missing.
async fn get_overview(State(host): State<Host>) -> Result<Json<WorkOverviewResponse>, Problem> {
    host.space().get("jobs/").await?;
    let orders = WorkClient::new(host.client());
    Ok(Json(WorkOverviewResponse {
        jobs: orders.jobs().await?,
        workers: orders.fetch_worker_roster().await?.workers().to_vec(),
    }))
}

async fn get_worker(
    State(host): State<Host>,
    Path(name): Path<String>,
) -> Result<Json<WorkerStatus>, Problem> {
    let roster = WorkClient::new(host.client()).fetch_worker_roster().await?;
    let found = roster.workers().iter().find(|worker| worker.name == name).cloned();
    found.map(Json).ok_or_else(|| Problem::not_found(format!("there is no worker {name}")))
}

async fn list_tasks(
    State(host): State<Host>,
    Path(job): Path<String>,
) -> Result<Json<Vec<TaskStatusResponse>>, Problem> {
    let orders = WorkClient::new(host.client());
    let (tasks, roster) = (orders.look(&job).await?, orders.fetch_worker_roster().await?);
    if tasks.is_empty() && !orders.has_job(&job).await? {
        return Err(Problem::not_found(format!("there is no job {job}")));
    }
    Ok(Json(tasks.into_iter().map(|task| TaskStatusResponse::new(task, &roster)).collect()))
}

async fn submit_tasks(
    State(host): State<Host>,
    Path(job): Path<String>,
    JsonBody(mut orders): JsonBody<Vec<TaskSpec>>,
) -> Result<NoContent, Problem> {
    for order in &mut orders {
        order.job.clone_from(&job);
    }
    WorkClient::new(host.client()).hand_in(&orders).await?;
    Ok(NoContent)
}

async fn run_program(
    State(host): State<Host>,
    Path(job): Path<String>,
    JsonBody(RunProgramRequest { command, on, time_max_ms }): JsonBody<RunProgramRequest>,
) -> Result<Json<RunProgramResponse>, Problem> {
    if command.first().is_none_or(String::is_empty) {
        return Err(Problem::bad_request("the command is empty"));
    }
    let (work, command) =
        (WorkClient::new(host.client()), Vec::from_iter(command.iter().map(String::as_str)));
    let spec = TaskSpec { on, time_max_ms, ..work.next_program_task(&job, &command).await? };
    work.hand_in(std::slice::from_ref(&spec)).await?;
    Ok(Json(RunProgramResponse { task: spec.name }))
}

async fn delete_job(State(host): State<Host>, Path(job): Path<String>) -> Result<NoContent, Problem> {
    WorkClient::new(host.client()).forget(&job).await?;
    Ok(NoContent)
}

async fn cancel_tasks(
    State(host): State<Host>,
    Path(path): Path<TaskPathParams>,
) -> Result<NoContent, Problem> {
    WorkClient::new(host.client()).cancel(&path.job, path.task.as_deref()).await?;
    Ok(NoContent)
}

async fn retry_tasks(
    State(host): State<Host>,
    Path(path): Path<TaskPathParams>,
) -> Result<NoContent, Problem> {
    WorkClient::new(host.client()).again(&path.job, path.task.as_deref()).await?;
    Ok(NoContent)
}

async fn get_task(
    State(host): State<Host>,
    Path((job, task)): Path<(String, String)>,
) -> Result<Json<TaskStatusResponse>, Problem> {
    let orders = WorkClient::new(host.client());
    Ok(Json(TaskStatusResponse::new(
        require_task(&orders, &job, &task).await?,
        &orders.fetch_worker_roster().await?,
    )))
}

async fn require_task(orders: &WorkClient, job: &str, task: &str) -> Result<TaskInfo, Problem> {
    orders
        .one(job, task)
        .await?
        .ok_or_else(|| Problem::not_found(format!("there is no task {task} of {job}")))
}

async fn get_output(
    State(host): State<Host>,
    Path((job, task)): Path<(String, String)>,
    Query(OutputQueryParams { attempt, stream }): Query<OutputQueryParams>,
) -> Result<Response, Problem> {
    let orders = WorkClient::new(host.client());
    let task = require_task(&orders, &job, &task).await?;
    Ok(output_response(&orders.read_attempt_output(&task, attempt.unwrap_or(task.attempt)).await?, stream))
}

async fn get_log(
    State(host): State<Host>,
    Path((job, task)): Path<(String, String)>,
    Query(LogQueryParams { attempt, after }): Query<LogQueryParams>,
) -> Result<Json<Vec<LogLine>>, Problem> {
    let orders = WorkClient::new(host.client());
    let attempt = match attempt {
        Some(attempt) => attempt,
        None => orders.one(&job, &task).await?.map_or(0, |known| known.attempt),
    };
    Ok(Json(orders.log(&job, &task, attempt, after).await?))
}

async fn upload_file(
    State(host): State<Host>,
    Path(name): Path<String>,
    Query(UploadQueryParams { executable }): Query<UploadQueryParams>,
    body: Bytes,
) -> Result<Json<UploadedFile>, Problem> {
    Ok(Json(WorkClient::new(host.client()).send(&name, body, executable).await?))
}
