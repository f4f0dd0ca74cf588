//! `/v1/health`: the health of service instances and nodes.

use crate::caller::CallerMachine;
use crate::kv_read::WHOLE_LISTING_DIVISOR;
use crate::query::ConsulQueryParams;
use crate::response::{BlockingQueryResponse, ConsulApiError};
use crate::rows::{
    NODE, agent_service_row, consul_node_name, find_node_name, instance_check_rows, machine_check_rows,
    node_check_rows, node_names, node_row,
};
use crate::state::{ConsulApiState, RegistryQueryScope};
use axum::extract::Path;
use axum::http::StatusCode;
use client::{Code, Error};
use common::sort::SortIndirect;
use serde_json::{Value, json};
use service_host::{HttpPeer, ListenerRoutes, count_scans};
use service_registry_engine::{HealthStatus, InstanceWithHealth, RegistrySnapshot};
use std::sync::{Mutex, PoisonError};

pub(crate) fn routes() -> ListenerRoutes<ConsulApiState> {
    ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/health")
        .route("GET /v1/health/service/{*service}", service_health, "List instances with their checks")
        .route("GET /v1/health/connect/{*service}", empty_mesh_list, "Always empty: there is no service mesh")
        .route("GET /v1/health/ingress/{*service}", empty_mesh_list, "Always empty: there are no gateways")
        .route("GET /v1/health/checks/{*service}", list_service_checks, "List a service's checks")
        .route("GET /v1/health/state/{status}", list_checks_in_state, "List the checks in a state")
        .route("GET /v1/health/node/{*node}", list_node_checks, "List a node's checks")
}

/// Always an empty list: there is no service mesh.
pub(crate) async fn empty_mesh_list(
    state: ConsulApiState,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    params.filter_expression()?;
    state
        .query_registry(&params, RegistryQueryScope::Service("connect"), None, &|_, _| Vec::new(), &|_| {
            Ok(json!([]))
        })
        .await
}

/// The rows that match the request's filter.
pub(crate) fn filter_rows(
    params: &ConsulQueryParams,
    rows: impl Iterator<Item = Value>,
) -> Result<Vec<Value>, ConsulApiError> {
    let filter = params.filter_expression()?;
    let mut wanted = Vec::new();
    for row in rows {
        let is_wanted = filter.as_ref().map_or(Ok(true), |filter| filter.evaluate(&row));
        if is_wanted.map_err(ConsulApiError::bad_request)? {
            wanted.push(row);
        }
    }
    Ok(wanted)
}

