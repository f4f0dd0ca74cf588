//! `/v1/agent`: how programs register, and say that they are well. Every node answers for the same agent.

use crate::answer::Refusal;
use crate::asked::Asked;
use crate::fields::{Fields, ms};
use crate::health::filtered;
use crate::place::Place;
use crate::rows::{
    ALIVE, DATACENTER, GIVEN, MAINTENANCE, NODE, NODE_MAINTENANCE, agent_service, by_id, check as check_row,
    id_of, node, node_checks, node_of, program_checks,
};
use crate::state::{Of, State};
use crate::status::leader_address;
use axum::body::Bytes;
use axum::extract::{Extension, Path, State as Given};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use axum::{Json, Router};
use client::Node;
use serde_json::{Map, Value, json};
use service_host::Visitor;
use service_registry::{Check, Finding, Program, Registration, Snapshot, Status, Subject};
use std::collections::BTreeSet;

/// The version of Consul's that this answers like.
const VERSION: &str = "1.21.0";

/// Serf's words for a member that is there, and one that is not.
const MEMBER_ALIVE: u8 = 1;
const MEMBER_FAILED: u8 = 4;

/// As good as for ever, in ms: for what is said once and holds.
const ONCE_MS: u64 = 365 * 24 * 3_600 * 1_000;

pub(crate) fn routes() -> Router<State> {
    Router::new()
        .route("/v1/agent/self", get(this))
        .route("/v1/agent/members", get(members))
        .route("/v1/agent/services", get(services))
        .route("/v1/agent/service/{id}", get(service))
        .route("/v1/agent/service/register", put(register))
        .route("/v1/agent/service/deregister/{id}", put(deregister))
        .route("/v1/agent/service/maintenance/{id}", put(maintenance))
        .route("/v1/agent/health/service/name/{name}", get(health_by_name))
        .route("/v1/agent/health/service/id/{id}", get(health_by_id))
        .route("/v1/agent/maintenance", put(node_maintenance))
        .route("/v1/agent/checks", get(checks))
        .route("/v1/agent/check/register", put(register_check))
        .route("/v1/agent/check/deregister/{id}", put(deregister_check))
        .route("/v1/agent/check/pass/{id}", put(pass))
        .route("/v1/agent/check/warn/{id}", put(warn))
        .route("/v1/agent/check/fail/{id}", put(fail))
        .route("/v1/agent/check/update/{id}", put(update))
        .route("/v1/agent/force-leave/{node}", put(force_leave))
}

/// A check as a client describes it.
pub(crate) struct Described {
    pub(crate) id: String,
    pub(crate) check: Check,
    pub(crate) finding: Finding,
    pub(crate) more: Map<String, Value>,
}

/// Programs that are at the agent, which all are of which nobody has said another node.
fn local(known: &Snapshot) -> impl Iterator<Item = &Program> {
    known.programs.iter().filter(|program| node_of(program) == NODE)
}

/// What is said of a program; where it says no address, it is at `address`.
pub(crate) fn registration_of(
    told: &mut Fields,
    address: &str,
) -> Result<(Registration, Map<String, Value>), Refusal> {
    let registration = Registration {
        address: told.text("address")?.unwrap_or_else(|| address.to_owned()),
        port: told.port("port")?,
        tags: told.texts("tags")?.into_iter().filter(|tag| !tag.is_empty()).collect(),
        meta: told.meta("meta")?,
        ttl_ms: 0,
    };
    let mut more = Map::new();
    for name in GIVEN {
        let value = match name {
            "TaggedAddresses" => tagged(told)?,
            _ => told.any(&name.to_lowercase()),
        };
        more.extend(value.map(|value| (name.to_owned(), value)));
    }
    if more.contains_key("Connect") {
        return Err(Refusal::bad_request("flotilla has no service mesh: Connect cannot be used"));
    }
    Ok((registration, more))
}

