//! `/v1/catalog`: nodes and what is at them, also what others have told of without an agent.

use crate::agent::{checks_of, registration_of};
use crate::answer::{Indexed, Refusal};
use crate::asked::Asked;
use crate::fields::Fields;
use crate::health::{filtered, has_meta, is_asked_for, nobody};
use crate::place::Place;
use crate::rows::{
    AT_NODE, DATACENTER, ID, NODE, agent_service, by_id, catalog_service, id_of, node, node_of, nodes,
};
use crate::state::{Of, State};
use axum::body::Bytes;
use axum::extract::{Extension, Path, State as Given};
use axum::routing::{get, put};
use axum::{Json, Router};
use serde_json::{Map, Value, json};
use service_host::Visitor;
use service_registry::{Program, Snapshot, Subject};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(crate) fn routes() -> Router<State> {
    Router::new()
        .route("/v1/catalog/register", put(register))
        .route("/v1/catalog/deregister", put(deregister))
        .route("/v1/catalog/datacenters", get(async || Json([DATACENTER])))
        .route("/v1/catalog/nodes", get(all_nodes))
        .route("/v1/catalog/services", get(services))
        .route("/v1/catalog/service/{service}", get(service))
        .route("/v1/catalog/connect/{service}", get(nobody))
        .route("/v1/catalog/node/{node}", get(of_node))
        .route("/v1/catalog/node-services/{node}", get(services_of_node))
}

/// The name in the registry of what is at another node.
fn instance_at(node: &str, id: &str) -> String {
    format!("{id}@{node}")
}

async fn register(Given(state): Given<State>, _asked: Asked, body: Bytes) -> Result<Json<bool>, Refusal> {
    let mut told = Fields::read(&body)?;
    only_here(&mut told)?;
    let (Some(node), Some(address)) = (told.text("node")?, told.text("address")?) else {
        return Err(Refusal::bad_request("Must provide node and address"));
    };
    if node == NODE {
        return Err(Refusal::bad_request(format!("{NODE} is this cluster: register there by /v1/agent")));
    }
    if !told.flag("skipnodeupdate")? || state.registry.machine_fields(&node).await?.is_none() {
        let mut more = Map::from_iter([("Address".to_owned(), json!(address))]);
        more.insert("Meta".to_owned(), json!(told.meta("nodemeta")?));
        if let Some(id) = told.text("id")? {
            more.insert("ID".to_owned(), json!(id));
        }
        let tagged = told.map("taggedaddresses")?;
        if !tagged.is_empty() {
            more.insert("TaggedAddresses".to_owned(), Value::Object(tagged));
        }
        state.registry.set_machine(&node, &more).await?;
    }
    let mut registered = None;
    if let Some(mut service) = told.fields("service")? {
        let Some(name) = service.text("service")? else {
            return Err(Refusal::bad_request("Must provide service name"));
        };
        let id = service.text("id")?.unwrap_or_else(|| name.clone());
        let (registration, mut more) = registration_of(&mut service, &address)?;
        more.insert(AT_NODE.to_owned(), json!(node));
        more.insert(ID.to_owned(), json!(id));
        let instance = instance_at(&node, &id);
        state.registry.register_beside(&name, &instance, &registration, more).await?;
        registered = Some((id, Place { service: Some(name), of: instance }));
    }
    let mut checks = told.list("checks")?;
    checks.extend(told.fields("check")?);
    for mut fields in checks {
        let place = match (fields.text("serviceid")?, &registered) {
            (None, _) => Place { service: None, of: node.clone() },
            (Some(id), Some((registered_id, place))) if id == *registered_id => place.clone(),
            (Some(id), _) => program_at(&state, &node, &id).await?,
        };
        for found in checks_of(vec![fields], None)? {
            state.registry.check(place.subject(), &found.id, &found.check, found.finding, found.more).await?;
        }
    }
    Ok(Json(true))
}

/// The program with that id at `node`.
async fn program_at(state: &State, node: &str, id: &str) -> Result<Place, Refusal> {
    let is_meant = |program: &&Program| node_of(program) == node && id_of(program) == id;
    let places = |known: &Snapshot| known.programs.iter().filter(is_meant).map(Place::of).collect();
    let mut found =
        state.locate(|catalogue| catalogue.instances_named(&instance_at(node, id)), places).await?;
    found.pop().ok_or_else(|| Refusal::failed(format!("Missing service registration: {id}")))
}

