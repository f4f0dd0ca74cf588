//! The reads of `/v1/catalog`: nodes and the services on them.

use crate::caller::CallerMachine;
use crate::health::{
    empty_mesh_list, filter_rows, group_by_node, instance_on_node, is_for_peer, matches_node_meta,
    matches_query, near_node, query_service_instances,
};
use crate::query::ConsulQueryParams;
use crate::response::{BlockingQueryResponse, ConsulApiError};
use crate::rows::{
    DATACENTER, agent_service_row, catalog_service_row, consul_node_name, find_node_name, index_rows_by,
    node_names, node_row,
};
use crate::state::{ConsulApiState, RegistryQueryScope};
use axum::Json;
use axum::extract::Path;
use common::sort::SortIndirect;
use serde_json::{Value, json};
use service_host::{HttpPeer, ListenerRoutes};
use service_registry_engine::{InstanceWithHealth, RegistrySnapshot};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(crate) fn routes() -> ListenerRoutes<ConsulApiState> {
    ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/catalog")
        .route("GET /v1/catalog/datacenters", async || Json([DATACENTER]), "List the one datacenter")
        .route("GET /v1/catalog/nodes", list_nodes, "List the nodes")
        .route("GET /v1/catalog/services", list_services, "List the services")
        .route("GET /v1/catalog/service/{*service}", list_service_instances, "List a service's instances")
        .route(
            "GET /v1/catalog/connect/{*service}",
            empty_mesh_list,
            "Always empty: there is no service mesh",
        )
        .route("GET /v1/catalog/node/{*node}", get_node, "Read a node's services, by ID")
        .route("GET /v1/catalog/node-services/{*node}", list_node_services, "List a node's services")
}

async fn list_nodes(
    state: ConsulApiState,
    visitor: HttpPeer,
    caller: CallerMachine,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    let build_response = |known: &RegistrySnapshot| {
        let mut names: Vec<&str> = node_names(known)
            .filter(|name| matches_node_meta(&params, name, known) && !is_for_peer(&params))
            .collect();
        names.sort_indirect_by_key(|name| near_node(&params, &caller) != Some(name));
        Ok(json!(filter_rows(
            &params,
            names.into_iter().map(|name| node_row(name, known, visitor.local.ip()))
        )?))
    };
    state
        .query_registry(
            &params,
            RegistryQueryScope::All,
            near_node(&params, &caller),
            &group_by_node,
            &build_response,
        )
        .await
}

/// Lists every service with its tags, including the `consul` service of Consul's own servers.
async fn list_services(
    state: ConsulApiState,
    visitor: HttpPeer,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    let build_response = |known: &RegistrySnapshot| {
        let programs = known.programs.iter().filter(|program| matches_query(&params, program, known));
        let rows = programs.map(|program| catalog_service_row(program, known, visitor.local.ip()));
        let mut services = BTreeMap::<String, BTreeSet<String>>::new();
        if params.get("filter").is_none_or(str::is_empty)
            && params.get("node-meta").is_none()
            && !is_for_peer(&params)
        {
            services.insert("consul".to_owned(), BTreeSet::new());
        }
        let filter = params.filter_expression()?;
        for row in rows {
            if let Some(filter) = &filter
                && !filter.evaluate(&row).map_err(ConsulApiError::bad_request)?
            {
                continue;
            }
            let name = row["ServiceName"].as_str().unwrap_or_default().to_owned();
            let tags = row["ServiceTags"].as_array().into_iter().flatten();
            services.entry(name).or_default().extend(tags.filter_map(Value::as_str).map(str::to_owned));
        }
        Ok(json!(services))
    };
    let group_by_tag = |program: &InstanceWithHealth, known: &RegistrySnapshot| {
        let row = catalog_service_row(program, known, visitor.local.ip());
        if !matches_query(&params, program, known)
            || filter_rows(&params, [row].into_iter()).is_ok_and(|rows| rows.is_empty())
        {
            return Vec::new();
        }
        let tags = program.instance.registration.tags.iter().map(Some).chain([None]);
        tags.map(|tag| format!("{:?}", (&program.instance.service, tag))).collect()
    };
    state.query_registry(&params, RegistryQueryScope::All, None, &group_by_tag, &build_response).await
}

async fn list_service_instances(
    state: ConsulApiState,
    visitor: HttpPeer,
    caller: CallerMachine,
    Path(service): Path<String>,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    let row = move |program: &InstanceWithHealth, known: &RegistrySnapshot| {
        vec![catalog_service_row(program, known, visitor.local.ip())]
    };
    query_service_instances(&state, (&params, &caller), &service, row).await
}

/// A node and its services; `None` if the node is unknown.
fn node_with_services(
    params: &ConsulQueryParams,
    name: &str,
    known: &RegistrySnapshot,
    here: IpAddr,
) -> Result<Option<(Value, Vec<Value>)>, ConsulApiError> {
    let Some(name) = find_node_name(known, name).filter(|_| !is_for_peer(params)) else { return Ok(None) };
    let programs =
        known.programs.iter().filter(|program| consul_node_name(program) == name).map(agent_service_row);
    Ok(Some((node_row(name, known, here), filter_rows(params, programs)?)))
}

async fn get_node(
    state: ConsulApiState,
    visitor: HttpPeer,
    Path(name): Path<String>,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    let build_response = |known: &RegistrySnapshot| {
        let shown = node_with_services(&params, &name, known, visitor.local.ip())?;
        Ok(shown.map_or(
            Value::Null,
            |(node, services)| json!({"Node": node, "Services": index_rows_by("ID", services)}),
        ))
    };
    state
        .query_registry(
            &params,
            RegistryQueryScope::All,
            None,
            &|program, _| instance_on_node(program, &name),
            &build_response,
        )
        .await
}

async fn list_node_services(
    state: ConsulApiState,
    visitor: HttpPeer,
    Path(name): Path<String>,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    let build_response = |known: &RegistrySnapshot| {
        let shown = node_with_services(&params, &name, known, visitor.local.ip())?;
        let (node, services) = shown.unzip();
        Ok(json!({"Node": node, "Services": services}))
    };
    state
        .query_registry(
            &params,
            RegistryQueryScope::All,
            None,
            &|program, _| instance_on_node(program, &name),
            &build_response,
        )
        .await
}
