//! `/v1/catalog/register` and `deregister`: nodes, services and checks that have no agent.

use crate::agent_services::name_in_use;
use crate::answer::Refusal;
use crate::caller::Caller;
use crate::check_definition::{catalog_check, take_checks};
use crate::common_params::take_tenancy;
use crate::fields::{Fields, is_empty};
use crate::place::Place;
use crate::rows::{AT_NODE, DATACENTER, ID, NODE, id_of, instance_at, is_agent, is_at, node_named, node_of};
use crate::service_definition::{locality, registration_of};
use crate::sessions::end_on_node;
use crate::state::{Of, State};
use axum::Json;
use axum::body::Bytes;
use serde_json::{Map, Value, json};
use service_host::ListenerRoutes;
use service_registry::{CheckSpec, Program, Registration, Snapshot, Subject, without_brackets};

pub(crate) fn routes() -> ListenerRoutes<State> {
    ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/catalog")
        .route("PUT /v1/catalog/register", register, "Register a node, service or check")
        .route("PUT /v1/catalog/deregister", deregister, "Deregister a node, service or check")
}

/// The `Service` of a registration.
struct CatalogService {
    name: String,
    id: String,
    registration: Registration,
    more: Map<String, Value>,
}

impl CatalogService {
    fn parse(mut fields: Fields, node: &str, node_address: &str) -> Result<Self, Refusal> {
        let name =
            fields.text("Service")?.ok_or_else(|| Refusal::bad_request("Must provide service name"))?;
        let id = fields.text("ID")?.unwrap_or_else(|| name.clone());
        take_datacenter(&mut fields)?;
        // A client may send back what it has read.
        fields.skip(&["CreateIndex", "ModifyIndex", "ContentHash"]);
        let (registration, mut more) = registration_of(fields, node_address)?;
        more.insert(AT_NODE.to_owned(), json!(node));
        more.insert(ID.to_owned(), json!(id));
        Ok(Self { name, id, registration, more })
    }

    /// Registers the service with `checks`, replacing any other service that has its ID on `node`.
    async fn write(&self, state: &State, node: &str, checks: &[CheckSpec]) -> Result<(), Refusal> {
        let Self { name, id, registration, more } = self;
        let instance = instance_at(node, id);
        let written = state.registry.register_with_checks(name, &instance, registration, checks, |before| {
            before.is_none_or(|(_, fields)| is_at(fields, node, id)).then(|| more.clone())
        });
        written.await?.ok_or_else(|| name_in_use(name, &instance))?;
        for other in state.catalogue.instances_named(&instance).programs {
            if other.instance.service != *name {
                state
                    .registry
                    .deregister_if(&other.instance.service, &instance, |fields| is_at(fields, node, id))
                    .await?;
            }
        }
        Ok(())
    }
}

async fn register(state: State, body: Bytes) -> Result<Json<bool>, Refusal> {
    let mut fields = Fields::read(&body)?;
    let node = take_node(&mut fields)?;
    if is_agent(&node.to_lowercase()) {
        return Err(Refusal::bad_request(format!("{node} is this cluster: register there by /v1/agent")));
    }
    let (skips_update, given) = (fields.flag("SkipNodeUpdate")?, node_fields(&mut fields)?);
    if !skips_update && given["Address"] == "" {
        return Err(Refusal::bad_request("Must provide Address unless SkipNodeUpdate is set"));
    }
    let stored = state.registry.machine_fields(&node).await?;
    let machine = stored.clone().filter(|_| skips_update).unwrap_or(given);
    let address = machine.get("Address").and_then(Value::as_str).unwrap_or_default();
    let service = fields.fields("Service")?.filter(|service| !service.is_empty());
    let service = service.map(|service| CatalogService::parse(service, &node, address)).transpose()?;
    let checks = take_checks(&mut fields)?;
    fields.refuse_rest()?;

    let own_place =
        service.as_ref().map(|it| Place { service: Some(it.name.clone()), of: instance_at(&node, &it.id) });
    let mut placed = Vec::new();
    for mut check in checks {
        let place = match (check.text("ServiceID")?, service.as_ref().zip(own_place.as_ref())) {
            (None, _) => Place { service: None, of: node.clone() },
            (Some(id), Some((service, place))) if id == service.id => place.clone(),
            (Some(id), _) => program_at(&state, &node, &id).await?,
        };
        let spec = catalog_check(check, &node)?;
        spec.validate(place.subject())?;
        placed.push((place, spec));
    }

    if stored.as_ref() != Some(&machine) {
        state.registry.set_machine(&node, &machine).await?;
    }
    // A service appears after the checks of its node, and together with its own.
    let (own, others): (Vec<_>, Vec<_>) =
        placed.iter().partition(|(place, _)| Some(place) == own_place.as_ref());
    for (place, CheckSpec { name, check, finding, more, .. }) in others {
        if !state.registry.ensure_check(place.subject(), name, check, finding.clone(), more.clone()).await? {
            return Err(missing_service(&place.of));
        }
    }
    if let Some(service) = &service {
        let own: Vec<CheckSpec> = own.into_iter().map(|(_, spec)| spec.clone()).collect();
        service.write(&state, &node, &own).await?;
    }
    // Registering again is how a catalog check gets a new status.
    for (place, spec) in placed.iter().filter(|(_, spec)| spec.check.ttl_ms.is_some()) {
        state.registry.report(place.subject(), &spec.name, &spec.finding).await?;
    }
    Ok(Json(true))
}