/// A boolean parameter, spelled as Go reads it. Without a value it is true.
pub(crate) fn parse_bool_param(params: &ConsulQueryParams, name: &str) -> Result<bool, ConsulApiError> {
    match params.get(name) {
        Some("" | "1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(true),
        None | Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(false),
        Some(value) => Err(ConsulApiError::bad_request(format!("Invalid value for {name}: {value:?}"))),
    }
}

/// Whether the request is about a peered cluster. There is none, so its lists are empty, as in Consul.
pub(crate) fn is_for_peer(params: &ConsulQueryParams) -> bool {
    params.get("peer").is_some_and(|peer| !peer.is_empty())
}

/// The node that `near` names. No round-trip times are measured, so its rows come first and the others keep their order.
pub(crate) fn near_node<'a>(params: &'a ConsulQueryParams, caller: &'a CallerMachine) -> Option<&'a str> {
    params.get("near").map(|near| if matches!(near, "_agent" | "_ip") { &caller.node } else { near })
}

/// Responds with `rows_of` for each instance of `service` that the request's parameters select. As in Consul, the name is
/// case-insensitive.
pub(crate) async fn query_service_instances(
    state: &ConsulApiState,
    (params, caller): (&ConsulQueryParams, &CallerMachine),
    service: &str,
    rows_of: impl Fn(&InstanceWithHealth, &RegistrySnapshot) -> Vec<Value> + Send + Sync + 'static,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    let has_other_spelling = state.catalogue.service_spellings(service).iter().any(|name| name != service);
    let (of, name) = (
        if has_other_spelling { RegistryQueryScope::All } else { RegistryQueryScope::Service(service) },
        service.to_lowercase(),
    );
    let (waits, near) = (params.blocking_query()?, near_node(params, caller));
    let (own_params, own_near) = (params.clone(), near.map(str::to_owned));
    let encode = move |known: &RegistrySnapshot, bytes_max: usize| {
        let params = &own_params;
        let named = known.programs.iter().filter(|program| program.instance.service.to_lowercase() == name);
        let mut programs: Vec<&InstanceWithHealth> =
            named.filter(|program| matches_query(params, program, known)).collect();
        if let Some(near) = own_near.as_deref() {
            programs.sort_by_cached_key(|program| {
                (program.machine_name() != near, consul_node_name(program) != near)
            });
        }
        encode_rows(params, &mut programs.into_iter().flat_map(|program| rows_of(program, known)), bytes_max)
    };
    let bytes_max = state.host.memory().capacity() / WHOLE_LISTING_DIVISOR;
    match state.query_encoded(params, of, near, None, &|known| encode(known, bytes_max)).await {
        Err(error) if error.is_too_large() => {}
        whole => return whole,
    }
    params.filter_expression()?;
    let encode_page =
        move |page: RegistrySnapshot| encode(&page, usize::MAX).map_err(|error| page_error(&error));
    let index = state.wait_for_stream_index(waits).await;
    Ok(state.stream_rows(index, (!has_other_spelling).then_some(service), Box::new(encode_page)))
}

fn page_error(error: &ConsulApiError) -> Error {
    Error::Rejected { code: Code::BadRequest, message: error.to_string() }
}

/// One instance is enough to show that its node exists.
pub(crate) fn group_by_node(program: &InstanceWithHealth, _: &RegistrySnapshot) -> Vec<String> {
    vec![consul_node_name(program).to_owned()]
}

/// A group of its own for each instance on `node`, and none for others.
pub(crate) fn instance_on_node(program: &InstanceWithHealth, node: &str) -> Vec<String> {
    let name = || format!("{:?}", (&program.instance.service, &program.instance.instance));
    Vec::from_iter(consul_node_name(program).eq_ignore_ascii_case(node).then(name))
}

/// The rows that match the request's filter, as an array of up to `bytes_max`. Only one at a time exists as a tree.
fn encode_rows(
    params: &ConsulQueryParams,
    rows: &mut dyn Iterator<Item = Value>,
    bytes_max: usize,
) -> Result<String, ConsulApiError> {
    let (filter, mut json) = (params.filter_expression()?, String::from("["));
    for row in rows {
        let is_wanted = filter.as_ref().map_or(Ok(true), |filter| filter.evaluate(&row));
        if is_wanted.map_err(ConsulApiError::bad_request)? {
            if json.len() > 1 {
                json.push(',');
            }
            json.push_str(&row.to_string());
        }
        if json.len() > bytes_max {
            return Err(ConsulApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "the listing must be streamed"));
        }
    }
    json.push(']');
    Ok(json)
}

/// Whether an instance has all requested tags and node metadata, and the request is for this cluster.
pub(crate) fn matches_query(
    params: &ConsulQueryParams,
    program: &InstanceWithHealth,
    known: &RegistrySnapshot,
) -> bool {
    let tags = &program.instance.registration.tags;
    let has_tag = |wanted: &str| tags.iter().any(|tag| tag.to_lowercase() == wanted.to_lowercase());
    params.get_all("tag").filter(|tag| !tag.is_empty()).all(has_tag)
        && matches_node_meta(params, consul_node_name(program), known)
        && !is_for_peer(params)
}

/// Whether a node has the requested metadata.
pub(crate) fn matches_node_meta(params: &ConsulQueryParams, node: &str, known: &RegistrySnapshot) -> bool {
    params.get_all("node-meta").all(|wanted| {
        let (name, value) = wanted.split_once(':').unwrap_or((wanted, ""));
        let meta = known.machines.get(node).and_then(|machine| machine.more.get("Meta"));
        meta.is_some_and(|meta| meta[name] == value)
    })
}

async fn service_health(
    state: ConsulApiState,
    visitor: HttpPeer,
    caller: CallerMachine,
    Path(service): Path<String>,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    let only_passing = parse_bool_param(&params, "passing")?;
    let entry = move |program: &InstanceWithHealth, known: &RegistrySnapshot| {
        if only_passing && program.health != HealthStatus::Passing {
            return Vec::new();
        }
        let mut checks = node_check_rows(consul_node_name(program), &program.machine_name(), known);
        checks.extend(instance_check_rows(program));
        let at = node_row(consul_node_name(program), known, visitor.local.ip());
        vec![json!({"Node": at, "Service": agent_service_row(program), "Checks": checks})]
    };
    query_service_instances(&state, (&params, &caller), &service, entry).await
}

