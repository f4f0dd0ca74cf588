//! The services that a simulated node runs: all of the binary's, with default settings, at their default ports.

use service_host::{Service, Settings};

/// Every service, in the order of `flotilla/src/services.rs`.
pub(super) fn all() -> Vec<Box<dyn Service>> {
    vec![
        Box::new(service_console::Console::default()),
        Box::new(service_sample::Sample),
        Box::new(service_registry::Discovery),
        Box::new(service_dns::Dns),
        Box::new(service_consul::Consul),
        Box::new(service_balancer::Balance),
        Box::new(service_web::Web),
        Box::new(service_members::Membership),
        Box::new(service_bus::Messages),
        Box::new(service_redis::Redis),
        Box::new(service_pubsub::PubSub),
        Box::new(service_chat::Chat),
        // As in `flotilla server`, workers are separate from the service.
        Box::new(service_work::Work::new(Vec::new)),
        Box::new(service_mapreduce::MapReduce),
        Box::new(service_scheduler::Scheduling),
        Box::new(service_stream::Streams),
    ]
}

/// The default settings of `service`, enabled and listening on `host`.
pub(super) fn settings(service: &dyn Service, host: &str) -> Settings {
    let mut settings = service.settings();
    settings.is_enabled = true;
    if let Some(doors) = &mut settings.doors {
        doors.listen = doors.listen.replace("127.0.0.1", host);
    }
    settings
}

/// Where the service called `name` listens on `host`; `None` if it has no door.
pub(super) fn door_address(name: &str, host: &str) -> Option<String> {
    let service = all().into_iter().find(|service| service.name() == name)?;
    Some(settings(&*service, host).doors?.listen)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Simulated nodes run every service that the binary's sample configuration names, which a test there holds to be all.
    #[test]
    fn no_service_is_left_out() {
        let sample = include_str!("../../../../flotilla/src/config/sample.toml");
        let configured = sample.lines().filter_map(|line| line.strip_prefix("[services.")?.strip_suffix(']'));
        let simulated: BTreeSet<&str> = all().iter().map(|service| service.name()).collect();
        assert_eq!(simulated, configured.collect(), "see tests/simulation/src/services/catalog.rs");
    }
}