/// The fields stored for a node.
fn node_fields(fields: &mut Fields) -> Result<Map<String, Value>, Refusal> {
    let address = fields.text("Address")?.unwrap_or_default();
    let always = [("Address", json!(without_brackets(&address))), ("Meta", json!(fields.meta("NodeMeta")?))];
    let optional = [
        ("ID", json!(fields.text("ID")?)),
        ("TaggedAddresses", json!(fields.map("TaggedAddresses")?)),
        ("Locality", locality(fields)?),
    ];
    let all = always.into_iter().chain(optional.into_iter().filter(|(_, value)| !is_empty(value)));
    Ok(all.map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Finds the instance with this ID on `node`.
async fn program_at(state: &State, node: &str, id: &str) -> Result<Place, Refusal> {
    let is_meant = |program: &&Program| is_at(&program.more, node, id);
    let places = |known: &Snapshot| known.programs.iter().filter(is_meant).map(Place::of).collect();
    let mut found =
        state.locate(|catalogue| catalogue.instances_named(&instance_at(node, id)), places).await?;
    found.pop().ok_or_else(|| missing_service(id))
}

fn missing_service(id: &str) -> Refusal {
    Refusal::failed(format!("Missing service registration: {id}"))
}

/// Removes a service, or else a check, or else the whole node. This route is for operators, so it ignores owners.
async fn deregister(state: State, caller: Caller, body: Bytes) -> Result<Json<bool>, Refusal> {
    let mut fields = Fields::read(&body)?;
    let (node, service, check) =
        (take_node(&mut fields)?, fields.text("ServiceID")?, fields.text("CheckID")?);
    // Obsolete, but Go's client sends it.
    fields.skip(&["Address"]);
    fields.refuse_rest()?;
    let known = state.known(Of::All).await?;
    let node = node_named(&known, &node).unwrap_or(&node);
    let programs: Vec<&Program> = known.programs.iter().filter(|program| node_of(program) == node).collect();
    if let (None, Some(check)) = (&service, &check) {
        state.registry.remove_check(Subject::Machine(node), check).await?;
        if node == NODE && caller.node != NODE {
            state.registry.remove_check(Subject::Machine(&caller.node), check).await?;
        }
        for program in programs.into_iter().filter(|program| program.checks.contains_key(check)) {
            state.registry.remove_check(Place::of(program).subject(), check).await?;
        }
        return Ok(Json(true));
    }
    if service.is_none() && node == NODE {
        return Err(Refusal::bad_request(format!(
            "the Node {NODE} has the services of all machines: name a ServiceID or a CheckID"
        )));
    }
    for program in programs {
        if service.as_ref().is_none_or(|id| id_of(program) == id) {
            state.registry.evict(&program.instance.service, &program.instance.instance).await?;
        }
    }
    if service.is_none() {
        state.registry.remove_machine(node).await?;
        end_on_node(&state.keys(), node).await?;
    }
    Ok(Json(true))
}

/// Takes `Node`, and the fields that both requests have beside it.
fn take_node(fields: &mut Fields) -> Result<String, Refusal> {
    take_datacenter(fields)?;
    take_tenancy(fields)?;
    // ACL tokens. The host has authenticated the request by its header.
    fields.skip(&["Token", "WriteRequest"]);
    fields.text("Node")?.ok_or_else(|| Refusal::bad_request("Must provide node"))
}

fn take_datacenter(fields: &mut Fields) -> Result<(), Refusal> {
    match fields.text("Datacenter")?.as_deref() {
        None | Some(DATACENTER) => Ok(()),
        Some(_) => Err(Refusal::failed("No path to datacenter")),
    }
}
