//! `/v1/agent/service`: registering, reading and deregistering services.

use crate::agent_checks::{maintain, remove_same_id};
use crate::agent_lookup::{SHARED, cached_services, find_service, visible};
use crate::answer::Refusal;
use crate::asked::{Asked, index_of};
use crate::caller::{CALLER, Caller, is_agent_entry};
use crate::check_definition::{service_checks, take_checks};
use crate::fields::Fields;
use crate::health::{filtered, flag};
use crate::place::Place;
use crate::rows::{AT_NODE, ID, MAINTENANCE, NODE, agent_service, by_id, instance_at, is_at};
use crate::service_definition::registration_of;
use crate::state::{Of, State};
use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use client::Error;
use serde_json::{Map, Value, json};
use service_host::ListenerRoutes;
use service_registry::{
    CheckSpec, MACHINE_FIELD, MirrorCursor, Program, Registration, Subject, is_owner_conflict, machine_at,
};
use tokio::time::{Instant, timeout_at};

pub(crate) fn routes() -> ListenerRoutes<State> {
    ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/agent/service")
        .route("GET /v1/agent/services", services, "List the caller's services")
        .route("GET /v1/agent/service/{*id}", service, "Read a service")
        .route("PUT /v1/agent/service/register", register, "Register a service")
        .route("PUT /v1/agent/service/deregister/{*id}", deregister, "Deregister a service")
        .route("PUT /v1/agent/service/maintenance/{*id}", maintenance, "Start or end maintenance")
}

/// The body of `/v1/agent/service/register`.
struct ServiceRequest {
    service: String,
    id: String,
    registration: Registration,
    more: Map<String, Value>,
    checks: Vec<CheckSpec>,
}

impl ServiceRequest {
    fn parse(body: &[u8], caller: &Caller) -> Result<Self, Refusal> {
        let mut fields = Fields::read(body)?;
        let service = fields.text("Name")?.ok_or_else(|| Refusal::bad_request("Missing service name"))?;
        let id = fields.text("ID")?.unwrap_or_else(|| service.clone());
        let checks = service_checks(take_checks(&mut fields)?, &service, &id)?;
        // An ACL token. The host has authenticated the request by its header.
        fields.skip(&["Token"]);
        let (registration, mut more) = registration_of(fields, &caller.address.to_string())?;
        more.insert(CALLER.to_owned(), json!(caller.node));
        more.insert(MACHINE_FIELD.to_owned(), json!(caller.machine_for(&registration.address)));
        Ok(Self { service, id, registration, more, checks })
    }

    /// Whether an entry with the same ID is an earlier registration of this service, not that of another machine.
    fn replaces(&self, caller: &Caller, before: &Registration, fields: &Map<String, Value>) -> bool {
        let host = machine_at(&self.registration.address);
        caller.owns(fields) || (host != NODE && host == machine_at(&before.address))
    }

    /// Registers the instance under its ID; false if that is another machine's. With `is_id_taken` it creates none.
    async fn write_under_id(
        &self,
        state: &State,
        caller: &Caller,
        is_id_taken: bool,
    ) -> Result<bool, Refusal> {
        let Self { service, id, registration, more, checks } = self;
        let written = state.registry.register_with_checks(service, id, registration, checks, |before| {
            let Some((before, fields)) = before else { return (!is_id_taken).then(|| more.clone()) };
            let shared = fields.get(SHARED).map(|shared| (SHARED.to_owned(), shared.clone()));
            let is_replaced = !fields.contains_key(ID) && self.replaces(caller, before, fields);
            is_replaced.then(|| more.clone().into_iter().chain(shared).collect())
        });
        Ok(written.await.map_err(write_refusal)?.is_some())
    }

    /// Registers the instance as `name` on the caller's own node, beside that of another machine.
    async fn write_on_own_node(&self, state: &State, caller: &Caller, name: &str) -> Result<(), Refusal> {
        let Self { service, id, registration, more, checks } = self;
        let mut more = more.clone();
        let identity = [(AT_NODE, json!(caller.node)), (ID, json!(id)), (SHARED, json!(true))];
        more.extend(identity.map(|(field, value)| (field.to_owned(), value)));
        let written = state.registry.register_with_checks(service, name, registration, checks, |before| {
            before.is_none_or(|(_, fields)| is_at(fields, &caller.node, id)).then(|| more.clone())
        });
        written.await?.ok_or_else(|| name_in_use(service, name))?;
        Ok(state.registry.set_instance_field(service, id, (SHARED, json!(true))).await?)
    }
}

pub(crate) fn name_in_use(service: &str, instance: &str) -> Refusal {
    let why = format!("another instance of {service:?} is registered as {instance:?}: choose another ID");
    Refusal::new(StatusCode::CONFLICT, why)
}

