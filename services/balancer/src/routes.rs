//! `/v1/balancer`: the configuration and its revisions, and how this node's balancer fares.

use crate::balancer::Balancer;
use crate::document::{ConfigFields, FORMAT};
use crate::store::Revisions;
use crate::table::Pool;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::header::{CONTENT_TYPE, ETAG, HeaderMap, HeaderName, IF_MATCH};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use client::{Code, Error};
use schemars::JsonSchema;
use serde::Serialize;
use service_host::Right::{Admin, Read};
use service_host::{Content, Host, Problem, Routes};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// No configuration is longer, in bytes: it is one value.
const BODY_BYTES_MAX: usize = 1 << 20;

const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A configuration is returned as it was written, so a response may omit what a request may.
const CONFIG: Content = Content::request::<ConfigFields>();

pub(crate) fn routes(balancer: &Arc<Balancer>) -> Routes {
    Routes::new()
        .route("GET /", Read, current, "getConfig", "Read the configuration; the ETag is its revision")
        .returns(CONFIG)
        .route("PUT /", Admin, set, "putConfig", "Replace the configuration; If-Match checks the revision")
        .json_body::<ConfigFields>()
        .body_bytes_max(BODY_BYTES_MAX)
        .route("GET /revisions", Read, revisions, "listRevisions", "List the stored revisions")
        .route("GET /revisions/{revision}", Read, revision, "getRevision", "Read a stored configuration")
        .returns(CONFIG)
        .route("POST /revisions/{revision}", Admin, roll_back, "rollBack", "Restore a stored configuration")
        .route("GET /status", Read, status, "getStatus", "Show this node's view of the backends")
        .route("GET /metrics", Read, metrics, "getMetrics", "The status as Prometheus metrics")
        .extension(balancer)
}

#[derive(Serialize, JsonSchema)]
struct Revision {
    revision: u64,
}

fn kept(host: &Host) -> Revisions {
    Revisions::new(host.space())
}

fn document(revision: u64, json: Vec<u8>) -> Response {
    ([(CONTENT_TYPE, "application/json".to_owned()), (ETAG, format!("\"{revision}\""))], json).into_response()
}

async fn current(State(host): State<Host>) -> Result<Response, Problem> {
    let (revision, json) = kept(&host).current().await?.unwrap_or_else(|| (0, b"{}".to_vec()));
    Ok(document(revision, json))
}

async fn set(State(host): State<Host>, headers: HeaderMap, body: Bytes) -> Result<Json<Revision>, Problem> {
    let expected = headers.get(IF_MATCH).map(|tag| {
        let number = tag.to_str().ok().and_then(|tag| tag.trim_matches('"').parse().ok());
        number.ok_or_else(|| Problem::bad_request("if-match must be the revision that GET told, as \"7\""))
    });
    let revision = kept(&host).set(&body, expected.transpose()?).await?;
    Ok(Json(Revision { revision }))
}

async fn revisions(State(host): State<Host>) -> Result<Json<Vec<u64>>, Problem> {
    Ok(Json(kept(&host).list().await?))
}

fn unknown(revision: u64) -> Problem {
    Error::Rejected { code: Code::NotFound, message: format!("revision {revision} is not kept") }.into()
}

async fn revision(State(host): State<Host>, Path(revision): Path<u64>) -> Result<Response, Problem> {
    let json = kept(&host).get(revision).await?.ok_or_else(|| unknown(revision))?;
    Ok(document(revision, json))
}

async fn roll_back(State(host): State<Host>, Path(revision): Path<u64>) -> Result<Json<Revision>, Problem> {
    let kept = kept(&host);
    let json = kept.get(revision).await?.ok_or_else(|| unknown(revision))?;
    Ok(Json(Revision { revision: kept.set(&json, None).await? }))
}

async fn status(balancer: Extension<Arc<Balancer>>) -> Json<Status> {
    Json(Status::of(&balancer))
}

