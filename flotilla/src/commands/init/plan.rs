//! What `flotilla init` remembers about a cluster, and each node's configuration, which follows from that alone.

use crate::commands::cert::host::parse_host;
use crate::node_certificates::CLIENTS_FOLDER;
use crate::server::config::{
    ServicesConfig, SystemdUnitSettings, is_loopback, is_unspecified, render_config,
};
use crate::server::dev::services::{
    PEER_PORTS_ABOVE, public_services, service_name_parser, with_dependencies,
};
use service_cli::Failure;
use service_cli::arguments::{parent_folder, parse_bytes};
use service_cli::profile::parse_profile_name;
use std::path::Path;

const HTTP_PORT_DEFAULT: u16 = 7101;

/// Settings on which the profile and the other nodes rely.
const FIXED_SETTINGS: [&str; 6] = ["cluster", "node", "members", "join", "tls.mode", "access.tokens"];

/// Settings that only the founding members take.
const FOUNDING_SETTINGS: [&str; 3] = ["groups", "replicas", "shards"];

const CONFIG_HEADER: &str =
    "# `flotilla init` writes this file and replaces it: make changes with its option --set.\n";

// No doc comment, which clap would take for the command's.
#[derive(Debug, Default, clap::Args)]
pub(super) struct ClusterPlanArgs {
    /// The name of the cluster and of the admin's profile
    #[arg(value_parser = parse_cluster_name)]
    pub(super) cluster: String,
    /// The machines of a new cluster, each as the IP address or the name at which nodes and clients reach it
    #[arg(value_name = "HOST", value_parser = parse_machine)]
    hosts: Vec<String>,
    /// Open these services' ports, and run the services that they need; those without a port run anyway
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',', value_parser = service_name_parser())]
    services: Vec<String>,
    /// Another name or address for every node's certificate, such as one DNS name for all nodes; may be repeated
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = parse_host)]
    name: Vec<String>,
    /// Each node's memory limit: 2GiB [default: the machine's memory]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    memory: Option<u64>,
    /// The address to listen on, or {host} for each machine's own [default: 0.0.0.0, or :: with IPv6 addresses]
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<String>,
    /// The HTTP port of a new cluster; nodes reach each other 100 above it [default: 7101]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=65_435))]
    port: Option<u16>,
    /// A setting for every node, in which {host} stands for its machine; may be repeated
    #[arg(long, value_name = "FIELD=VALUE")]
    set: Vec<String>,
    /// Add a machine, whose node joins the running cluster; may be repeated
    #[arg(long, value_name = "HOST", value_parser = parse_machine)]
    add: Vec<String>,
    /// Forget a machine after `flotilla node delete`; if it is added again, its node gets a new id
    #[arg(long, value_name = "HOST", value_parser = parse_machine, conflicts_with = "add")]
    remove: Option<String>,
    /// After the loss of most or all disks, found an empty cluster on the HOSTs, with the same authority, options and admin's token
    #[arg(long, requires = "hosts", conflicts_with_all = ["add", "remove"])]
    pub(super) recreate: bool,
}

/// The content of `cluster.toml`.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterPlan {
    pub(super) cluster: String,
    /// The digest of the admin's first token.
    pub(super) first_token: String,
    /// The hosts of the nodes with the ids from 1. Only `--recreate` changes them.
    founders: Vec<String>,
    /// The hosts of the nodes with the following ids. The list only grows, so no id is used twice.
    added: Vec<String>,
    removed_ids: Vec<u64>,
    /// Further hosts in every certificate.
    pub(super) names: Vec<String>,
    listen: Option<String>,
    port: u16,
    services: Vec<String>,
    /// `field=value`, one for each field.
    settings: Vec<String>,
}