/// Further addresses of a program, by their names.
fn tagged(told: &mut Fields) -> Result<Option<Value>, Refusal> {
    let mut tagged = Map::new();
    for (name, value) in told.map("taggedaddresses")? {
        let mut place = Fields::of(&name, value)?;
        let (address, port) = (place.text("address")?.unwrap_or_default(), place.port("port")?);
        tagged.insert(name, json!({"Address": address, "Port": port}));
    }
    Ok((!tagged.is_empty()).then_some(Value::Object(tagged)))
}

/// The checks that a client describes; those of a program are named after it, where they have no names.
pub(crate) fn checks_of(told: Vec<Fields>, program: Option<(&str, &str)>) -> Result<Vec<Described>, Refusal> {
    let count = told.len();
    let mut described = Vec::with_capacity(count);
    for (at, mut told) in (1..).zip(told) {
        let name = told.text("name")?;
        let given = [told.text("checkid")?, told.text("id")?].into_iter().flatten().next();
        let id = match (given, program, &name) {
            (Some(id), ..) => id,
            (None, Some((_, id)), _) if count == 1 => format!("service:{id}"),
            (None, Some((_, id)), _) => format!("service:{id}:{at}"),
            (None, None, Some(name)) => name.clone(),
            (None, None, None) => return Err(Refusal::bad_request("Missing check name")),
        };
        if ["args", "script", "dockercontainerid"].into_iter().any(|name| told.any(name).is_some()) {
            return Err(Refusal::bad_request(
                "flotilla runs no scripts on its nodes: `flotilla run --check` runs them beside the program",
            ));
        }
        if let Some(kind) = ["grpc", "h2ping", "udp", "aliasservice", "aliasnode", "osservice"]
            .into_iter()
            .find(|name| told.any(name).is_some())
        {
            return Err(Refusal::bad_request(format!(
                "checks by {kind} cannot be made: use http, tcp or ttl"
            )));
        }
        let headers = serde_json::from_value(Value::Object(told.map("header")?));
        let (http, tcp, ttl) = (told.text("http")?, told.text("tcp")?, told.time("ttl")?);
        let is_reported = http.is_none() && tcp.is_none();
        let check = Check {
            // A check that says nothing of how it is made is reported once, and holds.
            ttl_ms: ttl.map(ms).or_else(|| is_reported.then_some(ONCE_MS)),
            http,
            tcp,
            method: told.text("method")?,
            headers: headers.map_err(|_| Refusal::bad_request("header must have lists of strings"))?,
            interval_ms: told.time("interval")?.map_or(10_000, ms).max(1_000),
            timeout_ms: told.time("timeout")?.map_or(10_000, ms).max(1),
            gone_after_ms: told.time("deregistercriticalserviceafter")?.map(ms).filter(|time| *time > 0),
        };
        let status = told.text("status")?.map_or(Some(Status::Critical), |word| status_of(&word));
        let status = status
            .ok_or_else(|| Refusal::bad_request("Status for checks must 'passing', 'warning', 'critical'"))?;
        let name = name.unwrap_or_else(|| match program {
            Some((service, _)) => format!("Service '{service}' check"),
            None => id.clone(),
        });
        let more = [("Name", json!(name)), ("Notes", json!(told.text("notes")?.unwrap_or_default()))];
        let finding = Finding::new(status, told.text("output")?.unwrap_or_default());
        let more = more.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        described.push(Described { id, check, finding, more });
    }
    Ok(described)
}

fn status_of(word: &str) -> Option<Status> {
    [Status::Passing, Status::Warning, Status::Critical].into_iter().find(|status| status.to_string() == word)
}

