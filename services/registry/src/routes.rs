//! The registry over HTTP: `/v1/registry/{service}/{instance}`.

use crate::change::InstanceChange;
use crate::history::{HealthHistory, SharedHealthHistory};
use crate::history_recorder::HISTORY_PATH;
use crate::listing::{InstanceLister, READS};
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::response::{NoContent, Response};
use axum::{Extension, Json};
use client::Error;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use service_host::Right::{Read, Write};
use service_host::{
    BodyContentDoc, BudgetHolder, Caller, Host, JsonBody, MemoryClass, Problem, Routes, summarize_pages,
};
use service_registry_engine::{
    Check, CheckOptions, CheckResult, CheckSubject, HealthStatus, Instance, InstanceWithHealth, Registration,
    Registry, RegistryCache, RegistrySnapshot, RegistrySource, validate_printable,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum size of a request body, in bytes.
const BODY_BYTES_MAX: usize = 64 << 10;

const CHECK: &str = "/{service}/{instance}/checks/{check}";

#[derive(Default, Serialize, JsonSchema)]
struct ServiceSummary {
    instances: usize,
    tags: BTreeSet<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ListInstancesQuery {
    /// Only instances with this tag.
    tag: Option<String>,
    /// Only instances whose checks pass.
    #[serde(default)]
    passing: bool,
    /// Responds with server-sent events: the list, and again after each change.
    #[serde(default)]
    watch: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct OwnerQueryParams {
    /// Identifies the writing process. An instance with an owner refuses the writes of others.
    owner: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DeregisterParams {
    /// The owner that registered the instance.
    owner: Option<String>,
    /// Removes the instance regardless of its owner.
    #[serde(default)]
    force: bool,
}

impl OwnerQueryParams {
    fn client_for_owner(&self, host: &Host) -> Result<Registry, Error> {
        match &self.owner {
            Some(owner) => registry_client(host).with_owner(owner),
            None => Ok(registry_client(host)),
        }
    }
}

pub(crate) fn routes(catalogue: &Arc<RegistryCache>, history: &SharedHealthHistory) -> Routes {
    Routes::new()
        .route("GET /", Read, list_services, "listServices", "List the services with their tags")
        .route("GET /{service}", Read, list_instances, "listInstances", "List or watch a service's instances")
        .count_stream_frames()
        .with_response_doc(BodyContentDoc::json_response_body::<Vec<InstanceWithHealth>>())
        .route("GET /{service}/{instance}", Read, get_instance, "getInstance", "Show an instance")
        .route("PUT /{service}/{instance}", Write, register_instance, "register", "Register an instance")
        .body_bytes_max(BODY_BYTES_MAX)
        .route(
            "DELETE /{service}/{instance}",
            Write,
            deregister_instance,
            "deregister",
            "Deregister an instance",
        )
        .route(
            "POST /{service}/{instance}/heartbeat",
            Write,
            heartbeat_instance,
            "heartbeat",
            "Renew the TTL",
        )
        .route(&format!("PUT {CHECK}"), Write, put_check, "putCheck", "Add or replace a health check")
        .json_body::<PutCheckBody>()
        .body_bytes_max(BODY_BYTES_MAX)
        .route(&format!("DELETE {CHECK}"), Write, remove_check, "deleteCheck", "Remove a health check")
        .route(
            &format!("POST {CHECK}/{{status}}"),
            Write,
            report_check,
            "reportCheck",
            "Report a check's result",
        )
        .body_bytes_max(BODY_BYTES_MAX)
        .route(&format!("GET {HISTORY_PATH}"), Read, get_history, "getHistory", "Show the last hour's health")
        .route(
            "POST /-/instances/changes",
            Write,
            change_instance,
            "changeInstance",
            "Execute a command's change",
        )
        .with_response_doc(BodyContentDoc::OBJECT)
        .body_bytes_max(BODY_BYTES_MAX)
        .with_handler_extension(catalogue)
        .with_handler_extension(history)
}

async fn get_history(
    caller: Extension<Caller>,
    Extension(history): Extension<SharedHealthHistory>,
) -> Json<HealthHistory> {
    let mut history = history.lock().clone();
    history.services.retain(|service, _| caller.reaches_registration(Read, service));
    Json(history)
}

async fn change_instance(
    caller: Extension<Caller>,
    State(host): State<Host>,
    JsonBody(change): JsonBody<InstanceChange>,
) -> Result<Json<Value>, Problem> {
    caller.may_access_registration(Write, &change.service)?;
    let outcome = change.execute(registry_client(&host)).await?;
    Ok(Json(json!(outcome)))
}

fn registry_client(host: &Host) -> Registry {
    Registry::new(host.space())
}

async fn list_services(
    caller: Extension<Caller>,
    State(host): State<Host>,
) -> Result<Json<BTreeMap<String, ServiceSummary>>, Problem> {
    let mut services = BTreeMap::<String, ServiceSummary>::new();
    let pages = RegistrySource::Cluster(host.space()).registration_pages();
    let account = host.memory().account(READS, MemoryClass::Read);
    let mut add_page = |page: RegistrySnapshot| {
        let mut bytes = 0;
        for program in page.programs {
            let Instance { service, registration, .. } = program.instance;
            if !caller.reaches_registration(Read, &service) {
                continue;
            }
            let listed = services.entry(service).or_insert_with_key(|name| {
                bytes += size_of::<(String, ServiceSummary)>() + name.len();
                ServiceSummary::default()
            });
            listed.instances += 1;
            bytes += registration
                .tags
                .difference(&listed.tags)
                .map(|tag| size_of::<String>() + tag.len())
                .sum::<usize>();
            listed.tags.extend(registration.tags);
        }
        // Trees are about half full.
        Ok::<_, Error>(2 * bytes)
    };
    summarize_pages(&account, pages, &mut add_page).await.map(drop)?;
    Ok(Json(services))
}

async fn list_instances(
    caller: Extension<Caller>,
    Extension(catalogue): Extension<Arc<RegistryCache>>,
    State(host): State<Host>,
    Path(service): Path<String>,
    Query(query): Query<ListInstancesQuery>,
    Extension(holder): Extension<BudgetHolder>,
) -> Result<Response, Problem> {
    caller.may_access_registration(Read, &service)?;
    let ListInstancesQuery { tag, passing, watch } = query;
    let lister = InstanceLister { host, holder, catalogue, service, tag, only_passing: passing };
    Ok(if watch { lister.watch() } else { lister.list().await? })
}

async fn get_instance(
    caller: Extension<Caller>,
    State(host): State<Host>,
    Path((service, instance)): Path<(String, String)>,
) -> Result<Json<InstanceWithHealth>, Problem> {
    caller.may_access_registration(Read, &service)?;
    let found = registry_client(&host).instance_with_health(&service, &instance).await?;
    found.map(Json).ok_or_else(|| unknown_instance_error(&service, &instance))
}

async fn register_instance(
    caller: Extension<Caller>,
    State(host): State<Host>,
    Path((service, instance)): Path<(String, String)>,
    Query(params): Query<OwnerQueryParams>,
    JsonBody(registration): JsonBody<Registration>,
) -> Result<NoContent, Problem> {
    caller.may_access_registration(Write, &service)?;
    params.client_for_owner(&host)?.register(&service, &instance, &registration).await?;
    Ok(NoContent)
}

async fn heartbeat_instance(
    caller: Extension<Caller>,
    State(host): State<Host>,
    Path((service, instance)): Path<(String, String)>,
    Query(params): Query<OwnerQueryParams>,
) -> Result<NoContent, Problem> {
    caller.may_access_registration(Write, &service)?;
    let renewed = params.client_for_owner(&host)?.heartbeat(&service, &instance).await?;
    renewed.map(|_| NoContent).ok_or_else(|| unknown_instance_error(&service, &instance))
}

async fn deregister_instance(
    caller: Extension<Caller>,
    State(host): State<Host>,
    Path((service, instance)): Path<(String, String)>,
    Query(DeregisterParams { owner, force }): Query<DeregisterParams>,
) -> Result<NoContent, Problem> {
    caller.may_access_registration(Write, &service)?;
    let registry = OwnerQueryParams { owner }.client_for_owner(&host)?;
    let is_removed = match force {
        true => registry.force_deregister(&service, &instance).await?,
        false => registry.deregister(&service, &instance).await?,
    };
    is_removed.then_some(NoContent).ok_or_else(|| unknown_instance_error(&service, &instance))
}

async fn put_check(
    caller: Extension<Caller>,
    State(host): State<Host>,
    Path((service, instance, name)): Path<(String, String, String)>,
    Query(params): Query<OwnerQueryParams>,
    body: Bytes,
) -> Result<NoContent, Problem> {
    caller.may_access_registration(Write, &service)?;
    validate_printable("check", &name)?;
    let PutCheckBody { check, options } =
        parse_check(&body).map_err(|error| Problem::bad_request(format!("no check: {error}")))?;
    let nothing_yet = CheckResult::new(HealthStatus::Critical, "not checked yet");
    let subject = CheckSubject::Program(&service, &instance);
    let registry = params.client_for_owner(&host)?;
    let exists = registry.ensure_check(subject, &name, &check, nothing_yet, options.to_fields()).await?;
    exists.then_some(NoContent).ok_or_else(|| unknown_instance_error(&service, &instance))
}

/// A health check and its options, side by side.
#[derive(JsonSchema)]
struct PutCheckBody {
    #[serde(flatten)]
    check: Check,
    #[serde(flatten)]
    options: CheckOptions,
}

/// Splits the fields itself: `flatten` would accept unknown ones.
fn parse_check(body: &[u8]) -> Result<PutCheckBody, serde_json::Error> {
    let fields: Map<String, Value> = serde_json::from_slice(body)?;
    let (options, check): (Map<_, _>, Map<_, _>) =
        fields.into_iter().partition(|(name, _)| CheckOptions::NAMES.contains(&name.as_str()));
    let (check, options) = (serde_json::from_value(check.into())?, serde_json::from_value(options.into())?);
    Ok(PutCheckBody { check, options })
}

async fn remove_check(
    caller: Extension<Caller>,
    State(host): State<Host>,
    Path((service, instance, name)): Path<(String, String, String)>,
    Query(params): Query<OwnerQueryParams>,
) -> Result<NoContent, Problem> {
    caller.may_access_registration(Write, &service)?;
    let exists = params
        .client_for_owner(&host)?
        .remove_check(CheckSubject::Program(&service, &instance), &name)
        .await?;
    exists.then_some(NoContent).ok_or_else(|| unknown_check_error(&name))
}

async fn report_check(
    caller: Extension<Caller>,
    State(host): State<Host>,
    Path((service, instance, name, status)): Path<(String, String, String, HealthStatus)>,
    Query(params): Query<OwnerQueryParams>,
    output: String,
) -> Result<NoContent, Problem> {
    caller.may_access_registration(Write, &service)?;
    let (subject, finding) = (CheckSubject::Program(&service, &instance), CheckResult::new(status, output));
    let exists = params.client_for_owner(&host)?.report(subject, &name, &finding).await?;
    exists.then_some(NoContent).ok_or_else(|| unknown_check_error(&name))
}

fn unknown_check_error(name: &str) -> Problem {
    Problem::not_found(format!("there is no check {name}"))
}

fn unknown_instance_error(service: &str, instance: &str) -> Problem {
    Problem::not_found(format!("{instance} of {service} is not registered"))
}