impl ClusterPlanArgs {
    /// The `stored` plan, or a new one, with these changes. Applying them again changes nothing.
    pub(super) fn apply_to(&self, stored: Option<ClusterPlan>) -> Result<ClusterPlan, Failure> {
        let refuse = |why: String| Err(Failure::Usage(why));
        let mut plan = stored.unwrap_or_else(|| ClusterPlan {
            cluster: self.cluster.clone(),
            founders: self.hosts.clone(),
            port: self.port.unwrap_or(HTTP_PORT_DEFAULT),
            ..ClusterPlan::default()
        });
        if self.recreate {
            plan.founders.clone_from(&self.hosts);
            plan.added.clear();
            plan.removed_ids.clear();
        }
        if plan.founders.is_empty() {
            return refuse("name the machines of a new cluster, or the --folder of an existing one".into());
        }
        let has_other_hosts = !self.hosts.is_empty() && self.hosts != plan.founders;
        if has_other_hosts || self.cluster != plan.cluster || self.port.is_some_and(|port| port != plan.port)
        {
            let (name, hosts, port) = (&plan.cluster, plan.founders.join(" "), plan.port);
            return refuse(format!(
                "the folder holds the cluster {name}, founded on {hosts} at port {port}: --add adds a machine; if the cluster \
                 never ran or has lost its disks, --recreate founds it on other machines; for another port, delete \
                 its folder and its profile"
            ));
        }
        if let Some(host) = &self.remove {
            if !plan.founders.contains(host) && !plan.added.contains(host) {
                return refuse(format!("the cluster has no machine {host}"));
            }
            let id = plan.node_id(host);
            plan.removed_ids.extend(id);
        }
        for host in &self.add {
            if plan.node_id(host).is_none() {
                plan.added.push(host.clone());
            }
        }
        for (list, more) in [(&mut plan.names, &self.name), (&mut plan.services, &self.services)] {
            list.extend_from_slice(more);
            list.sort();
            list.dedup();
        }
        plan.listen = self.listen.clone().or(plan.listen);
        for setting in
            self.set.iter().cloned().chain(self.memory.map(|bytes| format!("memory_bytes_max={bytes}")))
        {
            let field = field_of(&setting);
            if FIXED_SETTINGS.contains(&field) {
                return refuse(format!("{field} cannot be set: the profile and the other nodes rely on it"));
            }
            plan.settings.retain(|old| field_of(old) != field);
            plan.settings.push(setting);
        }
        Ok(plan)
    }
}

