//! The reads of `/v1/catalog`: nodes and the services on them.

use crate::answer::{Indexed, Refusal};
use crate::asked::Asked;
use crate::caller::Caller;
use crate::health::{answer_for_service, filtered, has_meta, is_asked_for, is_for_peer, near, nobody};
use crate::rows::{DATACENTER, agent_service, by_id, catalog_service, node, node_named, node_of, nodes};
use crate::state::{Of, State};
use axum::extract::{Extension, Path, State as Given};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};
use service_host::Visitor;
use service_registry::{Program, Snapshot};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(crate) fn routes() -> Router<State> {
    Router::new()
        .route("/v1/catalog/datacenters", get(async || Json([DATACENTER])))
        .route("/v1/catalog/nodes", get(all_nodes))
        .route("/v1/catalog/services", get(services))
        .route("/v1/catalog/service/{*service}", get(service))
        .route("/v1/catalog/connect/{*service}", get(nobody))
        .route("/v1/catalog/node/{*node}", get(of_node))
        .route("/v1/catalog/node-services/{*node}", get(services_of_node))
}

async fn all_nodes(
    Given(state): Given<State>,
    Extension(visitor): Extension<Visitor>,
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

/// Every service with its tags, and among them what Consul's own servers are.
async fn services(
    Given(state): Given<State>,
    Extension(visitor): Extension<Visitor>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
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
    Given(state): Given<State>,
    Extension(visitor): Extension<Visitor>,
    caller: Caller,
    Path(service): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    let row = |program: &Program, known: &Snapshot| vec![catalog_service(program, known, visitor.local.ip())];
    answer_for_service(&state, (&asked, &caller), &service, row).await
}

/// A node with what is there; nothing, where nobody has told of it.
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
        let (node, services) = shown.unzip();
        Ok(json!({"Node": node, "Services": services}))
    };
    state.answer(&asked, Of::All, tell).await
}