async fn register(
    Given(state): Given<State>,
    Extension(visitor): Extension<Visitor>,
    asked: Asked,
    body: Bytes,
) -> Result<(), Refusal> {
    let mut told = Fields::read(&body)?;
    let Some(name) = told.text("name")? else { return Err(Refusal::bad_request("Missing service name")) };
    let id = told.text("id")?.unwrap_or_else(|| name.clone());
    let mut checks = told.list("checks")?;
    checks.extend(told.fields("check")?);
    let checks = checks_of(checks, Some((&name, &id)))?;
    let (registration, more) = registration_of(&mut told, &visitor.peer.ip().to_canonical().to_string())?;
    // What had this id before under another name is replaced.
    let known = state.catalogue.instances_named(&id);
    for program in local(&known).filter(|program| id_of(program) == id && program.instance.service != name) {
        state.registry.deregister(&program.instance.service, &program.instance.instance).await?;
    }
    state.registry.register_beside(&name, &id, &registration, more).await?;
    let subject = Subject::Program(&name, &id);
    if asked.says("replace-existing-checks") {
        let named: BTreeSet<&str> = checks.iter().map(|check| check.id.as_str()).collect();
        let existing =
            state.registry.program(&name, &id).await?.map(|program| program.checks).unwrap_or_default();
        for check in existing.keys().filter(|check| !named.contains(check.as_str())) {
            state.registry.remove_check(subject, check).await?;
        }
    }
    for Described { id, check, finding, more } in checks {
        // A program that registers anew, as many do every minute, is as well as it was.
        state.registry.ensure_check(subject, &id, &check, finding, more).await?;
    }
    Ok(())
}

/// The programs at the agent by that id: as this node has heard, or else as it is.
async fn programs_called(state: &State, id: &str) -> Result<Vec<Place>, Refusal> {
    let places = |known: &Snapshot| {
        local(known).filter(|program| id_of(program) == id).map(Place::of).collect::<Vec<_>>()
    };
    Ok(state.locate(|catalogue| catalogue.instances_named(id), places).await?)
}

fn unknown_service(id: &str) -> Refusal {
    Refusal::not_found(format!(
        "Unknown service ID \"{id}\". Ensure that the service ID is passed, not the service name."
    ))
}

async fn deregister(Given(state): Given<State>, Path(id): Path<String>) -> Result<(), Refusal> {
    let found = programs_called(&state, &id).await?;
    for place in &found {
        state.registry.deregister(place.service.as_deref().unwrap_or_default(), &place.of).await?;
    }
    if found.is_empty() { Err(unknown_service(&id)) } else { Ok(()) }
}

async fn services(Given(state): Given<State>, asked: Asked) -> Result<Json<Value>, Refusal> {
    let known = state.known(Of::All).await?;
    Ok(Json(json!(by_id(filtered(&asked, local(&known).map(agent_service))?))))
}

async fn service(Given(state): Given<State>, Path(id): Path<String>) -> Result<Json<Value>, Refusal> {
    let known = state.known(Of::All).await?;
    let found = local(&known).find(|program| id_of(program) == id);
    found.map(|program| Json(agent_service(program))).ok_or_else(|| unknown_service(&id))
}

async fn checks(Given(state): Given<State>, asked: Asked) -> Result<Json<Value>, Refusal> {
    let known = state.known(Of::All).await?;
    let own = node_checks(NODE, &known).into_iter().filter(|check| check["CheckID"] != ALIVE);
    let rows = filtered(&asked, own.chain(local(&known).flat_map(program_checks)))?;
    let by_id = rows.into_iter().map(|row| (row["CheckID"].as_str().unwrap_or_default().to_owned(), row));
    Ok(Json(Value::Object(by_id.collect())))
}

fn no_service(id: &str) -> Refusal {
    Refusal::not_found(format!("ServiceID \"{id}\" does not exist"))
}

async fn register_check(Given(state): Given<State>, body: Bytes) -> Result<(), Refusal> {
    let mut told = Fields::read(&body)?;
    let of = told.text("serviceid")?;
    let place = match &of {
        None => Place { service: None, of: NODE.to_owned() },
        Some(id) => match programs_called(&state, id).await?.pop() {
            Some(place) => place,
            None => return Err(no_service(id)),
        },
    };
    for Described { id, check, finding, more } in checks_of(vec![told], None)? {
        if !state.registry.check(place.subject(), &id, &check, finding, more).await? {
            return Err(no_service(&place.of));
        }
    }
    Ok(())
}