impl ClusterPlan {
    /// The id and the host of each node that was not removed.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (u64, &str)> {
        let hosts = self.founders.iter().chain(&self.added).map(String::as_str);
        (1_u64..).zip(hosts).filter(|(id, _)| !self.removed_ids.contains(id))
    }

    pub(super) fn http_addresses(&self) -> Vec<String> {
        self.nodes().map(|(_, host)| self.http_address(host)).collect()
    }

    /// Whether all nodes run on this machine, from their folders.
    pub(super) fn is_local(&self) -> bool {
        self.founders.iter().all(|host| is_loopback(host))
    }

    /// The value of `access.public`.
    pub(super) fn public_services(&self) -> String {
        public_services(&self.services).join(",")
    }

    /// The services that get an authority for their clients. A public one does not, because it would then refuse anonymous callers.
    /// Nor does one for which the operator has set `client_authority`.
    pub(super) fn services_with_client_certificates(&self) -> Vec<&str> {
        let public = self.settings.iter().find(|setting| field_of(setting) == "access.public");
        let is_public =
            |name: &str| public.is_some_and(|list| list.split(['=', ',']).any(|it| it.trim() == name));
        let is_overridden = |name: &str| {
            let field = format!("services.{name}.client_authority");
            self.settings.iter().any(|setting| field_of(setting) == field)
        };
        let defaults = ServicesConfig::default();
        let has_setting = |name: &str| {
            defaults.1.get(name).is_some_and(|all| all.iter().any(|it| it.setting.name == "client_authority"))
        };
        self.services
            .iter()
            .map(String::as_str)
            .filter(|name| has_setting(name) && !is_public(name) && !is_overridden(name))
            .collect()
    }

    /// The validated configuration of the node whose files are written to `folder`.
    pub(super) fn node_config(&self, id: u64, host: &str, folder: &Path) -> Result<String, Failure> {
        let unit = SystemdUnitSettings::of_packaged_unit();
        let (files, state) = if self.is_local() {
            (folder, folder)
        } else {
            (parent_folder(unit.config), unit.state_directory)
        };
        let (files, listen) = (files.display(), self.listen_host(host));
        let mut settings = vec![
            format!("cluster={}", self.cluster),
            format!("node={id}"),
            format!("data={}/data", state.display()),
            format!("peer_listen={}", self.peer_address(listen)),
            format!("http_listen={}", self.http_address(listen)),
            "tls.mode=required".to_owned(),
            format!("tls.authority={files}/authority.pem"),
            format!("tls.certificate={files}/node.pem"),
            format!("tls.key={files}/node-key.pem"),
            "access.tokens=required".to_owned(),
            format!("access.first_token_file={files}/first-token"),
            format!("access.public={}", self.public_services()),
        ];
        let is_founder = id <= self.founders.len() as u64;
        if is_founder {
            let members = (1_u64..).zip(&self.founders);
            let members = members
                .map(|(id, host)| format!("{id}={}/{}", self.peer_address(host), self.http_address(host)));
            settings.push(format!("members={}", Vec::from_iter(members).join(",")));
        } else {
            let others = self.nodes().filter(|(other, _)| *other != id);
            let mut seeds = Vec::from_iter(others.map(|(_, host)| self.peer_address(host)));
            if seeds.is_empty() {
                // Without `join`, the node would wait to be founded as a cluster of its own.
                seeds.extend(self.founders.iter().map(|host| self.peer_address(host)));
            }
            settings.push(format!("join={}", seeds.join(",")));
            settings.push(format!("peer_advertise={}", self.peer_address(host)));
            settings.push(format!("http_advertise={}", self.http_address(host)));
        }
        settings.extend(self.service_settings(&bracket_ipv6(listen)));
        for name in self.services_with_client_certificates() {
            settings
                .push(format!("services.{name}.client_authority={files}/{}", client_authority_file(name)));
        }
        let chosen =
            self.settings.iter().filter(|it| is_founder || !FOUNDING_SETTINGS.contains(&field_of(it)));
        settings.extend(chosen.map(|setting| setting.replace("{host}", &bracket_ipv6(host))));
        Ok(format!("{CONFIG_HEADER}{}", render_config(&settings)?))
    }

    /// The services advertise the host of the node's HTTP address by themselves.
    fn service_settings(&self, listen: &str) -> Vec<String> {
        let (defaults, mut settings) = (ServicesConfig::default(), Vec::new());
        for name in with_dependencies(&self.services) {
            settings.push(format!("services.{name}.enabled=true"));
            let Some(listeners) = defaults.0.get(name).and_then(|it| it.doors.as_ref()) else { continue };
            let addresses = match name {
                "balancer" if self.is_local() => format!("http={listen}:8080/redirect,https={listen}:8443"),
                "balancer" => format!("http={listen}:80/redirect,https={listen}:443"),
                _ => listeners.listen.replace("127.0.0.1", listen),
            };
            settings.push(format!("services.{name}.listen={addresses}"));
        }
        settings
    }

    fn listen_host<'a>(&'a self, host: &'a str) -> &'a str {
        match self.listen.as_deref() {
            Some("{host}") => host,
            Some(address) => address,
            None if self.is_local() => host,
            None if host.contains(':') || self.names.iter().any(|name| name.contains(':')) => "::",
            None => "0.0.0.0",
        }
    }

    fn node_id(&self, host: &str) -> Option<u64> {
        self.nodes().find(|(_, own)| *own == host).map(|(id, _)| id)
    }

    fn http_address(&self, host: &str) -> String {
        format!("{}:{}", bracket_ipv6(host), self.port)
    }

    fn peer_address(&self, host: &str) -> String {
        format!("{}:{}", bracket_ipv6(host), self.port.saturating_add(PEER_PORTS_ABOVE))
    }
}

fn bracket_ipv6(host: &str) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host.to_owned() }
}

fn field_of(setting: &str) -> &str {
    setting.split('=').next().unwrap_or_default().trim()
}

fn parse_cluster_name(name: &str) -> Result<String, String> {
    let valid = parse_profile_name(name).ok().filter(|name| !name.contains('.'));
    valid.ok_or_else(|| {
        "the cluster's name comes first; it has letters, digits, '-' and '_', and is not none".into()
    })
}