async fn list_service_checks(
    state: ConsulApiState,
    caller: CallerMachine,
    Path(service): Path<String>,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    query_service_instances(&state, (&params, &caller), &service, |program, _| {
        instance_check_rows(program).collect()
    })
    .await
}

/// The checks of the nodes that `is_meant` accepts, and of their services.
fn checks_on_nodes(
    params: &ConsulQueryParams,
    known: &RegistrySnapshot,
    is_meant: impl Fn(&str) -> bool,
) -> Vec<Value> {
    if is_for_peer(params) {
        return Vec::new();
    }
    let of_nodes =
        node_names(known).filter(|node| is_meant(node)).flat_map(|node| node_check_rows(node, node, known));
    let programs = known.programs.iter().filter(|program| is_meant(consul_node_name(program)));
    of_nodes.chain(programs.flat_map(instance_check_rows)).collect()
}

async fn list_checks_in_state(
    state: ConsulApiState,
    caller: CallerMachine,
    Path(status): Path<String>,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    if !matches!(status.as_str(), "any" | "passing" | "warning" | "critical" | "unknown" | "maintenance") {
        return Err(ConsulApiError::bad_request(format!("unknown check state: {status}")));
    }
    let build_response = |known: &RegistrySnapshot| {
        let mut rows = checks_on_nodes(&params, known, |node| matches_node_meta(&params, node, known));
        rows.retain(|check| status == "any" || check["Status"] == status.as_str());
        if let Some(near) = near_node(&params, &caller) {
            rows.sort_indirect_by_key(|check| check["Node"] != near);
        }
        encode_rows(&params, &mut rows.into_iter(), usize::MAX)
    };
    match state
        .query_encoded(&params, RegistryQueryScope::All, near_node(&params, &caller), None, &build_response)
        .await
    {
        Err(error) if error.is_too_large() => {}
        whole => return whole,
    }
    stream_checks_in_state(&state, params, status).await
}

/// The nodes' own checks go with the first page.
async fn stream_checks_in_state(
    state: &ConsulApiState,
    params: ConsulQueryParams,
    status: String,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    params.filter_expression()?;
    let waits = params.blocking_query()?;
    let index = state.wait_for_stream_index(waits).await;
    let (nodes, memory) = count_scans(&state.reads, state.read_representatives(&group_by_node)).await;
    let unsent_nodes = Mutex::new(Some((nodes?, memory)));
    let encode_page = move |page: RegistrySnapshot| {
        let is_meant = |node: &str, known: &RegistrySnapshot| {
            matches_node_meta(&params, node, known) && !is_for_peer(&params)
        };
        let mut rows = Vec::new();
        if let Some((nodes, _memory)) = unsent_nodes.lock().unwrap_or_else(PoisonError::into_inner).take() {
            let names = node_names(&nodes).filter(|node| is_meant(node, &nodes));
            rows.extend(names.flat_map(|node| node_check_rows(node, node, &nodes)));
        }
        let programs = page.programs.iter().filter(|program| is_meant(consul_node_name(program), &page));
        rows.extend(programs.flat_map(instance_check_rows));
        rows.retain(|check| status == "any" || check["Status"] == status.as_str());
        encode_rows(&params, &mut rows.into_iter(), usize::MAX).map_err(|error| page_error(&error))
    };
    Ok(state.stream_rows(index, None, Box::new(encode_page)))
}

async fn list_node_checks(
    state: ConsulApiState,
    caller: CallerMachine,
    Path(name): Path<String>,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    let build_response = |known: &RegistrySnapshot| {
        let name = find_node_name(known, &name);
        let mut rows = checks_on_nodes(&params, known, |node| Some(node) == name);
        // To each caller, the agent's node is its own machine.
        if name == Some(NODE) && caller.node != NODE && !is_for_peer(&params) {
            rows.extend(machine_check_rows(NODE, &caller.node, known));
        }
        Ok(json!(filter_rows(&params, rows.into_iter())?))
    };
    let groups_of =
        |program: &InstanceWithHealth, known: &RegistrySnapshot| match instance_check_rows(program).count() {
            0 => group_by_node(program, known),
            _ => instance_on_node(program, &name),
        };
    state
        .query_registry(&params, RegistryQueryScope::All, Some(&caller.node), &groups_of, &build_response)
        .await
}
