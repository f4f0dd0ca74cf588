//! The service registry: which instances provide a service, and where. A registration is a key attached to a lease, so the
//! cluster itself removes an instance when its heartbeats stop. There is no local agent that could fail in its place.
//!
//! Nodes keep no state of their own, and each serves all of it: `/v1/registry`, `flotilla registry` and the console's page.

mod assignment;
mod catalogue;
mod check;
mod check_id;
mod check_options;
mod check_runner;
mod check_state;
mod check_writes;
mod checker;
mod command;
mod compat;
mod instance;
mod keys;
mod machine;
mod name_index;
mod probe;
mod probe_tls;
mod registration;
mod registry;
mod routes;
mod snapshot;

pub use catalogue::RegistryCache;
pub use check::{Check, CheckResult, CheckWithResult, HealthStatus};
pub use check_id::{CheckId, CheckSubject};
pub use check_options::CheckOptions;
pub use check_state::GuardedCheckSnapshot;
pub use check_writes::CheckWithInitialResult;
pub use instance::{Instance, Registration};
pub use machine::{MACHINE_FIELD, machine_host, machine_name_for_host, without_brackets};
pub use probe::HealthProber;
pub use registry::{Registry, is_owner_conflict};
pub use service_recipes::MirrorCursor;
pub use snapshot::{InstanceWithHealth, RegisteredMachine, RegistrySnapshot};

use maud::html;
use service_cli::CliCommand;
use service_host::html::render_table;
use service_host::{
    Command, ConsolePage, ConsolePageRequest, Failure, Host, Markup, Parts, Service, Task, with_state,
};
use std::sync::Arc;

#[doc(hidden)]
pub use compat::*;

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    RegistryService
}

/// The registry service.
#[derive(Clone, Copy, Debug)]
pub struct RegistryService;

/// The space that stores registrations, which is also the service's name.
pub const SPACE: &str = "registry";

impl Service for RegistryService {
    fn name(&self) -> &'static str {
        SPACE
    }

    fn description(&self) -> &'static str {
        "Serves the service registry under /v1/registry."
    }

    fn command(&self) -> Option<Command> {
        Some(command::list_command())
    }

    fn commands(&self) -> Vec<CliCommand> {
        command::cli_commands()
    }

    fn parts(&self, _host: &Host) -> Parts {
        let catalogue = Arc::new(RegistryCache::default());
        // A cluster without instances needs no registry space.
        let follow = with_state(&catalogue, async |catalogue, host| {
            Err(catalogue.follow(&host.client().space(SPACE)).await.into())
        });
        Parts::new()
            .routes(routes::routes(&catalogue).count_scans(routes::READS))
            .task(Task::on_every_node("follow", follow))
            .task(Task::on_every_node("checks", move |host| checker::run_checker(host, catalogue.clone())))
            .page(ConsolePage::new("Registry", render_registry_page).count_scans(routes::READS))
    }
}

/// `/registry` in the console.
async fn render_registry_page(host: Host, _request: ConsolePageRequest) -> Result<Markup, Failure> {
    let found = routes::registry_client(&host).snapshot().await?.programs;
    Ok(html! {
        @if found.is_empty() {
            p.soft { "No program is registered. " code { "PUT /v1/registry/{service}/{instance}" } " registers one." }
        } @else {
            (render_table("Registered instances", &["service", "instance", "address", "tags", "health"], html! {
                @for InstanceWithHealth { instance: Instance { service, instance, registration, .. }, health, checks, .. } in &found {
                    tr {
                        td { (service) }
                        td { (instance) }
                        td { (registration.endpoint()) }
                        td { @for tag in &registration.tags { (tag) " " } }
                        td {
                            (health)
                            @for (name, checked) in checks.iter().filter(|(_, checked)| checked.finding.status == *health) {
                                div.soft { (name) ": " (checked.finding.output) }
                            }
                        }
                    }
                }
            }))
        }
    })
}