fn parse_machine(text: &str) -> Result<String, String> {
    match parse_host(text)?.to_ascii_lowercase() {
        host if host.starts_with('*') || is_unspecified(&host) => {
            Err(format!("expected one machine's address: {host}"))
        }
        host if host == CLIENTS_FOLDER => {
            Err(format!("{host} is the folder for client certificates: give the machine's full name"))
        }
        host => Ok(host),
    }
}

/// The name of a node's copy of the authority of a service's clients.
pub(super) fn client_authority_file(service: &str) -> String {
    format!("{service}-client-authority.pem")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::config::{Config, ConfigOverrides, load_config_over};

    fn args() -> ClusterPlanArgs {
        ClusterPlanArgs { cluster: "orders".into(), ..ClusterPlanArgs::default() }
    }

    fn load(plan: &ClusterPlan, host: &str) -> Config {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = plan.node_config(plan.node_id(host).unwrap(), host, Path::new("/unused")).unwrap();
        let lines = text.lines().filter(|line| !line.starts_with("client_authority"));
        std::fs::write(&file, Vec::from_iter(lines).join("\n")).unwrap();
        let loaded = load_config_over(
            Config::default(),
            |_| None,
            Some(file.path()),
            &ConfigOverrides::default(),
            None,
        );
        let (config, warnings) = loaded.unwrap();
        assert!(warnings.is_empty(), "{warnings:?}");
        config
    }

    /// A node accepts its file with every service and every kind of host, and opens all ports to other machines.
    #[test]
    fn nodes_accept_their_files() {
        let hosts = ["10.0.0.1", "fd00::2", "db3.example.com"].map(String::from).into();
        let services = ServicesConfig::default().0.into_keys().collect();
        let set = vec!["zone={host}".into()];
        let plan =
            ClusterPlanArgs { hosts, services, set, memory: Some(1 << 30), ..args() }.apply_to(None).unwrap();
        for ((_, host), listen) in plan.nodes().zip(["0.0.0.0:", "[::]:", "0.0.0.0:"]) {
            let config = load(&plan, host);
            assert!(config.listen_addresses().all(|(_, address)| address.starts_with(listen)), "{host}");
            assert_eq!(config.own_advertised_address().http, plan.http_address(host));
            assert_eq!((config.zone, config.memory_bytes_max), (bracket_ipv6(host), 1 << 30));
        }
    }

    /// etcd trusts the clients' authority, or the operator's, although only the node's machine has the file; not if it is public.
    #[test]
    fn etcd_asks_for_client_certificates() {
        for (setting, expected) in [
            ("zone=a", Some("\"/etc/flotilla/etcd-client-authority.pem\"")),
            ("services.etcd.client_authority=/etc/own.pem", Some("\"/etc/own.pem\"")),
            ("access.public=etcd", None),
        ] {
            let (hosts, services, set) = (vec!["a".into()], vec!["etcd".into()], vec![setting.into()]);
            let plan = ClusterPlanArgs { hosts, services, set, ..args() }.apply_to(None).unwrap();
            let text = plan.node_config(1, "a", Path::new("/unused")).unwrap();
            assert_eq!(text.lines().find_map(|line| line.strip_prefix("client_authority = ")), expected);
            assert_eq!(
                plan.services_with_client_certificates().contains(&"etcd"),
                text.contains(&client_authority_file("etcd"))
            );
        }
    }

    /// A machine that returns joins with a new id, once, and the founding members stay the same.
    #[test]
    fn ids_are_not_reused() {
        let mut plan =
            ClusterPlanArgs { hosts: vec!["a".into(), "b".into()], ..args() }.apply_to(None).unwrap();
        let remove = ClusterPlanArgs { remove: Some("b".into()), ..args() };
        let add = ClusterPlanArgs { add: vec!["b".into()], ..args() };
        let founder = load(&plan, "a");
        for change in [&remove, &remove, &add, &add] {
            plan = change.apply_to(Some(plan)).unwrap();
        }
        assert_eq!(Vec::from_iter(plan.nodes()), [(1, "a"), (3, "b")]);
        assert_eq!(load(&plan, "a"), founder);
        assert_eq!(load(&plan, "b").join, ["a:7201"]);
    }
}
