//! Which services a dev cluster runs, and on which ports.

use crate::server::config::ServicesConfig;
use clap::builder::PossibleValuesParser;
use service_catalog::PORT_ORDER;
use service_catalog::all_services;
use std::collections::BTreeSet;

/// Peers listen this far above the HTTP ports.
pub(crate) const PEER_PORTS_ABOVE: u16 = 100;

/// Each address of a service takes a block of this many ports, one for each node.
const PORT_BLOCK: usize = 10;

/// Services whose protocols carry no token, so that their ports open only with `access.public`.
const PUBLIC_SERVICES: [&str; 6] = ["balancer", "dns", "members", "syslog", "tftp", "web"];

/// The value of `access.public` that opens the ports of `names` and their dependencies.
pub(crate) fn public_services(names: &[String]) -> Vec<String> {
    let selected = with_dependencies(names);
    PUBLIC_SERVICES.into_iter().filter(|name| selected.contains(name)).map(str::to_owned).collect()
}

/// Accepts the name of a service, and lists all names in its error.
pub(crate) fn service_name_parser() -> PossibleValuesParser {
    PossibleValuesParser::new(all_services().iter().map(|service| service.name()))
}

/// The services of the node that serves HTTP on `http_port`: those in `only` and their dependencies, or all if `only` is
/// empty. A service has the same port whichever others run or are built.
pub(crate) fn dev_services_config(http_port: u16, only: &[String]) -> ServicesConfig {
    let selected = with_dependencies(only);
    let mut services = ServicesConfig::default();
    for service in all_services() {
        let settings = services.0.get_mut(service.name()).expect("every service has settings");
        settings.is_enabled = only.is_empty() || selected.contains(service.name());
        let Some(listeners) = &mut settings.doors else { continue };
        let addresses =
            listeners.addresses().zip(port_offsets(service.name())).map(|((listener, _), offset)| {
                let prefix = listener.map(|listener| format!("{listener}=")).unwrap_or_default();
                format!("{prefix}127.0.0.1:{}", http_port.saturating_add(offset))
            });
        listeners.listen = addresses.collect::<Vec<_>>().join(",");
    }
    services
}

/// How far above the HTTP port each address of `service` is.
fn port_offsets(service: &str) -> impl Iterator<Item = u16> {
    let offsets = (0..u16::MAX).step_by(PORT_BLOCK).filter(|offset| ![0, PEER_PORTS_ABOVE].contains(offset));
    offsets.zip(PORT_ORDER).filter(move |(_, name)| **name == service).map(|(offset, _)| offset)
}

/// `names` and the services that they require, directly or through others.
pub(crate) fn with_dependencies(names: &[String]) -> BTreeSet<&str> {
    let (services, mut selected) = (all_services(), BTreeSet::new());
    let mut pending: Vec<&str> = names.iter().map(String::as_str).collect();
    while let Some(name) = pending.pop() {
        if selected.insert(name) {
            let service = services.iter().filter(|service| service.name() == name);
            pending.extend(service.flat_map(|service| service.required_services()));
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::btree::CollectBTree;

    /// In `flotilla dev` all services are on, and no ports collide.
    #[test]
    fn ports_are_apart() {
        let mut ports: BTreeSet<u16> = (7101..=7109).chain(7201..=7209).collect_set();
        for node in 1..=9 {
            let services = dev_services_config(7100 + node, &[]);
            assert!(services.0.values().all(|settings| settings.is_enabled));
            for (name, address) in services.listen_addresses() {
                let (_, port) = proto::split_address(address).unwrap();
                assert!(ports.insert(port) && port > 7110 && port % 10 == node, "{name} at {address}");
            }
        }
    }

    /// `--only` runs the named services and what they require, each on its usual port.
    #[test]
    fn only_selects_services_and_keeps_their_ports() {
        let services = dev_services_config(7101, &["redis".to_owned(), "schedule".to_owned()]);
        let enabled = services.0.iter().filter(|(_, settings)| settings.is_enabled);
        let enabled: Vec<&String> = enabled.map(|(name, _)| name).collect();
        assert_eq!(enabled, ["bus", "mapreduce", "redis", "schedule", "work"]);
        assert_eq!(services.listen_addresses().collect::<Vec<_>>(), [("redis", "127.0.0.1:7171")]);
    }

    /// The commands for files work wherever S3 runs.
    #[test]
    fn s3_brings_files() {
        assert!(dev_services_config(7101, &["s3".to_owned()]).0["files"].is_enabled);
    }

    /// A service requires only services that exist.
    #[test]
    fn required_services_exist() {
        let known = ServicesConfig::default().0;
        for service in all_services() {
            assert!(
                service.required_services().iter().all(|name| known.contains_key(*name)),
                "{}",
                service.name()
            );
        }
    }

    /// Every address has a port that follows from the service's name alone.
    #[test]
    fn ports_do_not_depend_on_the_build() {
        assert_eq!(
            Vec::from_iter(["redis", "s3", "statsd"].into_iter().flat_map(port_offsets)),
            [70, 110, 160]
        );
        for service in all_services() {
            let addresses = service.settings().doors.map_or(0, |listeners| listeners.addresses().count());
            assert_eq!(port_offsets(service.name()).count(), addresses, "{} in PORT_ORDER", service.name());
        }
    }
}
