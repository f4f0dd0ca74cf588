//! `/v1/health`: the health of service instances and nodes.

use crate::answer::{Indexed, Refusal};
use crate::asked::Asked;
use crate::caller::Caller;
use crate::rows::{
    NODE, agent_service, machine_checks, node, node_checks, node_named, node_of, nodes, program_checks,
};
use crate::state::{Of, State};
use axum::extract::Path;
use serde_json::{Value, json};
use service_host::{HttpPeer, ListenerRoutes};
use service_registry::{Program, Snapshot, Status};

pub(crate) fn routes() -> ListenerRoutes<State> {
    ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/health")
        .route("GET /v1/health/service/{*service}", service, "List instances with their checks")
        .route("GET /v1/health/connect/{*service}", nobody, "Always empty: there is no service mesh")
        .route("GET /v1/health/ingress/{*service}", nobody, "Always empty: there are no gateways")
        .route("GET /v1/health/checks/{*service}", checks, "List a service's checks")
        .route("GET /v1/health/state/{status}", status, "List the checks in a state")
        .route("GET /v1/health/node/{*node}", of_node, "List a node's checks")
}

/// Always an empty list: there is no service mesh.
pub(crate) async fn nobody(state: State, asked: Asked) -> Result<Indexed, Refusal> {
    asked.filter()?;
    state.answer(&asked, Of::Service("connect"), |_| Ok(json!([]))).await
}

/// The rows that match the request's filter.
pub(crate) fn filtered(asked: &Asked, rows: impl Iterator<Item = Value>) -> Result<Vec<Value>, Refusal> {
    let filter = asked.filter()?;
    let mut wanted = Vec::new();
    for row in rows {
        let is_wanted = filter.as_ref().map_or(Ok(true), |filter| filter.wants(&row));
        if is_wanted.map_err(Refusal::bad_request)? {
            wanted.push(row);
        }
    }
    Ok(wanted)
}

/// A boolean parameter, spelled as Go reads it. Without a value it is true.
pub(crate) fn flag(asked: &Asked, name: &str) -> Result<bool, Refusal> {
    match asked.get(name) {
        Some("" | "1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(true),
        None | Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(false),
        Some(value) => Err(Refusal::bad_request(format!("Invalid value for {name}: {value:?}"))),
    }
}

/// Whether the request is about a peered cluster. There is none, so its lists are empty, as in Consul.
pub(crate) fn is_for_peer(asked: &Asked) -> bool {
    asked.get("peer").is_some_and(|peer| !peer.is_empty())
}

/// The node that `near` names. No round-trip times are measured, so its rows come first and the others keep their order.
pub(crate) fn near<'a>(asked: &'a Asked, caller: &'a Caller) -> Option<&'a str> {
    asked.get("near").map(|near| if matches!(near, "_agent" | "_ip") { &caller.node } else { near })
}

/// Answers with what `rows_of` makes of each instance of `service` that the request's parameters select. As in Consul, letter
/// case does not matter in the name.
pub(crate) async fn answer_for_service(
    state: &State,
    (asked, caller): (&Asked, &Caller),
    service: &str,
    rows_of: impl Fn(&Program, &Snapshot) -> Vec<Value>,
) -> Result<Indexed, Refusal> {
    let has_other_spelling = state.catalogue.service_spellings(service).iter().any(|name| name != service);
    let (of, name) =
        (if has_other_spelling { Of::All } else { Of::Service(service) }, service.to_lowercase());
    let tell = |known: &Snapshot| {
        let named = known.programs.iter().filter(|program| program.instance.service.to_lowercase() == name);
        let mut programs: Vec<&Program> =
            named.filter(|program| is_asked_for(asked, program, known)).collect();
        if let Some(near) = near(asked, caller) {
            programs.sort_by_cached_key(|program| (program.machine() != near, node_of(program) != near));
        }
        Ok(json!(filtered(asked, programs.into_iter().flat_map(|program| rows_of(program, known)))?))
    };
    state.answer(asked, of, tell).await
}

/// Whether an instance has all requested tags and node metadata, and the request is for this cluster.
pub(crate) fn is_asked_for(asked: &Asked, program: &Program, known: &Snapshot) -> bool {
    let tags = &program.instance.registration.tags;
    let has_tag = |wanted: &str| tags.iter().any(|tag| tag.to_lowercase() == wanted.to_lowercase());
    asked.all("tag").filter(|tag| !tag.is_empty()).all(has_tag)
        && has_meta(asked, node_of(program), known)
        && !is_for_peer(asked)
}

/// Whether a node has the requested metadata.
pub(crate) fn has_meta(asked: &Asked, node: &str, known: &Snapshot) -> bool {
    asked.all("node-meta").all(|wanted| {
        let (name, value) = wanted.split_once(':').unwrap_or((wanted, ""));
        let meta = known.machines.get(node).and_then(|machine| machine.more.get("Meta"));
        meta.is_some_and(|meta| meta[name] == value)
    })
}

async fn service(
    state: State,
    visitor: HttpPeer,
    caller: Caller,
    Path(service): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let only_passing = flag(&asked, "passing")?;
    let entry = |program: &Program, known: &Snapshot| {
        if only_passing && program.health != Status::Passing {
            return Vec::new();
        }
        let mut checks = node_checks(node_of(program), &program.machine(), known);
        checks.extend(program_checks(program));
        let at = node(node_of(program), known, visitor.local.ip());
        vec![json!({"Node": at, "Service": agent_service(program), "Checks": checks})]
    };
    answer_for_service(&state, (&asked, &caller), &service, entry).await
}

async fn checks(
    state: State,
    caller: Caller,
    Path(service): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    answer_for_service(&state, (&asked, &caller), &service, |program, _| program_checks(program).collect())
        .await
}

/// The checks of the nodes that `is_meant` accepts, and of their services.
fn checks_at(asked: &Asked, known: &Snapshot, is_meant: impl Fn(&str) -> bool) -> Vec<Value> {
    if is_for_peer(asked) {
        return Vec::new();
    }
    let of_nodes = nodes(known).filter(|node| is_meant(node)).flat_map(|node| node_checks(node, node, known));
    let programs = known.programs.iter().filter(|program| is_meant(node_of(program)));
    of_nodes.chain(programs.flat_map(program_checks)).collect()
}

async fn status(
    state: State,
    caller: Caller,
    Path(status): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    if !matches!(status.as_str(), "any" | "passing" | "warning" | "critical" | "unknown" | "maintenance") {
        return Err(Refusal::bad_request(format!("no state of a check: {status}")));
    }
    let tell = |known: &Snapshot| {
        let mut rows = checks_at(&asked, known, |node| has_meta(&asked, node, known));
        rows.retain(|check| status == "any" || check["Status"] == status.as_str());
        if let Some(near) = near(&asked, &caller) {
            rows.sort_by_key(|check| check["Node"] != near);
        }
        Ok(json!(filtered(&asked, rows.into_iter())?))
    };
    state.answer(&asked, Of::All, tell).await
}

async fn of_node(
    state: State,
    caller: Caller,
    Path(name): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let tell = |known: &Snapshot| {
        let name = node_named(known, &name);
        let mut rows = checks_at(&asked, known, |node| Some(node) == name);
        // To each caller, the agent's node is its own machine.
        if name == Some(NODE) && caller.node != NODE && !is_for_peer(&asked) {
            rows.extend(machine_checks(NODE, &caller.node, known));
        }
        Ok(json!(filtered(&asked, rows.into_iter())?))
    };
    state.answer(&asked, Of::All, tell).await
}
