//! Settings that overlap: `join` and `members`, and the three ways to give this node's address (`*_listen`, `*_advertise`, its line
//! in `members`). The later layer wins; where that may be wrong, a warning reports the conflict. Nothing is dropped silently.

use super::node::{Config, is_loopback, is_unspecified};
use crate::ownership::NEW_ID_ADVICE;
use proto::{NodeId, split_address};
use raftstore::RaftMemberAddresses;
use std::net::IpAddr;

/// Where a setting comes from, in ascending precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SettingLayer {
    Default,
    File,
    Environment,
    Flag,
}

/// Finds the layer of a field by its path.
pub(super) type LayerOf<'a> = &'a dyn Fn(&str) -> SettingLayer;

/// One of a node's two addresses.
#[derive(Clone, Copy)]
struct AddressSettingPair {
    listen: &'static str,
    advertise: &'static str,
    /// The values of `listen` and `advertise`.
    settings: fn(&mut Config) -> (&String, &mut String),
    of_member: fn(&mut RaftMemberAddresses) -> &mut String,
}

const ENDPOINTS: [AddressSettingPair; 2] = [
    AddressSettingPair {
        listen: "peer_listen",
        advertise: "peer_advertise",
        settings: |config| (&config.peer_listen, &mut config.peer_advertise),
        of_member: |address| &mut address.peer,
    },
    AddressSettingPair {
        listen: "http_listen",
        advertise: "http_advertise",
        settings: |config| (&config.http_listen, &mut config.http_advertise),
        of_member: |address| &mut address.http,
    },
];

/// Applies the precedence of layers to overlapping settings, and returns warnings about conflicts. Contradictions within one layer
/// are left for validation to refuse.
pub(super) fn resolve_overlaps(config: &mut Config, layer_of: LayerOf<'_>) -> Vec<String> {
    let has_both = !config.join.is_empty() && !config.members.0.is_empty();
    if has_both && layer_of("members") > layer_of("join") {
        config.join.clear();
    }
    let mut warnings: Vec<String> =
        ENDPOINTS.iter().filter_map(|endpoint| endpoint.resolve_address_conflict(config, layer_of)).collect();
    if has_both && layer_of("join") > layer_of("members") {
        // A joining node may reuse the founding members' file, which may list its address.
        if let Some(own) = std::mem::take(&mut config.members.0).remove(&NodeId(config.node)) {
            for (advertise, listed) in
                [(&mut config.peer_advertise, own.peer), (&mut config.http_advertise, own.http)]
            {
                if advertise.is_empty() {
                    *advertise = listed;
                }
            }
        }
    }
    warnings.extend(disabled_service_warnings(config, layer_of));
    warnings
}

impl AddressSettingPair {
    fn resolve_address_conflict(&self, config: &mut Config, layer_of: LayerOf<'_>) -> Option<String> {
        let (node, joins) = (NodeId(config.node), !config.join.is_empty());
        let (listen, advertise) = (self.settings)(config);
        let (listen, advertise) = (listen.clone(), advertise.clone());
        let listed = config.members.0.get_mut(&node).map(|own| (self.of_member)(own).clone());
        let (listen_field, advertise_field) = (self.listen, self.advertise);
        match listed {
            Some(listed) if advertise.is_empty() => self.compare_with_members(config, &listen, &listed, layer_of),
            Some(listed) if !joins && (listed == advertise || layer_of(self.advertise) > layer_of("members")) => {
                (self.settings)(config).1.clear();
                self.set_own_address(config, advertise);
                None
            }
            Some(listed) if !joins && layer_of("members") > layer_of(self.advertise) => {
                (self.settings)(config).1.clear();
                Some(format!("members lists {node} at {listed}, which overrides {advertise_field} = {advertise}"))
            }
            _ => (layer_of(self.listen) > layer_of(self.advertise) && !can_reach_listener(&advertise, &listen)).then(|| {
                format!(
                    "{listen_field} is {listen}, but others look for {node} at {advertise_field} = {advertise}: set \
                     {advertise_field} together with {listen_field}"
                )
            }),
        }
    }