/// Where there is a check of that id at the agent: as this node has heard, or else as it is.
async fn checked(state: &State, id: &str) -> Result<Vec<Place>, Refusal> {
    let places = |known: &Snapshot| {
        let own = known.machines.get(NODE).filter(|machine| machine.checks.contains_key(id));
        let own = own.map(|_| Place { service: None, of: NODE.to_owned() });
        let programs = local(known).filter(|program| program.checks.contains_key(id)).map(Place::of);
        own.into_iter().chain(programs).collect::<Vec<_>>()
    };
    Ok(state.locate(|catalogue| catalogue.with_check_named(id), places).await?)
}

fn unknown_check(id: &str) -> Refusal {
    Refusal::not_found(format!(
        "Unknown check ID \"{id}\". Ensure that the check ID is passed, not the check name."
    ))
}

async fn deregister_check(Given(state): Given<State>, Path(id): Path<String>) -> Result<(), Refusal> {
    let found = checked(&state, &id).await?;
    for place in &found {
        state.registry.remove_check(place.subject(), &id).await?;
    }
    if found.is_empty() { Err(unknown_check(&id)) } else { Ok(()) }
}

async fn report(state: &State, id: &str, finding: Finding) -> Result<(), Refusal> {
    if let Some(place) = state.place(id) {
        if state.registry.report(place.subject(), id, &finding).await? {
            return Ok(());
        }
        state.found(id, None);
    }
    for place in checked(state, id).await? {
        if state.registry.report(place.subject(), id, &finding).await? {
            state.found(id, Some(place));
            return Ok(());
        }
    }
    Err(unknown_check(id))
}

fn said(asked: &Asked, status: Status) -> Finding {
    Finding::new(status, asked.get("note").unwrap_or_default())
}

async fn pass(Given(state): Given<State>, Path(id): Path<String>, asked: Asked) -> Result<(), Refusal> {
    report(&state, &id, said(&asked, Status::Passing)).await
}

async fn warn(Given(state): Given<State>, Path(id): Path<String>, asked: Asked) -> Result<(), Refusal> {
    report(&state, &id, said(&asked, Status::Warning)).await
}

async fn fail(Given(state): Given<State>, Path(id): Path<String>, asked: Asked) -> Result<(), Refusal> {
    report(&state, &id, said(&asked, Status::Critical)).await
}

async fn update(Given(state): Given<State>, Path(id): Path<String>, body: Bytes) -> Result<(), Refusal> {
    let mut told = Fields::read(&body)?;
    let word = told.text("status")?.unwrap_or_default();
    let status =
        status_of(&word).ok_or_else(|| Refusal::bad_request(format!("Invalid check status: '{word}'")))?;
    report(&state, &id, Finding::new(status, told.text("output")?.unwrap_or_default())).await
}

/// Has something be critical for as long as somebody looks after it.
async fn maintain(state: &State, place: &Place, id: &str, asked: &Asked) -> Result<(), Refusal> {
    let Some(enable) = asked.get("enable") else {
        return Err(Refusal::bad_request("Missing value for enable"));
    };
    match enable {
        "true" | "1" => {
            let reason = asked.get("reason").unwrap_or("Maintenance mode is enabled");
            let more = [("Name", "Maintenance Mode"), ("Notes", reason)];
            let more = more.into_iter().map(|(name, value)| (name.to_owned(), json!(value))).collect();
            let check = Check { ttl_ms: Some(ONCE_MS), ..Check::default() };
            state
                .registry
                .check(place.subject(), id, &check, Finding::new(Status::Critical, reason), more)
                .await?;
        }
        "false" | "0" => {
            state.registry.remove_check(place.subject(), id).await?;
        }
        _ => return Err(Refusal::bad_request(format!("Invalid value for enable: \"{enable}\""))),
    }
    Ok(())
}

async fn maintenance(
    Given(state): Given<State>,
    Path(id): Path<String>,
    asked: Asked,
) -> Result<(), Refusal> {
    let found = programs_called(&state, &id).await?;
    let place = found.first().ok_or_else(|| unknown_service(&id))?;
    maintain(&state, place, &format!("{MAINTENANCE}{id}"), &asked).await
}

