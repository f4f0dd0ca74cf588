//! The reads of `/v1/catalog`: nodes and the services on them.

use crate::answer::{Indexed, Refusal};
use crate::asked::Asked;
use crate::caller::Caller;
use crate::health::{answer_for_service, filtered, has_meta, is_asked_for, is_for_peer, near, nobody};
use crate::rows::{DATACENTER, agent_service, by_id, catalog_service, node, node_named, node_of, nodes};
use crate::state::{Of, State};
use axum::Json;
use axum::extract::Path;
use serde_json::{Value, json};
use service_host::{HttpPeer, ListenerRoutes};
use service_registry::{Program, Snapshot};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(crate) fn routes() -> ListenerRoutes<State> {
    ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/catalog")
        .route("GET /v1/catalog/datacenters", async || Json([DATACENTER]), "List the one datacenter")
        .route("GET /v1/catalog/nodes", all_nodes, "List the nodes")
        .route("GET /v1/catalog/services", services, "List the services")
        .route("GET /v1/catalog/service/{*service}", service, "List a service's instances")
        .route("GET /v1/catalog/connect/{*service}", nobody, "Always empty: there is no service mesh")
        .route("GET /v1/catalog/node/{*node}", of_node, "Read a node's services, by ID")
        .route("GET /v1/catalog/node-services/{*node}", services_of_node, "List a node's services")
}

async fn all_nodes(
    state: State,
    visitor: HttpPeer,
    caller: Caller,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let tell = |known: &Snapshot| {
        let mut names: Vec<&str> =
            nodes(known).filter(|name| has_meta(&asked, name, known) && !is_for_peer(&asked)).collect();
        names.sort_by_key(|name| near(&asked, &caller) != Some(name));
        Ok(json!(filtered(&asked, names.into_iter().map(|name| node(name, known, visitor.local.ip())))?))
    };
    state.answer(&asked, Of::All, tell).await
}

/// Lists every service with its tags, including the `consul` service of Consul's own servers.
async fn services(state: State, visitor: HttpPeer, asked: Asked) -> Result<Indexed, Refusal> {
    let tell = |known: &Snapshot| {
        let programs = known.programs.iter().filter(|program| is_asked_for(&asked, program, known));
        let rows = programs.map(|program| catalog_service(program, known, visitor.local.ip()));
        let mut services = BTreeMap::<String, BTreeSet<String>>::new();
        if asked.get("filter").is_none_or(str::is_empty)
            && asked.get("node-meta").is_none()
            && !is_for_peer(&asked)
        {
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

async fn service(
    state: State,
    visitor: HttpPeer,
    caller: Caller,
    Path(service): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let row = |program: &Program, known: &Snapshot| vec![catalog_service(program, known, visitor.local.ip())];
    answer_for_service(&state, (&asked, &caller), &service, row).await
}

/// A node and its services; `None` if the node is unknown.
fn shown(
    asked: &Asked,
    name: &str,
    known: &Snapshot,
    here: IpAddr,
) -> Result<Option<(Value, Vec<Value>)>, Refusal> {
    let Some(name) = node_named(known, name).filter(|_| !is_for_peer(asked)) else { return Ok(None) };
    let programs = known.programs.iter().filter(|program| node_of(program) == name).map(agent_service);
    Ok(Some((node(name, known, here), filtered(asked, programs)?)))
}

async fn of_node(
    state: State,
    visitor: HttpPeer,
    Path(name): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let tell = |known: &Snapshot| {
        let shown = shown(&asked, &name, known, visitor.local.ip())?;
        Ok(shown
            .map_or(Value::Null, |(node, services)| json!({"Node": node, "Services": by_id("ID", services)})))
    };
    state.answer(&asked, Of::All, tell).await
}

async fn services_of_node(
    state: State,
    visitor: HttpPeer,
    Path(name): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let tell = |known: &Snapshot| {
        let shown = shown(&asked, &name, known, visitor.local.ip())?;
        let (node, services) = shown.unzip();
        Ok(json!({"Node": node, "Services": services}))
    };
    state.answer(&asked, Of::All, tell).await
}
