//! The registry over HTTP: `/v1/registry/{service}/{instance}`.

use crate::instance::check_printable;
use crate::{
    Catalogue, Check, CheckOptions, Finding, Instance, Program, Registration, Registry, Status, Subject,
};
use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use client::Error;
use futures_util::{Stream, stream};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use service_host::{Host, Problem, Right, Routes};
use service_recipes::MirrorCursor;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// No registration is longer, in bytes.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The pause before the cluster is asked again while this node has not heard of what it says.
const PAUSE: Duration = Duration::from_millis(50);

const CHECK: &str = "/{service}/{instance}/checks/{check}";

/// A service among others.
#[derive(Default, Serialize)]
struct Listed {
    instances: usize,
    tags: BTreeSet<String>,
}

/// Which instances are wanted, and whether once or for ever.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    /// Only those with this tag.
    tag: Option<String>,
    /// Only those that are well.
    #[serde(default)]
    passing: bool,
    /// As events, anew after each change.
    #[serde(default)]
    watch: bool,
}

/// The parameters of a write.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteParams {
    /// See [`Registry::with_owner`].
    owner: Option<String>,
}

/// The query of a deregistration.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DeregisterParams {
    /// See [`WriteParams`].
    owner: Option<String>,
    /// A deregistration removes the instance of any owner.
    #[serde(default)]
    force: bool,
}

impl WriteParams {
    fn registry(&self, host: &Host) -> Result<Registry, Error> {
        match &self.owner {
            Some(owner) => registry(host).with_owner(owner),
            None => Ok(registry(host)),
        }
    }
}

pub(crate) fn routes(catalogue: &Arc<Catalogue>) -> Routes {
    let catalogue = catalogue.clone();
    let one = "/{service}/{instance}";
    Routes::new()
        .get("/", Right::Read, services)
        .get("/{service}", Right::Read, move |State(host), Path(service), Query(wanted)| {
            instances(catalogue.clone(), host, service, wanted)
        })
        .get(one, Right::Read, instance)
        .put(one, Right::Write, register)
        .body_bytes_max(BODY_BYTES_MAX)
        .delete(one, Right::Write, deregister)
        .post("/{service}/{instance}/heartbeat", Right::Write, heartbeat)
        .put(CHECK, Right::Write, check)
        .body_bytes_max(BODY_BYTES_MAX)
        .delete(CHECK, Right::Write, remove_check)
        .post("/{service}/{instance}/checks/{check}/{status}", Right::Write, report)
        .body_bytes_max(BODY_BYTES_MAX)
}

pub(crate) fn registry(host: &Host) -> Registry {
    Registry::new(host.space())
}

async fn services(State(host): State<Host>) -> Result<Response, Problem> {
    let mut services = BTreeMap::<String, Listed>::new();
    for Instance { service, registration, .. } in registry(&host).all().await? {
        let listed = services.entry(service).or_default();
        listed.instances += 1;
        listed.tags.extend(registration.tags);
    }
    Ok(Json(services).into_response())
}

async fn instances(
    catalogue: Arc<Catalogue>,
    host: Host,
    service: String,
    wanted: Wanted,
) -> Result<Response, Problem> {
    let registry = registry(&host);
    if !wanted.watch {
        return Ok(Json(wanted.of(registry.programs(&service).await?)).into_response());
    }
    Ok(Sse::new(lists(registry, catalogue, service, wanted)).keep_alive(KeepAlive::default()).into_response())
}

/// The list, and again whenever it has changed.
fn lists(
    registry: Registry,
    catalogue: Arc<Catalogue>,
    service: String,
    wanted: Wanted,
) -> impl Stream<Item = Result<Event, Error>> {
    let changes = catalogue.changes();
    stream::try_unfold((changes, None), move |(mut changes, mut told)| {
        let (registry, catalogue) = (registry.clone(), catalogue.clone());
        let (service, wanted) = (service.clone(), wanted.clone());
        async move {
            loop {
                changes.borrow_and_update();
                let list = wanted.of(registry.programs(&service).await?);
                if told.as_ref() != Some(&list) {
                    let event =
                        Event::default().json_data(&list).expect("strings and numbers are always JSON");
                    told = Some(list);
                    return Ok(Some((event, (changes, told))));
                }
                // What this node has heard may be older than what was read: only a difference is worth another look.
                let mut cursor = MirrorCursor::default();
                while told.as_ref() == Some(&wanted.of(catalogue.programs(&service)?)) {
                    while !catalogue.has_changed(&service, &mut cursor) {
                        if changes.changed().await.is_err() {
                            return Ok(None);
                        }
                    }
                }
                if !changes.has_changed().unwrap_or(false) {
                    sleep(PAUSE).await;
                }
            }
        }
    })
}