async fn node_maintenance(Given(state): Given<State>, asked: Asked) -> Result<(), Refusal> {
    maintain(&state, &Place { service: None, of: NODE.to_owned() }, NODE_MAINTENANCE, &asked).await
}

/// How well programs are, by the status, too: load balancers ask so.
async fn health(state: &State, is_meant: impl Fn(&Program) -> bool, one: bool) -> Result<Response, Refusal> {
    let known = state.known(Of::All).await?;
    let found: Vec<&Program> = local(&known).filter(|program| is_meant(program)).collect();
    let worst = found.iter().map(|program| program.health).max();
    let status = match worst {
        None => StatusCode::NOT_FOUND,
        Some(Status::Passing) => StatusCode::OK,
        Some(Status::Warning) => StatusCode::TOO_MANY_REQUESTS,
        Some(Status::Critical) => StatusCode::SERVICE_UNAVAILABLE,
    };
    let row = |program: &&Program| {
        let checks: Vec<Value> =
            program.checks.iter().map(|(id, checked)| check_row(NODE, id, Some(program), checked)).collect();
        json!({"AggregatedStatus": program.health, "Service": agent_service(program), "Checks": checks})
    };
    let rows: Vec<Value> = found.iter().map(row).collect();
    Ok((status, Json(if one { rows.into_iter().next().unwrap_or_default() } else { json!(rows) }))
        .into_response())
}

async fn health_by_name(Given(state): Given<State>, Path(name): Path<String>) -> Result<Response, Refusal> {
    health(&state, |program| program.instance.service == name, false).await
}

async fn health_by_id(Given(state): Given<State>, Path(id): Path<String>) -> Result<Response, Refusal> {
    health(&state, |program| id_of(program) == id, true).await
}

/// The cluster's nodes, as serf would show them.
async fn members(Given(state): Given<State>, asked: Asked) -> Result<Json<Vec<Value>>, Refusal> {
    let known = state.known(Of::All).await?;
    let suffix = if asked.says("wan") { format!(".{DATACENTER}") } else { String::new() };
    let nodes = state.host.nodes().await?;
    Ok(Json(nodes.iter().map(|node| member(node, &known, &suffix)).collect()))
}

fn member(node: &Node, known: &Snapshot, suffix: &str) -> Value {
    let (host, port) = node.http.rsplit_once(':').unwrap_or((&node.http, "0"));
    let status = if known.checkers.contains(&node.id) { MEMBER_ALIVE } else { MEMBER_FAILED };
    json!({
        "Name": format!("{}{suffix}", node.id), "Addr": host, "Port": port.parse::<u16>().unwrap_or_default(),
        "Tags": {"role": "consul", "dc": DATACENTER}, "Status": status,
        "ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2, "DelegateMin": 2, "DelegateMax": 5, "DelegateCur": 4,
    })
}

async fn this(
    Given(state): Given<State>,
    Extension(visitor): Extension<Visitor>,
) -> Result<Json<Value>, Refusal> {
    let known = state.known(Of::All).await?;
    let own = state.host.listed().await?;
    let shown = node(NODE, &known, visitor.local.ip());
    Ok(Json(json!({
        "Config": {
            "Datacenter": DATACENTER, "PrimaryDatacenter": DATACENTER, "NodeName": NODE, "NodeID": shown["ID"],
            "Server": true, "Revision": "flotilla", "Version": VERSION,
        },
        "Member": own.map(|node| member(&node, &known, "")),
        "Stats": {"agent": {"checks": local(&known).map(|program| program.checks.len()).sum::<usize>().to_string()},
            "consul": {"leader_addr": leader_address(&state).await?, "server": "true"}},
        "Coord": {}, "DebugConfig": {}, "Meta": {}, "xDS": {},
    })))
}

async fn force_leave(Path(node): Path<String>) -> Refusal {
    Refusal::failed(format!(
        "agent: flotilla's nodes are taken out by `flotilla node remove`, not here: {node}"
    ))
}
