//! etcd's v3 API on a [tree](client::tree): gRPC, and the JSON gateway on the same port.
//!
//! ```text
//!   grpc ────┐                        ┌─▶ kv, lease, election, cluster ─▶ tree
//!            ├─▶ Exchange ─▶ methods ─┤                                    │ one feed for each node
//!   gateway ─┘                        └─▶ watch ◀── Subscription ◀── WatchHub
//! ```
//!
//! A node keeps nothing but its clients' watchers, so any node serves any request. The manual's page on etcd lists the differences.

mod auth;
mod authority;
mod cluster;
mod command;
mod cut_off;
mod election;
mod endpoint;
mod exchange;
mod export;
mod framing;
#[cfg(any(debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod gateway;
mod grpc;
mod health;
mod import;
mod json;
mod kv;
mod lease;
mod messages;
mod methods;
mod metrics;
mod monitoring_state;
mod page;
mod pages;
mod probes;
mod settings;
mod shared_calls;
mod shared_queues;
mod status;
mod streamed_message;
#[cfg(test)]
mod tests;
mod turns;
mod watch;

use endpoint::EtcdEndpoint;
use service_cli::{CliCommand, CommandHelpGroup};
use service_host::{
    ConnectHint, CustomSetting, DataKind, Host, Listener, Parts, Right, Service, Settings, Task, with_state,
};
use settings::{EVENTS_PORT, MAIN_PORT};
use std::sync::Arc;

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    Etcd
}

struct Etcd;

impl Service for Etcd {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn description(&self) -> &'static str {
        "Serves etcd's v3 API on the tree `etcd`. With events=host:port in `listen`, a second port serves the tree `etcd-events`."
    }

    fn required_services(&self) -> &'static [&'static str] {
        &["trees"]
    }

    fn settings(&self) -> Settings {
        Settings::listening("127.0.0.1:2379")
    }

    fn custom_settings(&self) -> Vec<CustomSetting> {
        settings::ALL.into()
    }

    fn data_kinds(&self) -> Vec<Box<dyn DataKind>> {
        vec![Box::new(auth::data_kind::EtcdUserData)]
    }

    fn commands(&self) -> Vec<CliCommand> {
        vec![CliCommand::new(
            "etcd",
            CommandHelpGroup::Services,
            "Move from etcd, or back to it",
            command::run,
        )]
    }

    fn connect_hints(&self) -> Vec<ConnectHint> {
        vec![ConnectHint::for_listener(MAIN_PORT.listener, "etcd", |at| {
            format!(r#"{} -d '{{"key":"Zm9v"}}'"#, at.curl("/v3/kv/range"))
        })]
    }

    fn parts(&self, host: &Host) -> Parts {
        let metrics = tree_watches::WatchMetrics::register(host);
        let mut parts = Parts::new().routes(page::routes(&metrics)).page(page::console_page());
        for port in
            [MAIN_PORT].into_iter().chain(host.names_door(EVENTS_PORT.listener).then_some(EVENTS_PORT))
        {
            let endpoint = Arc::new(EtcdEndpoint::new(host, port, metrics.clone()));
            let background = with_state(&endpoint, async |endpoint, _| {
                tokio::join!(endpoint.hub.run_feed(), cluster::advertise(&endpoint));
                Ok(())
            });
            let listener =
                Listener::self_authenticating_http(port.listener, Right::Read, gateway::routes(&endpoint))
                    .keep_port_open_when_cut_off()
                    .with_http2(endpoint.client_authority.clone(), move |_, connection| {
                        grpc::connection::serve(endpoint.clone(), connection)
                    });
            parts =
                parts.listener(listener).task(Task::on_every_node(port.tree, background).survive_pauses());
        }
        parts
    }
}