impl Wanted {
    fn of(&self, mut list: Vec<Program>) -> Vec<Program> {
        list.retain(|program| {
            let tags = &program.instance.registration.tags;
            let is_tagged = self.tag.as_ref().is_none_or(|tag| tags.contains(tag));
            is_tagged && (!self.passing || program.health == Status::Passing)
        });
        list
    }
}

async fn instance(
    State(host): State<Host>,
    Path((service, instance)): Path<(String, String)>,
) -> Result<Json<Program>, Problem> {
    let found = registry(&host).program(&service, &instance).await?;
    found.map(Json).ok_or_else(|| unknown(&service, &instance))
}

async fn register(
    State(host): State<Host>,
    Path((service, instance)): Path<(String, String)>,
    Query(params): Query<WriteParams>,
    body: Bytes,
) -> Result<StatusCode, Problem> {
    let registration: Registration = serde_json::from_slice(&body)
        .map_err(|error| Problem::bad_request(format!("no registration: {error}")))?;
    params.registry(&host)?.register(&service, &instance, &registration).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn heartbeat(
    State(host): State<Host>,
    Path((service, instance)): Path<(String, String)>,
    Query(params): Query<WriteParams>,
) -> Result<StatusCode, Problem> {
    match params.registry(&host)?.heartbeat(&service, &instance).await? {
        Some(_) => Ok(StatusCode::NO_CONTENT),
        None => Err(unknown(&service, &instance)),
    }
}

async fn deregister(
    State(host): State<Host>,
    Path((service, instance)): Path<(String, String)>,
    Query(DeregisterParams { owner, force }): Query<DeregisterParams>,
) -> Result<StatusCode, Problem> {
    let registry = WriteParams { owner }.registry(&host)?;
    let is_removed = match force {
        true => registry.evict(&service, &instance).await?,
        false => registry.deregister(&service, &instance).await?,
    };
    match is_removed {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(unknown(&service, &instance)),
    }
}

async fn check(
    State(host): State<Host>,
    Path((service, instance, name)): Path<(String, String, String)>,
    Query(params): Query<WriteParams>,
    body: Bytes,
) -> Result<StatusCode, Problem> {
    check_printable("check", &name)?;
    let (check, options) =
        parse_check(&body).map_err(|error| Problem::bad_request(format!("no check: {error}")))?;
    let nothing_yet = Finding::new(Status::Critical, "not checked yet");
    let subject = Subject::Program(&service, &instance);
    match params
        .registry(&host)?
        .ensure_check(subject, &name, &check, nothing_yet, options.to_fields())
        .await?
    {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(unknown(&service, &instance)),
    }
}

/// A body has the fields of a check and of its options side by side.
fn parse_check(body: &[u8]) -> Result<(Check, CheckOptions), serde_json::Error> {
    let fields: Map<String, Value> = serde_json::from_slice(body)?;
    let (options, check): (Map<_, _>, Map<_, _>) =
        fields.into_iter().partition(|(name, _)| CheckOptions::NAMES.contains(&name.as_str()));
    Ok((serde_json::from_value(check.into())?, serde_json::from_value(options.into())?))
}

async fn remove_check(
    State(host): State<Host>,
    Path((service, instance, name)): Path<(String, String, String)>,
    Query(params): Query<WriteParams>,
) -> Result<StatusCode, Problem> {
    match params.registry(&host)?.remove_check(Subject::Program(&service, &instance), &name).await? {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(no_check(&name)),
    }
}

async fn report(
    State(host): State<Host>,
    Path((service, instance, name, status)): Path<(String, String, String, Status)>,
    Query(params): Query<WriteParams>,
    output: String,
) -> Result<StatusCode, Problem> {
    let (subject, finding) = (Subject::Program(&service, &instance), Finding::new(status, output));
    match params.registry(&host)?.report(subject, &name, &finding).await? {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(no_check(&name)),
    }
}

fn no_check(name: &str) -> Problem {
    Problem::not_found(format!("there is no check {name}"))
}

fn unknown(service: &str, instance: &str) -> Problem {
    Problem::not_found(format!("{instance} of {service} is not registered"))
}
