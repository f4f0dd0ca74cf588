//! Jobs over HTTP: `/v1/stream/jobs/{job}`.

use crate::description::Description;
use crate::jobs::{Begun, Glance, Jobs, Pace, Refusal, SHOWN, Shown};
use crate::moment;
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::response::NoContent;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use service_host::Right::{Read, Write};
use service_host::{Host, Problem, Routes};
use std::time::Duration;

/// A response has at most this many results.
const SHOWN_MAX: usize = 10_000;

/// How a job runs; by default record by record.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PaceQuery {
    /// If present, the job runs once over the existing input.
    batch: Option<String>,
    /// The job runs over new input at this interval, such as `5s`.
    every: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ResultQuery {
    /// The most results to return, 1 to 10000.
    limit: Option<usize>,
    /// Only the results of this group: its value, or a JSON list of its values.
    group: Option<String>,
}

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route("GET /", Read, list, "listJobs", "List the jobs")
        .route("POST /jobs", Write, start, "startJob", "Start a job, described in JSON or TOML")
        .json_body::<Description>()
        .status(201)
        .route("GET /jobs/{job}", Read, show, "getJob", "Show a job and its results")
        .route("DELETE /jobs/{job}", Write, remove, "deleteJob", "Remove a job")
        .route("GET /jobs/{job}/late", Read, late, "listLateRecords", "List the records that came too late")
        .route("POST /jobs/{job}/stop", Write, stop, "stopJob", "Stop a job and keep its state")
        .route("POST /jobs/{job}/go-on", Write, resume, "resumeJob", "Resume a stopped job")
        .route("POST /jobs/{job}/remove", Write, remove, "removeJob", "Remove a job, for HTML forms")
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Wrong(why) => Self::bad_request(why),
            Refusal::Unknown(_) => Self::not_found(refusal.to_string()),
            Refusal::Failed(error) => error.into(),
        }
    }
}

/// Also creates the service's space, if it is missing.
async fn list(State(host): State<Host>) -> Result<Json<Vec<Glance>>, Problem> {
    host.space().get(crate::names::JOBS).await?;
    Ok(Json(Jobs::new(host.client()).list().await?))
}

/// Parses a positive interval, such as `5s`, into a processing mode.
pub fn pace(text: &str) -> Result<Pace, String> {
    match moment::length(text)? {
        0 => Err("must be above 0".to_owned()),
        every_ms => Ok(Pace::Every(Duration::from_millis(every_ms))),
    }
}

impl PaceQuery {
    fn pace(&self) -> Result<Pace, Problem> {
        match (&self.batch, &self.every) {
            (None, None) => Ok(Pace::Stream),
            (Some(batch), None) if batch != "false" => Ok(Pace::Batch),
            (None, Some(every)) => pace(every).map_err(|why| Problem::bad_request(format!("every: {why}"))),
            _ => Err(Problem::bad_request("a job runs either as a batch or at an interval")),
        }
    }
}

async fn start(
    State(host): State<Host>,
    Query(query): Query<PaceQuery>,
    body: String,
) -> Result<Json<Begun>, Problem> {
    let description = Description::parse(&body).map_err(Problem::bad_request)?;
    Ok(Json(Jobs::new(host.client()).begin(&description, query.pace()?, &[]).await?))
}

async fn show(
    State(host): State<Host>,
    Path(job): Path<String>,
    Query(query): Query<ResultQuery>,
) -> Result<Json<Shown>, Problem> {
    let limit = query.limit.unwrap_or(SHOWN);
    if !(1..=SHOWN_MAX).contains(&limit) {
        return Err(Problem::bad_request(format!("limit must be 1 to {SHOWN_MAX}, not {limit}")));
    }
    let group = query.group.map(|group| serde_json::from_str(&group).unwrap_or_else(|_| vec![group]));
    Ok(Json(Jobs::new(host.client()).show(&job, &group.unwrap_or_default(), limit).await?))
}

async fn late(State(host): State<Host>, Path(job): Path<String>) -> Result<Json<Vec<Value>>, Problem> {
    Ok(Json(Jobs::new(host.client()).late(&job).await?))
}

async fn stop(State(host): State<Host>, Path(job): Path<String>) -> Result<NoContent, Problem> {
    Jobs::new(host.client()).stop(&job).await?;
    Ok(NoContent)
}

async fn resume(State(host): State<Host>, Path(job): Path<String>) -> Result<NoContent, Problem> {
    Jobs::new(host.client()).go_on(&job).await?;
    Ok(NoContent)
}

async fn remove(State(host): State<Host>, Path(job): Path<String>) -> Result<NoContent, Problem> {
    Jobs::new(host.client()).remove(&job).await?;
    Ok(NoContent)
}