async fn deregister(Given(state): Given<State>, _asked: Asked, body: Bytes) -> Result<Json<bool>, Refusal> {
    let mut told = Fields::read(&body)?;
    only_here(&mut told)?;
    let Some(node) = told.text("node")? else { return Err(Refusal::bad_request("Must provide node")) };
    let (service, check) = (told.text("serviceid")?, told.text("checkid")?);
    let known = state.known(Of::All).await?;
    let here = || known.programs.iter().filter(|program| node_of(program) == node);
    if let Some(check) = &check {
        state.registry.remove_check(Subject::Machine(&node), check).await?;
        for program in here().filter(|program| program.checks.contains_key(check)) {
            let subject = Subject::Program(&program.instance.service, &program.instance.instance);
            state.registry.remove_check(subject, check).await?;
        }
    }
    for program in here() {
        let is_meant = match &service {
            Some(id) => id_of(program) == id,
            None => check.is_none(),
        };
        if is_meant {
            state.registry.deregister(&program.instance.service, &program.instance.instance).await?;
        }
    }
    if service.is_none() && check.is_none() {
        state.registry.remove_machine(&node).await?;
    }
    Ok(Json(true))
}

fn only_here(told: &mut Fields) -> Result<(), Refusal> {
    match told.text("datacenter")?.as_deref() {
        None | Some(DATACENTER) => Ok(()),
        Some(_) => Err(Refusal::failed("No path to datacenter")),
    }
}

async fn all_nodes(
    Given(state): Given<State>,
    Extension(visitor): Extension<Visitor>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let tell = |known: &Snapshot| {
        let rows = nodes(known).map(|name| node(name, known, visitor.local.ip()));
        Ok(json!(filtered(&asked, rows.filter(|row| has_meta(&asked, row)))?))
    };
    state.answer(&asked, Of::All, tell).await
}

/// Every service with its tags, and among them what Consul's own servers are.
async fn services(
    Given(state): Given<State>,
    Extension(visitor): Extension<Visitor>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let tell = |known: &Snapshot| {
        let rows = rows(&asked, known, visitor.local.ip());
        let mut services = BTreeMap::<String, BTreeSet<String>>::new();
        if asked.get("filter").is_none() && asked.get("node-meta").is_none() {
            services.insert("consul".to_owned(), BTreeSet::new());
        }
        for row in filtered(&asked, rows)? {
            let name = row["ServiceName"].as_str().unwrap_or_default().to_owned();
            let tags = row["ServiceTags"].as_array().into_iter().flatten();
            services.entry(name).or_default().extend(tags.filter_map(Value::as_str).map(str::to_owned));
        }
        Ok(json!(services))
    };
    state.answer(&asked, Of::All, tell).await
}

/// The programs that the caller's parameters want.
fn rows(asked: &Asked, known: &Snapshot, here: IpAddr) -> impl Iterator<Item = Value> {
    let wanted = known
        .programs
        .iter()
        .filter(move |program| is_asked_for(asked, program, &node(node_of(program), known, here)));
    wanted.map(move |program| catalog_service(program, known, here))
}

async fn service(
    Given(state): Given<State>,
    Extension(visitor): Extension<Visitor>,
    Path(service): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let here = visitor.local.ip();
    let tell = |known: &Snapshot| Ok(json!(filtered(&asked, rows(&asked, known, here))?));
    state.answer(&asked, Of::Service(&service), tell).await
}

/// A node with what is there; nothing, where nobody has told of it.
fn shown(
    asked: &Asked,
    name: &str,
    known: &Snapshot,
    here: IpAddr,
) -> Result<Option<(Value, Vec<Value>)>, Refusal> {
    if !nodes(known).any(|node| node == name) {
        return Ok(None);
    }
    let programs = known.programs.iter().filter(|program| node_of(program) == name).map(agent_service);
    Ok(Some((node(name, known, here), filtered(asked, programs)?)))
}

async fn of_node(
    Given(state): Given<State>,
    Extension(visitor): Extension<Visitor>,
    Path(name): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let tell = |known: &Snapshot| {
        let shown = shown(&asked, &name, known, visitor.local.ip())?;
        Ok(shown.map_or(Value::Null, |(node, services)| json!({"Node": node, "Services": by_id(services)})))
    };
    state.answer(&asked, Of::All, tell).await
}

async fn services_of_node(
    Given(state): Given<State>,
    Extension(visitor): Extension<Visitor>,
    Path(name): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let tell = |known: &Snapshot| {
        let shown = shown(&asked, &name, known, visitor.local.ip())?;
        Ok(shown.map_or(Value::Null, |(node, services)| json!({"Node": node, "Services": services})))
    };
    state.answer(&asked, Of::All, tell).await
}
