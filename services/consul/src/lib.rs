//! Consul's HTTP API on its own listener: the registry, keys, and sessions that lock keys.
//!
//! ```text
//!   /v1/agent  /v1/catalog  /v1/health ──▶ the registry, the same that /v1/registry and the DNS show
//!   /v1/kv  /v1/txn  /v1/session       ──▶ keys in the space consul, all in one shard: they have one order, as there
//! ```
//! There are no per-machine agents: every node serves one agent called `flotilla`, which lives as long as the cluster.
//! Requests and responses follow Consul's API documentation, version 1.21. ACLs, multiple datacenters and the service mesh
//! are not supported, and their routes say so.

mod agent;
mod agent_checks;
mod agent_lookup;
mod agent_services;
mod caller;
mod catalog;
mod catalog_writes;
mod check_definition;
mod check_owner;
mod common_params;
mod cut_off;
mod filter;
mod health;
mod json_fields;
mod kv;
mod kv_draft;
mod kv_entry;
mod kv_ops;
mod kv_read;
mod listing;
mod locks;
mod permission;
mod query;
mod response;
mod restore;
mod retry_queues;
mod rows;
mod service_definition;
mod session_checks;
mod session_record;
mod session_request;
mod sessions;
mod state;
mod status;
mod sweeper;
mod txn;

use axum::http::Uri;
use axum::middleware::from_fn_with_state;
use axum::routing::any;
use service_host::dataset::PlainSpace;
use service_host::{
    ConnectHint, Host, Listener, ListenerRoutes, Parts, Right, Service, Settings, Task, with_state,
};
use state::ConsulApiState;

/// The idle timeout of a connection, in ms: longer than a blocking query can wait.
const IDLE_MS_MAX: u64 = 900_000;

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    Consul
}

/// The Consul-compatible API service.
#[derive(Clone, Copy, Debug)]
pub struct Consul;

impl Service for Consul {
    fn name(&self) -> &'static str {
        "consul"
    }

    fn description(&self) -> &'static str {
        "Serves Consul's HTTP API for the registry, keys and sessions. Keep `idle_timeout_ms` above the wait of \
         blocking queries."
    }

    fn required_services(&self) -> &'static [&'static str] {
        &[service_registry_engine::SPACE]
    }

    fn settings(&self) -> Settings {
        let mut settings = Settings::listening("127.0.0.1:8500");
        if let Some(listener_settings) = &mut settings.doors {
            listener_settings.idle_timeout_ms = IDLE_MS_MAX;
        }
        settings
    }

    fn connect_hints(&self) -> Vec<ConnectHint> {
        vec![ConnectHint::for_listener("http", "Consul", |at| at.curl("/v1/catalog/services"))]
    }

    fn plain_space(&self) -> Option<PlainSpace> {
        Some(restore::plain_space(self.name()))
    }

    fn parts(&self, host: &Host) -> Parts {
        let state = ConsulApiState::new(host);
        let follow = with_state(&state, async |state, _| Err(state.follow_registry().await.into()));
        let sweep = with_state(&state, async |state, _| {
            Ok(sweeper::sweep_sessions(&state).await.map_err(|refusal| refusal.to_string())?)
        });
        let watch = with_state(&state, async |state, _| Err(state.wake_blocking_queries().await.into()));
        Parts::new()
            .task(Task::on_every_node("follow", follow))
            // The watch resumes from its token and decides nothing; a restart would wake every blocking query.
            .task(Task::on_every_node("watch", watch).survive_pauses())
            .task(Task::on_one_node("sessions", sweep))
            .listener(Listener::documented_http("http", Right::Write, routes(state)).serve_while_cut_off())
    }
}

fn routes(state: ConsulApiState) -> ListenerRoutes<()> {
    let unknown = any(async |uri: Uri| response::ConsulApiError::unknown_path(uri.path()));
    agent::routes()
        .merge(agent_checks::routes())
        .merge(agent_services::routes())
        .merge(catalog::routes())
        .merge(catalog_writes::routes())
        .merge(health::routes())
        .merge(kv::routes())
        .merge(sessions::routes())
        .merge(status::routes())
        .merge(txn::routes())
        .map_router(|router| {
            router
                .layer(from_fn_with_state(state.clone(), common_params::apply_common_params))
                .layer(from_fn_with_state(state.host.clone(), cut_off::answer_while_cut_off))
                .fallback_service(unknown)
                .with_state(state)
        })
}