/// An owner conflict gets 409: clients retry a 500, which would not help.
fn write_refusal(error: Error) -> Refusal {
    match is_owner_conflict(&error) {
        true => Refusal::new(StatusCode::CONFLICT, error.to_string()),
        false => error.into(),
    }
}

async fn register(state: State, caller: Caller, asked: Asked, body: Bytes) -> Result<(), Refusal> {
    let replaces_checks = flag(&asked, "replace-existing-checks")?;
    let request = ServiceRequest::parse(&body, &caller)?;
    let ServiceRequest { service, id, checks, .. } = &request;
    let mut others = cached_services(&state.catalogue, &caller, id);
    others.retain(|other| other.instance.service != *service && is_agent_entry(&other.more));
    let (renamed, foreign): (Vec<Program>, Vec<Program>) = others
        .into_iter()
        .partition(|other| request.replaces(&caller, &other.instance.registration, &other.more));

    let qualified_id = instance_at(&caller.node, id);
    let has_own_node = state
        .registry
        .program(service, &qualified_id)
        .await?
        .is_some_and(|found| is_at(&found.more, &caller.node, id));
    let instance = if !has_own_node && request.write_under_id(&state, &caller, !foreign.is_empty()).await? {
        id
    } else {
        request.write_on_own_node(&state, &caller, &qualified_id).await?;
        &qualified_id
    };
    for Program { instance, .. } in &foreign {
        state
            .registry
            .set_instance_field(&instance.service, &instance.instance, (SHARED, json!(true)))
            .await?;
    }
    for before in &renamed {
        remove(&state, before).await?;
    }
    let subject = Subject::Program(service, instance);
    let machine = caller.machine_for(&request.registration.address);
    for check in checks {
        remove_same_id(&state, &caller, subject, &machine, &check.name).await?;
    }
    if replaces_checks && let Some(program) = state.registry.program(service, instance).await? {
        for name in program.checks.keys().filter(|name| checks.iter().all(|check| check.name != **name)) {
            state.registry.remove_check(subject, name).await?;
        }
    }
    Ok(())
}

/// Deregisters an instance, unless another machine has registered its name since it was read.
async fn remove(state: &State, Program { instance, more, .. }: &Program) -> Result<bool, Refusal> {
    let is_same = |fields: &Map<String, Value>| fields.get(CALLER) == more.get(CALLER);
    state.registry.deregister_if(&instance.service, &instance.instance, is_same).await.map_err(write_refusal)
}

async fn existing(state: &State, caller: &Caller, id: &str) -> Result<Program, Refusal> {
    find_service(state, caller, id).await?.ok_or_else(|| {
        Refusal::not_found(format!(
            "Unknown service ID \"{id}\". Ensure that the service ID is passed, not the service name."
        ))
    })
}

async fn deregister(state: State, caller: Caller, Path(id): Path<String>) -> Result<(), Refusal> {
    remove(&state, &existing(&state, &caller, &id).await?).await.map(drop)
}

async fn maintenance(
    state: State,
    caller: Caller,
    Path(id): Path<String>,
    asked: Asked,
) -> Result<(), Refusal> {
    let place = Place::of(&existing(&state, &caller, &id).await?);
    maintain(&state, &caller, &place, &format!("{MAINTENANCE}{id}"), &asked).await
}

async fn services(state: State, caller: Caller, asked: Asked) -> Result<Json<Value>, Refusal> {
    let known = state.known(Of::All).await?;
    let rows = by_id("ID", visible(&known.programs, &caller).into_iter().map(agent_service));
    Ok(Json(json!(by_id("ID", filtered(&asked, rows.into_iter().map(|(_, row)| row))?))))
}

/// One service. With `hash` the request blocks until the service's `ContentHash` differs.
async fn service(
    state: State,
    caller: Caller,
    Path(id): Path<String>,
    asked: Asked,
) -> Result<Response, Refusal> {
    let deadline = Instant::now() + asked.wait()?;
    let (mut changes, mut cursor) = (state.catalogue.changes(), MirrorCursor::default());
    loop {
        let program = existing(&state, &caller, &id).await?;
        let mut row = agent_service(&program);
        let hash = format!("{:x}", index_of(&row, 0));
        if asked.get("hash") != Some(&hash) || Instant::now() >= deadline {
            row["ContentHash"] = json!(hash);
            return Ok(([("x-consul-contenthash", hash)], Json(row)).into_response());
        }
        while let Ok(changed) = timeout_at(deadline, changes.changed()).await {
            changed.map_err(|_| Refusal::failed("this node is about to stop"))?;
            if state.catalogue.has_changed(&program.instance.service, &mut cursor) {
                break;
            }
        }
    }
}
