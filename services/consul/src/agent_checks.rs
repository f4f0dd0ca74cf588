//! `/v1/agent/check` and maintenance. A check without a service belongs to the caller's machine.

use crate::agent_lookup::{cached_check, find_check, find_service, node_checks_of, visible};
use crate::answer::Refusal;
use crate::asked::Asked;
use crate::caller::{CALLER, Caller, is_agent_entry};
use crate::check_definition::{agent_check, status_of};
use crate::fields::Fields;
use crate::health::{filtered, flag};
use crate::place::Place;
use crate::rows::{ALIVE, NODE, NODE_MAINTENANCE, STATIC_TTL_MS, by_id, check as check_row, program_checks};
use crate::state::{Of, State};
use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use serde_json::{Value, json};
use service_host::ListenerRoutes;
use service_registry::{Check, CheckSpec, Finding, Status, Subject};

pub(crate) fn routes() -> ListenerRoutes<State> {
    let set = |status: Status| {
        async move |state: State, caller: Caller, Path(id): Path<String>, asked: Asked| {
            report(&state, &caller, &id, Finding::new(status, asked.get("note").unwrap_or_default())).await
        }
    };
    ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/agent/check")
        .route("PUT /v1/agent/maintenance", node_maintenance, "Start or end maintenance")
        .route("GET /v1/agent/checks", checks, "List the caller's checks")
        .route("PUT /v1/agent/check/register", register, "Register a check")
        .route("PUT /v1/agent/check/deregister/{*id}", deregister, "Deregister a check")
        .route("PUT /v1/agent/check/pass/{*id}", set(Status::Passing), "Set a TTL check to passing")
        .route("PUT /v1/agent/check/warn/{*id}", set(Status::Warning), "Set a TTL check to warning")
        .route("PUT /v1/agent/check/fail/{*id}", set(Status::Critical), "Set a TTL check to critical")
        .route("PUT /v1/agent/check/update/{*id}", update, "Set a TTL check's status and output")
}

/// Starts or ends the maintenance of a service or a machine: a check `id` that is critical.
pub(crate) async fn maintain(
    state: &State,
    caller: &Caller,
    place: &Place,
    id: &str,
    asked: &Asked,
) -> Result<(), Refusal> {
    if asked.get("enable").is_none_or(str::is_empty) {
        return Err(Refusal::bad_request("Missing value for enable"));
    }
    if !flag(asked, "enable")? {
        let is_removed = state.registry.remove_check(place.subject(), id).await?;
        // An earlier release may have stored it for all machines.
        if !is_removed
            && place.service.is_none()
            && let Some(found) = cached_check(&state.catalogue, caller, id)
        {
            state.registry.remove_check(found.place.subject(), id).await?;
        }
        return Ok(());
    }
    let name = if place.service.is_some() { "Service Maintenance Mode" } else { "Node Maintenance Mode" };
    let reason =
        asked.get("reason").filter(|reason| !reason.is_empty()).unwrap_or("Maintenance mode is enabled");
    let more = [("Name", name), ("Notes", reason), ("Type", "maintenance"), (CALLER, &caller.node)];
    let more = more.into_iter().map(|(name, value)| (name.to_owned(), json!(value))).collect();
    let (check, finding) =
        (Check { ttl_ms: Some(STATIC_TTL_MS), ..Check::default() }, Finding::new(Status::Critical, reason));
    state.registry.check(place.subject(), id, &check, finding.clone(), more).await?;
    // An existing check has kept its result.
    state.registry.report(place.subject(), id, &finding).await?;
    Ok(())
}

/// A check ID is unique on its machine: removes the caller's other checks `id` on `machine`, now that `subject` has one.
pub(crate) async fn remove_same_id(
    state: &State,
    caller: &Caller,
    subject: Subject<'_>,
    machine: &str,
    id: &str,
) -> Result<(), Refusal> {
    let known = state.catalogue.with_check_named(id);
    let of_node =
        node_checks_of(&known, caller).into_iter().filter(|check| check.1 == id && machine == caller.node);
    let of_services = visible(&known.programs, caller).into_iter();
    let of_services = of_services.filter(|program| {
        is_agent_entry(&program.more) && caller.owns(&program.more) && program.machine() == machine
    });
    let places: Vec<Place> = of_node
        .map(|check| Place { service: None, of: check.0.to_owned() })
        .chain(of_services.map(Place::of))
        .collect();
    for place in places.iter().filter(|place| place.subject() != subject) {
        state.registry.remove_check(place.subject(), id).await?;
    }
    Ok(())
}

