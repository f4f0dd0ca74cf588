//! What programs ask of Consul, by its own HTTP paths at a door of their own: the registry, keys, and sessions that lock them.
//!
//! ```text
//!   /v1/agent  /v1/catalog  /v1/health ──▶ the registry, the same that /v1/registry and the DNS show
//!   /v1/kv  /v1/session                ──▶ keys in the space consul, all in one shard: they have one order, as there
//! ```
//! There is no agent beside each program: every node answers for one agent called `flotilla`, which lives as long as the cluster.
//! What is asked and answered follows Consul's API documentation, version 1.21; ACLs, several datacenters and the service mesh
//! are not there, and say so.

mod agent;
mod answer;
mod asked;
mod catalog;
mod entry;
mod fields;
mod filter;
mod health;
mod kv;
mod place;
mod rows;
mod session_checks;
mod sessions;
mod state;
mod status;
mod sweeper;
mod waiters;

use axum::Router;
use axum::response::IntoResponse;
use axum::routing::any;
use service_host::{Door, Host, Parts, Right, Service, Settings, Task};
use state::State;

/// How long a connection may be silent, in ms: longer than callers wait for news.
const IDLE_MS_MAX: u64 = 900_000;

/// The service, which `flotilla/src/services.rs` lists.
#[derive(Clone, Copy, Debug)]
pub struct Consul;

impl Service for Consul {
    fn name(&self) -> &'static str {
        "consul"
    }

    fn settings(&self) -> Settings {
        let mut settings = Settings::listening("127.0.0.1:8500");
        if let Some(doors) = &mut settings.doors {
            doors.idle_timeout_ms = IDLE_MS_MAX;
        }
        settings
    }

    fn parts(&self, host: &Host) -> Parts {
        let state = State::new(host);
        let follow = {
            let state = state.clone();
            move |_| {
                let state = state.clone();
                async move { Err(state.follow().await.into()) }
            }
        };
        let sweep = {
            let state = state.clone();
            move |_| {
                let state = state.clone();
                async move { Ok(sweeper::sweep(&state).await.map_err(|refusal| refusal.to_string())?) }
            }
        };
        let watch = {
            let state = state.clone();
            move |_| {
                let state = state.clone();
                async move { Ok(state.waiters.follow(&state.keys()).await?) }
            }
        };
        Parts::new()
            .task(Task::on_every_node("follow", follow))
            // The watch resumes from its token and decides nothing; a restart would wake every blocking query.
            .task(Task::on_every_node("watch", watch).surviving_pauses())
            .task(Task::on_one_node("sessions", sweep))
            .door(Door::http("http", Right::Write, router(state)))
    }
}

fn router(state: State) -> Router {
    let unknown = any(async || answer::Refusal::unknown_path().into_response());
    Router::new()
        .merge(agent::routes())
        .merge(catalog::routes())
        .merge(health::routes())
        .merge(kv::routes())
        .merge(sessions::routes())
        .merge(status::routes())
        .fallback_service(unknown)
        .with_state(state)
}
