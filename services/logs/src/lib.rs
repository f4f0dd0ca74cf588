//! Central logs over HTTP, in the console and on the command line.
//!
//! `service_lines` stores and searches the lines, which the service `syslog` also receives. This crate translates between
//! HTTP and that store, runs its maintenance, and adds flotilla's own log.
//!
//! ```text
//!   curl, Vector ──▶ push ──┬──▶ push_request ──▶ pushed_lines ──┐
//!   OTLP ──▶ push ──▶ otlp ─┤                                    │
//!   Loki's clients ──▶ loki ┘                                    ├──▶ service_lines
//!   this process's log ──▶ own_log ──────────────────────────────┘         │
//!   flotilla logs, curl ◀── search, overview ◀──┬── filter ◀───────────────┤
//!   the console ◀── page ◀──────────────────────┘                          │
//!   Grafana, logcli ◀── loki_api ◀── service_logql ◀───────────────────────┘
//! ```
//! A reader holds its own cursor, so any node can continue any search. docs/use/logs/README.md has examples.
//!
//! # What is missing
//! - Loki's routes for volumes, patterns, detected fields and deletion. Tenants are not kept apart: `X-Scope-OrgID` only becomes a label.
//! - A token that may read logs may read all of them.

mod command;
mod filter;
mod json_array;
mod line_format;
mod loki;
mod loki_api;
mod otlp;
mod overview;
mod own_log;
mod page;
mod push;
mod push_body;
mod push_request;
mod pushed_lines;
mod repair;
mod routes;
mod search;
mod settings;

use service_cli::CliCommand;
use service_host::{
    ConnectHint, ConsolePage, CustomSetting, DataKind, Failure, Host, NavGroup, Parts, Service, Task,
};
use service_lines::LineStore;

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    LogsService
}

struct LogsService;

impl Service for LogsService {
    fn name(&self) -> &'static str {
        "logs"
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn description(&self) -> &'static str {
        "Central logs under /v1/logs and as `flotilla logs`. It also compresses and removes old lines, so keep it on at \
         every node."
    }

    fn custom_settings(&self) -> Vec<CustomSetting> {
        settings::custom_settings()
    }

    fn commands(&self) -> Vec<CliCommand> {
        command::commands()
    }

    fn data_kinds(&self) -> Vec<Box<dyn DataKind>> {
        vec![Box::new(LineStore::data_kind())]
    }

    fn connect_hints(&self) -> Vec<ConnectHint> {
        vec![ConnectHint::for_routes("/v1/logs", "Logs and Loki push", |at| {
            format!("{} -d hello", at.curl("/v1/logs?program=example"))
        })]
    }

    fn parts(&self, host: &Host) -> Parts {
        LineStore::of(host).configure(settings::store_config(host));
        let parts = Parts::new()
            .routes(routes::routes())
            .task(Task::on_every_node("maintain-lines", maintain_lines))
            .page(ConsolePage::new("Logs", page::render).in_group(NavGroup::Observability));
        match host.custom_setting(&settings::RECORD_OWN) {
            true => parts.task(Task::on_every_node("record-own-log", own_log::record).survive_pauses()),
            false => parts,
        }
    }
}

async fn maintain_lines(host: Host) -> Result<(), Failure> {
    match LineStore::of(&host)
        .run_maintenance_with(host.node(), || settings::config_for_deletion(&host))
        .await {}
}