    /// `listed` is this node's address in `members`.
    fn compare_with_members(
        &self,
        config: &mut Config,
        listen: &str,
        listed: &str,
        layer_of: LayerOf<'_>,
    ) -> Option<String> {
        if can_reach_listener(listed, listen) {
            return None;
        }
        let (node, listen_field, advertise_field) = (NodeId(config.node), self.listen, self.advertise);
        let mut others = config.members.0.iter().filter(|(id, _)| **id != node);
        if let Some((other, _)) = others.find(|(_, address)| address.peer == listen || address.http == listen)
        {
            return Some(format!(
                "{listen_field} is {listen}, which members lists for {other}, but this node is {node} at {listed}: two nodes may \
                 have the same node id; correct node, {listen_field} or members ({NEW_ID_ADVICE})"
            ));
        }
        let Some(moved) = replacement_for_listed_address(listed, listen)
            .filter(|_| layer_of(self.listen) > layer_of("members"))
        else {
            return Some(format!(
                "{listen_field} is {listen}, but members lists {node} at {listed}, where others look for it: correct one of them, \
                 or set {advertise_field} = {listed} if that address is forwarded to this node"
            ));
        };
        let warning = format!(
            "{listen_field} overrides the address of {node} in members: it is {moved}, not {listed}; update members, or set \
             {advertise_field} = {listed} if that address is forwarded to this node"
        );
        self.set_own_address(config, moved);
        Some(warning)
    }

    fn set_own_address(&self, config: &mut Config, address: String) {
        if let Some(own) = config.members.0.get_mut(&NodeId(config.node)) {
            *(self.of_member)(own) = address;
        }
    }
}

/// Whether a connection to `advertised` can arrive at `listen` without forwarding. Names are not looked up, and malformed addresses
/// are left to validation.
fn can_reach_listener(advertised: &str, listen: &str) -> bool {
    let (Some((host, port)), Some((listen_host, listen_port))) =
        (split_address(advertised), split_address(listen))
    else {
        return true;
    };
    let host_fits = match (host.parse::<IpAddr>(), listen_host.parse::<IpAddr>()) {
        _ if is_unspecified(listen_host) => true,
        (Ok(ip), Ok(listen_ip)) => ip == listen_ip,
        _ => is_loopback(host) == is_loopback(listen_host),
    };
    port == listen_port && host_fits
}

/// The address that replaces `listed` when the node listens at `listen`. `None` if `listed` is probably forwarded:
/// by a container's port mapping, a local proxy, or the NAT in front of a private network.
fn replacement_for_listed_address(listed: &str, listen: &str) -> Option<String> {
    let ((host, _), (listen_host, listen_port)) = (split_address(listed)?, split_address(listen)?);
    if is_unspecified(listen_host) || is_loopback(listen_host) != is_loopback(host) {
        return None;
    }
    match (host.parse(), listen_host.parse()) {
        (Ok(IpAddr::V4(ip)), Ok(IpAddr::V4(listen_ip))) if listen_ip.is_private() && !ip.is_private() => None,
        // The node's certificate is for the name.
        (Err(_), Ok(_)) => Some(format!("{host}:{listen_port}")),
        _ => Some(listen.to_owned()),
    }
}

/// Warns about each disabled service whose address comes from a later layer than the one that disables it.
fn disabled_service_warnings(config: &Config, layer_of: LayerOf<'_>) -> Vec<String> {
    let disabled = config.services.0.iter().filter(|(_, settings)| !settings.is_enabled);
    let warning = |name: &String| {
        let (listen, enabled) = (format!("services.{name}.listen"), format!("services.{name}.enabled"));
        (layer_of(&listen) > layer_of(&enabled).max(SettingLayer::File))
            .then(|| format!("{listen} has no effect while the service is off: set {enabled} = true"))
    };
    disabled.filter_map(|(name, _)| warning(name)).collect()
}

#[cfg(test)]
mod tests {
    use crate::server::config::{Config, ConfigOverrides, load_config};

    /// n2's configuration from a file with `own` as its peer address in `members`, and `lines` above that.
    fn resolved(own: &str, lines: &str, environment: &[(&str, &str)], flags: &[&str]) -> (Config, String) {
        let folder = tempfile::tempdir().expect("a folder");
        let (file, (host, _)) = (folder.path().join("node.toml"), own.split_once(':').expect("host:port"));
        let text = format!(
            "insecure = true\nhttp_listen = '0.0.0.0:2'\n{lines}\n[members]\n1 = {{ peer = '10.0.0.1:1', http = '10.0.0.1:2' }}\n\
             2 = {{ peer = '{own}', http = '{host}:2' }}"
        );
        std::fs::write(&file, text).expect("written");
        let environment = environment.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let flags: Vec<String> = ["node=2"].iter().chain(flags).map(|flag| (*flag).to_owned()).collect();
        let (config, warnings) =
            load_config(Some(&file), &ConfigOverrides { environment, flags: &flags }).expect("valid");
        (config, warnings.join("\n"))
    }

