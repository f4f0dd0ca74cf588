//! A Redis-compatible listener whose data is in the cluster: acknowledged writes are on a quorum's disks, and any node
//! serves all keys.
//!
//! ```text
//!   connection ──▶ request ──▶ session ──▶ engine ──▶ commands (strings, lists, …) ──▶ view ──▶ store: the cluster's keys
//! ```
//! Commands are plain functions of a view: they see the data that was read and record their changes. The engine fetches what
//! they need and commits the changes.

mod bitfield;
mod blocking;
mod change_feed;
mod channels;
mod client_command;
mod clients;
mod collections;
mod command_table;
mod compat;
mod consumer_groups;
mod context;
#[cfg(test)]
mod cost_tests;
mod deadline;
mod disconnect;
mod dispatch;
mod engine;
mod error;
mod footprint;
mod gc_marker;
mod hashes;
mod head;
mod key_layout;
mod keys;
mod keyspace;
mod lane;
mod lane_router;
mod lane_tasks;
mod listener;
mod lists;
mod member_key;
mod memory;
mod multi;
mod node;
mod outage;
mod pipeline;
mod placeholder;
mod read_cache;
mod reply;
mod request;
mod reservation;
mod restore;
mod sample;
mod scan;
mod script;
mod script_context;
mod script_host;
mod script_keys;
mod scripts;
mod server_commands;
mod session;
mod sets;
mod size;
mod sort;
mod sorted_sets;
mod store;
mod streams;
mod strings;
mod subscriptions;
mod sweep;
mod unit;
mod view;
mod waiters;
mod watch;
mod watch_condition;
mod zset_layout;
mod zset_ranges;

pub use collections::{InProcessRedisClient, KeyWatcher, build_command, reply_to_problem};
pub use reply::Reply;
pub use restore::redis_key_of_head;
pub use service_recipes::now_ms;

use maud::html;
use node::RedisNodeState;
use service_host::{
    ConsolePage, ConsolePageRequest, Failure, Host, Listener, ListenerSettings, Markup, Parts, RestorePlan,
    Right, Service, Settings,
};
use std::sync::Arc;

#[doc(hidden)]
pub use compat::*;

/// Creates the service for the binary's catalog.
pub fn service() -> impl Service {
    RedisService
}

/// The Redis service.
#[derive(Clone, Copy, Debug)]
pub struct RedisService;

impl Service for RedisService {
    fn name(&self) -> &'static str {
        "redis"
    }

    fn description(&self) -> &'static str {
        "Serves Redis clients. `message_bytes_max` bounds a whole command; `message_timeout_ms` also bounds the \
         time until a valid AUTH where tokens are required."
    }

    fn required_services(&self) -> &'static [&'static str] {
        &["bus"]
    }

    fn settings(&self) -> Settings {
        let settings = Settings::listening("127.0.0.1:6379");
        // Clients keep connections for hours, and send values of a MiB.
        let doors = settings.doors.map(|doors| ListenerSettings {
            connections_max: 10_000,
            message_bytes_max: 8 << 20,
            idle_timeout_ms: 24 * 3_600_000,
            ..doors
        });
        Settings { doors, ..settings }
    }

    fn restore_plan(&self) -> Option<Box<dyn RestorePlan>> {
        Some(Box::new(restore::RedisRestorePlan { name: self.name() }))
    }

    fn parts(&self, host: &Host) -> Parts {
        let node = Arc::new(RedisNodeState::new(host));
        server_commands::register_script_commands(&node);
        let writes = node.engine.writer_task();
        let listener = Listener::tcp("redis", Right::Write, move |_, connection| {
            listener::serve_connection(node.clone(), connection)
        })
        .asking_itself();
        Parts::new()
            .routes(client_command::peer_query_routes().serve_while_cut_off())
            .listener(listener)
            .task(writes)
            .task(sweep::sweep_task(keys::DATABASES))
            .page(ConsolePage::new("Redis", render_console_page))
    }
}

/// `/redis` in the console.
async fn render_console_page(_host: Host, _request: ConsolePageRequest) -> Result<Markup, Failure> {
    Ok(html! {
        p { "Redis' clients are served here: " code { "redis-cli -p 6379" } "." }
    })
}
