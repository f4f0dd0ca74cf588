//! The services that a simulated node runs: nearly all of the binary's, with default settings, at their default ports.

pub(super) use service_catalog::all_services;
use service_host::{Service, Settings};

/// These compute on other threads and read /proc even when idle, so a run would not be repeatable. `tests/chunk-simulation` simulates their stores.
const THREADED_SERVICES: [&str; 5] = ["logs", "syslog", "metrics", "graphite", "statsd"];

/// The default settings of `service`, enabled and listening on `host`.
pub(super) fn settings(service: &dyn Service, host: &str) -> Settings {
    let mut settings = service.settings();
    settings.is_enabled = !THREADED_SERVICES.contains(&service.name());
    if let Some(listeners) = &mut settings.doors {
        listeners.listen = listeners.listen.replace("127.0.0.1", host);
    }
    settings
}

/// Where the service called `name` listens on `host`; `None` if it has no listener.
pub(super) fn door_address(name: &str, host: &str) -> Option<String> {
    let service = all_services().into_iter().find(|service| service.name() == name)?;
    Some(settings(&*service, host).doors?.listen)
}