    /// A listen address from a flag or a variable replaces the node's address in the file's members, unless that one is likely
    /// forwarded or the new one is another member's. Either way a difference is reported.
    #[test]
    fn a_later_listen_address_overrides_members_or_is_reported() {
        for (listed, listen, advertised, warning) in [
            ("10.0.0.2:1", "10.0.0.2:1", "10.0.0.2:1", ""),
            ("10.0.0.2:1", "0.0.0.0:1", "10.0.0.2:1", ""),
            ("db2:1", "10.0.0.2:1", "db2:1", ""),
            ("10.0.0.2:1", "10.0.0.2:9", "10.0.0.2:9", "overrides the address of n2 in members"),
            ("10.0.0.2:1", "10.0.0.9:1", "10.0.0.9:1", "overrides the address of n2 in members"),
            ("db2:1", "10.0.0.2:9", "db2:9", "overrides the address of n2 in members"),
            ("10.0.0.2:1", "0.0.0.0:9", "10.0.0.2:1", "but members lists n2 at 10.0.0.2:1"),
            ("db2:1", "127.0.0.1:1", "db2:1", "but members lists n2 at db2:1"),
            ("203.0.113.2:1", "10.0.0.2:1", "203.0.113.2:1", "but members lists n2"),
            ("10.0.0.2:1", "10.0.0.1:1", "10.0.0.2:1", "the same node id"),
        ] {
            let by_flag = resolved(listed, "", &[], &[&format!("peer_listen={listen}")]);
            let by_variable = resolved(listed, "", &[("FLOTILLA_PEER_LISTEN", listen)], &[]);
            let joining =
                resolved(listed, "", &[("FLOTILLA_JOIN", "10.0.0.1:1")], &[&format!("peer_listen={listen}")]);
            for (config, warnings) in [by_flag, by_variable, joining] {
                assert_eq!(config.own_advertised_address().peer, advertised, "{listed} {listen}");
                assert!(
                    warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
                    "{warnings}"
                );
            }
        }
        let (config, _) = resolved("10.0.0.2:1", "", &[], &["http_listen=10.0.0.2:8"]);
        assert_eq!(config.own_advertised_address().http, "10.0.0.2:8");
        let (config, warnings) = resolved("10.0.0.2:1", "peer_listen = '10.0.0.2:9'", &[], &[]);
        assert!(
            config.own_advertised_address().peer == "10.0.0.2:1" && warnings.contains("but members"),
            "{warnings}"
        );
    }

    /// The later layer decides between an advertised address and `members`; equal addresses confirm forwarding.
    #[test]
    fn advertised_addresses_follow_the_layers() {
        let (config, warnings) = resolved("10.0.0.2:1", "", &[], &["peer_advertise=db9:9"]);
        assert_eq!((config.own_advertised_address().peer.as_str(), warnings.as_str()), ("db9:9", ""));
        let (config, warnings) =
            resolved("10.0.0.2:1", "peer_advertise = '10.0.0.2:1'", &[], &["peer_listen=10.0.0.9:9"]);
        assert_eq!((config.own_advertised_address().peer.as_str(), warnings.as_str()), ("10.0.0.2:1", ""));
        let (config, warnings) =
            resolved("10.0.0.2:1", "peer_advertise = 'db9:9'", &[], &["members=2=db2:1/db2:2"]);
        assert!(
            config.own_advertised_address().peer == "db2:1" && warnings.contains("overrides peer_advertise"),
            "{warnings}"
        );
        let flags = ["members=", "peer_listen=10.0.0.2:8", "http_advertise=db9:2"];
        let (_, warnings) = resolved("10.0.0.2:1", "peer_advertise = 'db9:9'", &[], &flags);
        assert!(warnings.contains("at peer_advertise = db9:9"), "{warnings}");
    }

    /// An address for a service that stays off is reported.
    #[test]
    fn an_address_for_a_disabled_service_is_reported() {
        let flags = ["peer_listen=0.0.0.0:1", "services.redis.listen=127.0.0.1:9"];
        assert!(resolved("db2:1", "", &[], &flags).1.contains("set services.redis.enabled = true"));
        assert_eq!(resolved("db2:1", "", &[("FLOTILLA_SERVICES_REDIS_ENABLED", "true")], &flags).1, "");
    }
}