/// The state of one node's balancer.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Status {
    /// The configuration that it follows.
    pub(crate) revision: u64,
    /// The newest format of configurations that it reads.
    format: u64,
    pub(crate) connections: u64,
    /// Answers of its own, by their status.
    #[schemars(with = "BTreeMap<String, u64>")]
    pub(crate) refused: BTreeMap<u16, u64>,
    pub(crate) pools: BTreeMap<String, Vec<Member>>,
}

/// One node's view of a backend.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Backend")]
pub(crate) struct Member {
    pub(crate) backend: String,
    pub(crate) weight: u16,
    /// `ready`, `unwell`, `resting` after failures, or `drained`.
    pub(crate) state: &'static str,
    pub(crate) at_work: u32,
    pub(crate) requests: u64,
    pub(crate) failures: u64,
    /// The output of its health check, while that fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    check: Option<String>,
    /// How a request or connection last failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_failure: Option<String>,
}

impl Status {
    pub(crate) fn of(balancer: &Balancer) -> Self {
        let table = balancer.table();
        Self {
            revision: table.revision,
            format: FORMAT,
            connections: balancer.connections.load(Relaxed),
            refused: balancer.refusals(),
            pools: table.pools.iter().map(|(name, pool)| (name.clone(), members(pool))).collect(),
        }
    }
}

fn members(pool: &Pool) -> Vec<Member> {
    let member = |member: &crate::choose::Member| {
        let backend = &member.backend;
        Member {
            backend: backend.address.clone(),
            weight: member.weight,
            state: match () {
                () if member.weight == 0 => "drained",
                () if !backend.is_well() => "unwell",
                () if backend.rests() => "resting",
                () => "ready",
            },
            at_work: backend.at_work(),
            requests: backend.requests.load(Relaxed),
            failures: backend.failures.load(Relaxed),
            check: backend.check_output(),
            last_failure: backend.last_failure().map(|symptom| symptom.to_string()),
        }
    };
    pool.members.iter().map(member).collect()
}

async fn metrics(balancer: Extension<Arc<Balancer>>) -> ([(HeaderName, &'static str); 1], String) {
    let status = Status::of(&balancer);
    type Figure = fn(&Member) -> u64;
    let families: [(&str, &str, &str, Figure); 4] = [
        ("up", "gauge", "Whether the program gets requests.", |member| u64::from(member.state == "ready")),
        ("at_work", "gauge", "Requests and connections that it has.", |member| member.at_work.into()),
        ("requests_total", "counter", "Requests and connections that it got.", |member| member.requests),
        ("failures_total", "counter", "Those that failed.", |member| member.failures),
    ];
    let mut text = String::new();
    let mut line =
        |line: std::fmt::Arguments<'_>| writeln!(text, "{line}").expect("text can be written to a string");
    for (name, kind, help, figure) in families {
        line(format_args!("# HELP flotilla_balancer_backend_{name} {help}"));
        line(format_args!("# TYPE flotilla_balancer_backend_{name} {kind}"));
        for (pool, members) in &status.pools {
            for member in members {
                let (pool, backend) = (escaped(pool), escaped(&member.backend));
                let figure = figure(member);
                line(format_args!(
                    "flotilla_balancer_backend_{name}{{pool=\"{pool}\",backend=\"{backend}\"}} {figure}"
                ));
            }
        }
    }
    line(format_args!(
        "# HELP flotilla_balancer_refused_total Answers of the balancer's own, by their status."
    ));
    line(format_args!("# TYPE flotilla_balancer_refused_total counter"));
    for (status, count) in &status.refused {
        line(format_args!("flotilla_balancer_refused_total{{status=\"{status}\"}} {count}"));
    }
    line(format_args!("# HELP flotilla_balancer_connections_total Connections that came."));
    line(format_args!("# TYPE flotilla_balancer_connections_total counter"));
    line(format_args!("flotilla_balancer_connections_total {}", status.connections));
    ([(CONTENT_TYPE, METRICS_TYPE)], text)
}

/// A label's value as Prometheus reads it.
fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
