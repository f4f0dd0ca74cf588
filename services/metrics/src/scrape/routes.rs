//! The routes that define targets and show their health. Any node answers: it asks the others about the endpoints they scrape.

use super::status::{EndpointHealth, EndpointStatus, LocalStatuses};
use super::target::{ScrapeTarget, TARGETS};
use crate::SPACE;
use crate::listing::RecordListing;
use crate::settings::scrape_interval_ms;
use axum::Json;
use axum::extract::{Path, State};
use axum::response::NoContent;
use futures_util::future::{join_all, try_join_all};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::html::Tone;
use service_host::{Failure, HealthProblem, Host, JsonBody, Problem, Right, Routes};
use service_recipes::{from_json, missing_space_as_empty, to_json};
use service_registry::Registry;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

const TARGETS_MAX: usize = 1_000;
const TARGET_BYTES_MAX: usize = 64 << 10;
const NAME_BYTES_MAX: usize = 100;

/// How long another node may take to report its endpoints.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// A target, and the health of its endpoints.
#[derive(Serialize, JsonSchema)]
struct TargetStatus {
    name: String,
    /// As it was stored, without `bearer_token`.
    definition: ScrapeTarget,
    has_bearer_token: bool,
    endpoints: Vec<EndpointStatus>,
}

#[derive(Serialize, JsonSchema)]
struct TargetList {
    targets: Vec<TargetStatus>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct EndpointList {
    endpoints: Vec<EndpointStatus>,
}

pub(crate) fn add_routes(routes: Routes) -> Routes {
    routes
        .route(
            "GET /targets",
            Right::Read,
            list_targets,
            "listTargets",
            "List the scrape targets and their health",
        )
        .route(
            "GET /targets/{name}",
            Right::Read,
            get_target,
            "getTarget",
            "Read a scrape target and its health",
        )
        .route(
            "PUT /targets/{name}",
            Right::Admin,
            put_target,
            "putTarget",
            "Create or replace a scrape target",
        )
        .body_bytes_max(TARGET_BYTES_MAX)
        .route(
            "DELETE /targets/{name}",
            Right::Admin,
            delete_target,
            "deleteTarget",
            "Stop scraping a target",
        )
        .route(
            "GET /scrapes",
            Right::Read,
            list_scrapes,
            "listScrapes",
            "List the endpoints that this node scrapes",
        )
}

/// The endpoints whose last scrape failed, for the console's Overview.
pub(crate) async fn find_problems(host: Host) -> Result<Vec<HealthProblem>, Failure> {
    let mut has_targets = false;
    RecordListing::start(&host).await?.visit(TARGETS, |_| has_targets = true).await?;
    if !has_targets {
        return Ok(Vec::new());
    }
    let down = collect_statuses(&host).await?.into_values().filter(|it| it.health == EndpointHealth::Down);
    let to_problem = |EndpointStatus { job, instance, last_error, .. }| {
        let summary =
            format!("Scrape target {job} is down at {instance}: {}", last_error.unwrap_or_default());
        HealthProblem::new(Tone::Warning, summary, "/graphs?view=status")
    };
    Ok(down.map(to_problem).collect())
}

async fn list_targets(State(host): State<Host>) -> Result<Json<TargetList>, Problem> {
    let mut listing = RecordListing::start(&host).await?;
    let targets = read_targets(&mut listing, TARGETS).await?;
    Ok(Json(TargetList { targets: add_statuses(&host, targets).await? }))
}

async fn get_target(
    State(host): State<Host>,
    Path(name): Path<String>,
) -> Result<Json<TargetStatus>, Problem> {
    let mut listing = RecordListing::start(&host).await?;
    let mut targets = read_targets(&mut listing, &target_key(&name)?).await?;
    targets.retain(|(found, _)| *found == name);
    add_statuses(&host, targets).await?.pop().map(Json).ok_or_else(|| unknown_target(&name))
}

async fn put_target(
    State(host): State<Host>,
    Path(name): Path<String>,
    JsonBody(target): JsonBody<ScrapeTarget>,
) -> Result<NoContent, Problem> {
    let key = target_key(&name)?;
    target.validate().map_err(Problem::bad_request)?;
    service_series::SeriesStore::of(&host).check_supported()?;
    let mut others = 0;
    RecordListing::start(&host)
        .await?
        .visit(TARGETS, |record| others += usize::from(record.key != key))
        .await?;
    if others >= TARGETS_MAX {
        return Err(Problem::bad_request(format!("a cluster has at most {TARGETS_MAX} targets")));
    }
    host.space().space(SPACE).put(key, to_json(&target)).await?;
    Ok(NoContent)
}

async fn delete_target(State(host): State<Host>, Path(name): Path<String>) -> Result<NoContent, Problem> {
    match missing_space_as_empty(host.client().space(SPACE).delete(target_key(&name)?).await.map(Some)) {
        Ok(Some(_)) => Ok(NoContent),
        Ok(None) | Err(client::Error::NotFound) => Err(unknown_target(&name)),
        Err(error) => Err(error.into()),
    }
}

async fn list_scrapes(State(host): State<Host>) -> Json<EndpointList> {
    Json(EndpointList { endpoints: host.shared::<LocalStatuses>().list() })
}

async fn read_targets(
    listing: &mut RecordListing<'_>,
    prefix: &str,
) -> Result<Vec<(String, ScrapeTarget)>, Problem> {
    let records = listing.read(prefix).await?;
    Ok(records.iter().filter_map(ScrapeTarget::from_record).collect())
}

async fn add_statuses(
    host: &Host,
    targets: Vec<(String, ScrapeTarget)>,
) -> Result<Vec<TargetStatus>, Problem> {
    if targets.is_empty() {
        return Ok(Vec::new());
    }
    let statuses = &collect_statuses(host).await?;
    let registry = &Registry::new(host.client().space(service_registry::SPACE));
    try_join_all(targets.into_iter().map(|(name, mut definition)| async move {
        let instances = match &definition.service {
            Some(service) => missing_space_as_empty(registry.instances(service).await)?,
            None => Vec::new(),
        };
        let instances = instances.iter().map(|instance| &instance.registration);
        let endpoints = definition.endpoints(&name, instances, scrape_interval_ms(host));
        let endpoints = Vec::from_iter(endpoints.iter().map(|endpoint| {
            let status = statuses.get(&(name.clone(), endpoint.url.to_string()));
            status.cloned().unwrap_or_else(|| EndpointStatus::unknown(endpoint))
        }));
        let has_bearer_token = definition.bearer_token.take().is_some();
        Ok(TargetStatus { name, definition, has_bearer_token, endpoints })
    }))
    .await
}

/// The latest status of each job and URL, from the nodes that answer.
async fn collect_statuses(host: &Host) -> Result<BTreeMap<(String, String), EndpointStatus>, Problem> {
    let nodes = host.nodes().await?;
    let asking = nodes.iter().map(|node| timeout(NODE_TIMEOUT, host.look(&node.http, "/v1/metrics/scrapes")));
    let lists =
        join_all(asking).await.into_iter().filter_map(|reply| from_json::<EndpointList>(&reply.ok()?.ok()?));
    let mut statuses = Vec::from_iter(lists.flat_map(|list| list.endpoints));
    statuses.sort_by_key(|status| status.last_scrape_ms);
    Ok(statuses.into_iter().map(|status| ((status.job.clone(), status.url.clone()), status)).collect())
}

fn target_key(name: &str) -> Result<String, Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    match (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        true => Ok(format!("{TARGETS}{name}")),
        false => Err(Problem::bad_request(format!(
            "the name of a target must be 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.': {name:?}"
        ))),
    }
}

fn unknown_target(name: &str) -> Problem {
    Problem::not_found(format!("no target has this name: {name}"))
}
