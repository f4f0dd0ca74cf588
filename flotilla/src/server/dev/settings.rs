//! The configuration of a dev cluster's nodes: the user's settings, which all share, and each node's own addresses.

use super::arguments::DevArgs;
use super::driver::TAKEN_PORT_ADVICE;
use super::services::{dev_services_config, public_services};
use crate::descriptors::raise_open_file_limit;
use crate::server::config::{Config, ConfigOverrides, FoundingMembers, TracesConfig, load_config_over};
use crate::server::node_lifecycle;
use access::TokenMode;
use proto::NodeId;
use raftstore::RaftMemberAddresses;
use service_cli::Failure;

/// One configuration for each node, with `data` relative to the cluster's directory. The environment does not count: its variables
/// are meant for a server.
pub(super) fn load_node_configs(args: &DevArgs) -> Result<Vec<Config>, Failure> {
    let address = |node| RaftMemberAddresses { peer: args.peer_address(node), http: args.http_address(node) };
    let mut defaults = Config {
        cluster: "dev".into(),
        groups: args.groups,
        members: FoundingMembers((1..=args.nodes).map(|node| (NodeId(node.into()), address(node))).collect()),
        services: dev_services_config(args.port + 1, &args.only),
        // A dev cluster has few requests, so all are sampled.
        traces: TracesConfig {
            endpoint: args.traces.clone().unwrap_or_default(),
            share: 1.0,
            ..TracesConfig::default()
        },
        ..Config::default()
    };
    if args.secure {
        defaults.access.tokens = TokenMode::Required;
        defaults.access.public = public_services(&args.only);
    }
    let flags = ConfigOverrides { flags: &args.set, ..ConfigOverrides::default() };
    let files = Some(raise_open_file_limit());
    let (shared, warnings) =
        load_config_over(for_node(args, 1, defaults), refusal, args.config.as_deref(), &flags, files)?;
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let configs = Vec::from_iter((1..=args.nodes).map(|node| for_node(args, node, shared.clone())));
    configs.iter().try_for_each(Config::validate)?;
    Ok(configs)
}

/// Fails if a port is in use.
pub(super) fn check_ports(configs: &[Config]) -> Result<(), Failure> {
    let addresses = configs.iter().flat_map(Config::listen_addresses);
    node_lifecycle::check_addresses_bindable(&Vec::from_iter(addresses), TAKEN_PORT_ADVICE)
}

fn for_node(args: &DevArgs, node: u16, mut shared: Config) -> Config {
    let own_ports = dev_services_config(args.port + node, &args.only).0;
    for (name, settings) in &mut shared.services.0 {
        if let Some((listeners, own)) = settings.doors.as_mut().zip(own_ports[name].doors.as_ref()) {
            listeners.listen.clone_from(&own.listen);
        }
    }
    Config {
        node: node.into(),
        data: format!("n{node}").into(),
        peer_listen: args.peer_address(node),
        http_listen: args.http_address(node),
        ..shared
    }
}

/// Why a dev cluster would ignore the setting at `path`, or could not give it to all nodes.
fn refusal(path: &str) -> Option<&'static str> {
    match path.split('.').next()? {
        "data" => Some("use --data"),
        "groups" => Some("use --groups"),
        "log" => Some("use --log"),
        "node" | "members" | "join" => Some("use --nodes"),
        "tls" => Some("use --secure; otherwise it needs `flotilla server`"),
        "cluster" | "worker_threads" | "spread_groups" => Some("it needs `flotilla server`"),
        _ if path.ends_with("listen") || path.ends_with("advertise") => {
            Some("each node's addresses follow from --port")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(file: &str, flag: &str) -> Result<Vec<Config>, Failure> {
        let path = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&path, file).expect("written");
        let (config, set) = (Some(path.path().to_owned()), vec![flag.to_owned()]);
        load_node_configs(&DevArgs { nodes: 2, groups: 1, port: 7100, config, set, ..DevArgs::default() })
    }

    /// Every node gets the file's settings and the flags', and keeps its own ports.
    #[test]
    fn settings_reach_every_node() {
        let configs = load("shards = 8\nzone = 'file'", "zone=flag").expect("valid");
        for (config, redis) in configs.iter().zip(["127.0.0.1:7171", "127.0.0.1:7172"]) {
            assert_eq!((config.shards, config.zone.as_str()), (8, "flag"));
            assert!(config.services.listen_addresses().any(|listener| listener == ("redis", redis)));
        }
    }

    /// No setting is ignored: one that cannot apply is refused, with the place where it was given.
    #[test]
    fn settings_of_single_nodes_are_refused() {
        for (file, flag, expected) in [
            ("\ngroups = 2", "zone=a", ":2: groups cannot be set: use --groups"),
            ("", "services.redis.listen=127.0.0.1:6379", "follow from --port"),
            ("", "tls.mode=required", "it needs `flotilla server`"),
        ] {
            let error = load(file, flag).expect_err(expected).to_string();
            assert!(error.ends_with(expected), "{error}");
        }
    }
}
