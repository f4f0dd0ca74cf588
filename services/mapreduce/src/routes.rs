//! Jobs over HTTP: `/v1/mapreduce/jobs/{id}`.

use axum::extract::{Path, Query, State};
use axum::response::{NoContent, Response};
use axum::{Extension, Json};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::Right::{Read, Write};
use service_host::{BodyContentDoc, BudgetHolder, Caller, Host, JsonBody, MemoryClass, Problem, Routes};
use service_mapreduce_engine::{Job, JobStatus, MapReduceClient, create_space};
use service_work_engine::{LogLine, TaskInfo};

// Only its schema is used: the list is streamed.
#[derive(Serialize, JsonSchema)]
struct JobList {
    jobs: Vec<JobStatus>,
}

#[derive(Serialize, JsonSchema)]
struct JobId {
    id: String,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TaskLogQuery {
    /// The task's name, such as `map/00007/1`.
    task: String,
    /// The attempt's number; by default the last.
    attempt: Option<u32>,
    /// Skips the lines up to this number.
    #[serde(default)]
    after: u64,
}

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route("GET /", Read, list_jobs, "listJobs", "List the jobs")
        .with_response_doc(BodyContentDoc::json_response_body::<JobList>())
        .route("POST /jobs", Write, submit_job, "submitJob", "Submit a job under the next number")
        .with_success_status(201)
        .route("GET /jobs/{id}", Read, get_job, "getJob", "Show a job and its progress")
        .route("PUT /jobs/{id}", Write, put_job, "putJob", "Submit a job under a chosen id; idempotent")
        .route(
            "DELETE /jobs/{id}",
            Write,
            delete_job,
            "deleteJob",
            "Delete a job that has ended; its output stays",
        )
        .route("GET /jobs/{id}/tasks", Read, list_tasks, "listTasks", "List a job's tasks")
        .route("GET /jobs/{id}/log", Read, get_log, "getLog", "Read the log of one attempt at a task")
        .route("POST /jobs/{id}/cancel", Write, cancel_job, "cancelJob", "Cancel a job")
        .route("POST /jobs/{id}/again", Write, rerun_job, "rerunJob", "Submit a copy under the next number")
}

/// Also creates the service's space, if it is missing.
async fn list_jobs(
    State(host): State<Host>,
    Extension(holder): Extension<BudgetHolder>,
) -> Result<Response, Problem> {
    create_space(&host).await?;
    let account = host.memory().account("mapreduce reads", MemoryClass::Read).with_holder(&holder);
    let listing = MapReduceClient::new(host.client()).stream_list(&account).await?;
    Ok(listing.respond(&account).await?)
}

async fn submit_job(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    JsonBody(job): JsonBody<Job>,
) -> Result<Json<JobId>, Problem> {
    Ok(Json(JobId {
        id: MapReduceClient::new(host.client())
            .on_behalf_of(caller)
            .hand_in(None, &job.normalize_schemes())
            .await?,
    }))
}

async fn put_job(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    JsonBody(job): JsonBody<Job>,
) -> Result<Json<JobId>, Problem> {
    Ok(Json(JobId {
        id: MapReduceClient::new(host.client())
            .on_behalf_of(caller)
            .hand_in(Some(&id), &job.normalize_schemes())
            .await?,
    }))
}

async fn get_job(State(host): State<Host>, Path(id): Path<String>) -> Result<Json<JobStatus>, Problem> {
    let seen = MapReduceClient::new(host.client()).look(&id).await?;
    seen.map(Json).ok_or_else(|| Problem::not_found(format!("there is no job {id}")))
}

async fn list_tasks(
    State(host): State<Host>,
    Path(id): Path<String>,
) -> Result<Json<Vec<TaskInfo>>, Problem> {
    Ok(Json(MapReduceClient::new(host.client()).tasks(&id).await?))
}

async fn get_log(
    State(host): State<Host>,
    Path(id): Path<String>,
    Query(TaskLogQuery { task, attempt, after }): Query<TaskLogQuery>,
) -> Result<Json<Vec<LogLine>>, Problem> {
    let jobs = MapReduceClient::new(host.client());
    let attempt = match attempt {
        Some(attempt) => attempt,
        None => {
            let tasks = jobs.tasks(&id).await?;
            tasks.iter().find(|known| known.order.name == task).map_or(0, |known| known.attempt)
        }
    };
    Ok(Json(jobs.log(&id, &task, attempt, after).await?))
}

async fn cancel_job(State(host): State<Host>, Path(id): Path<String>) -> Result<NoContent, Problem> {
    MapReduceClient::new(host.client()).cancel(&id).await?;
    Ok(NoContent)
}

async fn delete_job(State(host): State<Host>, Path(id): Path<String>) -> Result<NoContent, Problem> {
    match MapReduceClient::new(host.client()).delete(&id).await {
        Ok(()) => Ok(NoContent),
        Err(client::Error::NotFound) => Err(Problem::not_found(format!("there is no job {id}"))),
        Err(error) => Err(error.into()),
    }
}

async fn rerun_job(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Result<Json<JobId>, Problem> {
    Ok(Json(JobId { id: MapReduceClient::new(host.client()).on_behalf_of(caller).again(&id).await? }))
}
