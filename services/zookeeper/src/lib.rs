//! ZooKeeper's client protocol on a [tree](client::tree), whose state machine knows [znodes and sessions](trees::znodes).
//!
//! ```text
//!   FramedSocket ─▶ connection ─┬─▶ writes ─▶ one command for a run of writes ─▶ tree
//!        ▲                      ├─▶ reads ──▶ one query for a run of reads ────▶ this node's replica
//!        │                      └─▶ session, credentials
//!        └── events up to a reply's zxid, then the reply ◀── WatchSet ◀── the node's EventHub
//! ```
//!
//! A connection does one of these at a time, so its requests take effect in order, and its zxids never go back. A node keeps nothing
//! but its clients' watches, which they set again after a reconnect. The manual's page on ZooKeeper lists the differences.

mod census;
mod connection;
mod credentials;
mod endpoint;
mod event_hub;
mod event_log;
mod four_letter_words;
#[cfg(any(debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod import;
mod link;
mod listing;
mod login_proof;
mod operations;
mod page;
mod refusals;
mod renewal_budget;
mod revocations;
mod sasl;
mod session;
mod session_clients;
mod settings;
mod socket;
mod statistics;
#[cfg(test)]
mod tests;
mod token_digests;
mod watch_table;
mod watches;
mod znode_reader;

use endpoint::ZooKeeperEndpoint;
use service_cli::{CliCommand, CommandHelpGroup};
use service_host::{
    ConnectHint, CustomSetting, Host, Listener, ListenerSettings, Parts, Right, Service, Settings, Task,
    with_state,
};
use std::sync::Arc;

const LISTENER: &str = "clients";

/// A second port for clients without TLS, which opens only if `listen` names it.
const PLAIN_LISTENER: &str = "plain";

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    ZooKeeper
}

struct ZooKeeper;

impl Service for ZooKeeper {
    fn name(&self) -> &'static str {
        "zookeeper"
    }

    fn description(&self) -> &'static str {
        "Serves ZooKeeper's client protocol on the tree `zookeeper`."
    }

    fn required_services(&self) -> &'static [&'static str] {
        &["trees"]
    }

    fn settings(&self) -> Settings {
        let settings = Settings::listening("127.0.0.1:2181");
        let doors = settings.doors.map(|doors| ListenerSettings {
            connections_max: 10_000,
            message_bytes_max: zookeeper_wire::REQUEST_BYTES_MAX,
            ..doors
        });
        Settings { doors, ..settings }
    }

    fn custom_settings(&self) -> Vec<CustomSetting> {
        settings::ALL.into()
    }

    fn commands(&self) -> Vec<CliCommand> {
        vec![CliCommand::new(
            "zookeeper",
            CommandHelpGroup::Services,
            "Import a running ZooKeeper",
            import::run,
        )]
    }

    fn connect_hints(&self) -> Vec<ConnectHint> {
        vec![ConnectHint::for_listener(LISTENER, "ZooKeeper", |at| at.send_line("srvr"))]
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn parts(&self, host: &Host) -> Parts {
        let endpoint = Arc::new(ZooKeeperEndpoint::new(host));
        let feed = with_state(&endpoint, async |endpoint, _| {
            tokio::join!(endpoint.hub.run_feed(), endpoint.keep_time_cached());
            Ok(())
        });
        let revocations = with_state(&endpoint, async |endpoint, _| {
            endpoint.revocations.run(&endpoint.tree).await;
            Ok(())
        });
        let listener = |name: &'static str| {
            let endpoint = endpoint.clone();
            Listener::tcp(name, Right::Read, move |_, socket| connection::serve(endpoint.clone(), socket))
                .asking_itself()
        };
        let mut parts = Parts::new().listener(listener(LISTENER));
        if host.names_door(PLAIN_LISTENER) {
            parts = parts.listener(listener(PLAIN_LISTENER));
        }
        parts
            .task(Task::on_every_node("revocations", revocations).survive_pauses())
            .task(Task::on_every_node("watches", feed).survive_pauses())
            .routes(session_clients::routes())
            .page(page::console_page())
    }
}