async fn node_maintenance(state: State, caller: Caller, asked: Asked) -> Result<(), Refusal> {
    let place = Place { service: None, of: caller.node.clone() };
    maintain(&state, &caller, &place, NODE_MAINTENANCE, &asked).await
}

async fn checks(state: State, caller: Caller, asked: Asked) -> Result<Json<Value>, Refusal> {
    let known = state.known(Of::All).await?;
    let of_services = visible(&known.programs, &caller).into_iter().flat_map(program_checks);
    let of_node = node_checks_of(&known, &caller)
        .into_iter()
        .map(|(_, id, checked)| check_row(NODE, id, None, checked));
    // Among checks with the same ID the last one wins, which is the one that the caller means.
    let rows = by_id("CheckID", of_services.chain(of_node)).into_iter().map(|(_, row)| row);
    Ok(Json(by_id("CheckID", filtered(&asked, rows)?).into()))
}

async fn register(state: State, caller: Caller, body: Bytes) -> Result<(), Refusal> {
    let mut fields = Fields::read(&body)?;
    let service_id = fields.text("ServiceID")?;
    // An ACL token. The host has authenticated the request by its header.
    fields.skip(&["Token"]);
    let CheckSpec { name, check, finding, mut more, .. } = agent_check(fields)?;
    if name == ALIVE {
        return Err(Refusal::bad_request(format!("the check ID {ALIVE} is reserved")));
    }
    let no_service = |id: &str| Refusal::not_found(format!("ServiceID \"{id}\" does not exist"));
    let (place, machine) = match &service_id {
        Some(id) => {
            let program = find_service(&state, &caller, id).await?.ok_or_else(|| no_service(id))?;
            (Place::of(&program), program.machine())
        }
        None => {
            more.insert(CALLER.to_owned(), json!(caller.node));
            (Place { service: None, of: caller.node.clone() }, caller.node.clone())
        }
    };
    if !state.registry.ensure_check(place.subject(), &name, &check, finding, more).await? {
        return Err(no_service(&service_id.unwrap_or_default()));
    }
    remove_same_id(&state, &caller, place.subject(), &machine, &name).await
}

fn unknown_check(id: &str) -> Refusal {
    Refusal::not_found(format!(
        "Unknown check ID \"{id}\". Ensure that the check ID is passed, not the check name."
    ))
}

async fn deregister(state: State, caller: Caller, Path(id): Path<String>) -> Result<(), Refusal> {
    let found = find_check(&state, &caller, &id).await?.ok_or_else(|| unknown_check(&id))?;
    state.registry.remove_check(found.place.subject(), &id).await?;
    Ok(())
}

async fn report(state: &State, caller: &Caller, id: &str, finding: Finding) -> Result<(), Refusal> {
    // Reports are frequent, and most find their check in the catalogue.
    if let Some(cached) =
        cached_check(&state.catalogue, caller, id).filter(|found| found.is_own && found.has_ttl)
        && state.registry.report(cached.place.subject(), id, &finding).await?
    {
        return Ok(());
    }
    let found = find_check(state, caller, id).await?.ok_or_else(|| unknown_check(id))?;
    if !found.has_ttl {
        return Err(Refusal::failed(format!("CheckID \"{id}\" does not have associated TTL")));
    }
    match state.registry.report(found.place.subject(), id, &finding).await? {
        true => Ok(()),
        false => Err(unknown_check(id)),
    }
}

async fn update(state: State, caller: Caller, Path(id): Path<String>, body: Bytes) -> Result<(), Refusal> {
    let mut fields = Fields::read(&body)?;
    let (word, output) = (fields.text("Status")?.unwrap_or_default(), fields.text("Output")?);
    fields.refuse_rest()?;
    let status =
        status_of(&word).ok_or_else(|| Refusal::bad_request(format!("Invalid check status: '{word}'")))?;
    report(&state, &caller, &id, Finding::new(status, output.unwrap_or_default())).await
}
