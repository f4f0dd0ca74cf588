//! Tests that the files under `deploy/` give nodes valid configurations.

use super::{Config, ConfigOverrides, load_config};
use common::btree::CollectBTree;
use proto::NodeId;
use serde_json::Value;
use std::collections::BTreeSet;

const COMPOSE: &str = include_str!("../../../../deploy/compose.yaml");
const STATEFUL_SET: &str = include_str!("../../../../deploy/kubernetes/statefulset.yaml");
const SERVICES: &str = include_str!("../../../../deploy/kubernetes/services.yaml");
const NETWORK_POLICY: &str = include_str!("../../../../deploy/kubernetes/network-policy.yaml");
const DOCKERFILE: &str = include_str!("../../../../deploy/Dockerfile");
const TOOLCHAIN: &str = include_str!("../../../../rust-toolchain.toml");

/// The configuration from these variables and the image's. No variable may be unknown.
fn config_from_environment(mut environment: Vec<(String, String)>) -> Config {
    let image = DOCKERFILE.lines().find_map(|line| line.strip_prefix("ENV ")).expect("the image's variables");
    environment.extend(
        image
            .split(' ')
            .filter_map(|pair| pair.split_once('='))
            .map(|(name, value)| (name.into(), value.into())),
    );
    let (config, warnings) =
        load_config(None, &ConfigOverrides { environment, ..ConfigOverrides::default() })
            .expect("good settings");
    assert_eq!(warnings, Vec::<String>::new());
    assert!(config.data.starts_with("/var/lib/flotilla/"), "{}", config.data.display());
    config
}

/// Interpolates a value as compose does; some values apply only with a profile.
fn interpolate_compose(value: &Value, has_profile: bool) -> String {
    let value = value_text(value);
    match value.strip_prefix("${COMPOSE_PROFILES:+").and_then(|rest| rest.strip_suffix('}')) {
        Some(with) if has_profile => with.to_owned(),
        Some(_) => String::new(),
        None => value,
    }
}

fn value_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The three nodes find each other by container name and are reachable only from this machine. Services are published on the
/// ports of `flotilla dev`, and a worker knows all nodes.
#[test]
fn compose_runs_a_cluster() {
    let compose: Value = serde_saphyr::from_str(COMPOSE).expect("YAML");
    let services = compose["services"].as_object().expect("services");
    // Services with a profile start only on request.
    let nodes: Vec<_> = services
        .iter()
        .filter(|(name, it)| it["profiles"].is_null() && !["create", "worker"].contains(&name.as_str()))
        .collect();
    assert_eq!(services["worker"]["command"][0], "worker");
    assert_eq!(services["worker"]["environment"]["FLOTILLA_NODES"], "n1:7101,n2:7101,n3:7101");
    assert_eq!(nodes.len(), 3);
    for (place, (name, service)) in nodes.iter().copied().enumerate() {
        let variables = service["environment"].as_object().expect("variables");
        let with = |has_profile| {
            let of =
                |(name, value): (&String, &Value)| (name.clone(), interpolate_compose(value, has_profile));
            // Those without a value count as unset.
            config_from_environment(variables.iter().map(of).filter(|(_, value)| !value.is_empty()).collect())
        };
        let config = with(false);
        let collector =
            with(true).traces.collector_url().expect("a URL").expect("traces go with the profile");
        assert!(
            config.traces.endpoint.is_empty() && services.contains_key(collector.host_str().expect("a host"))
        );
        assert_eq!(config.node, place as u64 + 1);
        assert_eq!(config.members.0.len(), nodes.len());
        let own = &config.members.0[&NodeId(config.node)];
        assert_eq!((&own.peer, &own.http), (&format!("{name}:7201"), &format!("{name}:7101")));
        assert_eq!(config.http_listen, "0.0.0.0:7101");
        let published = service["ports"].as_array().expect("ports").iter().map(value_text);
        assert_eq!(published.collect_set(), ports_as_in_dev(&config));
        assert_eq!(service["volumes"], serde_json::json!([format!("{name}:/var/lib/flotilla")]));
        assert!(compose["volumes"].get(name).is_some(), "{name} has a volume");
    }
}

/// The port mappings that publish a node's listeners where `flotilla dev` has them.
fn ports_as_in_dev(config: &Config) -> BTreeSet<String> {
    // TFTP answers from new ports, which a port mapping does not forward.
    let mapped: Vec<String> = config.services.0.keys().filter(|name| *name != "tftp").cloned().collect();
    let dev = crate::server::dev::services::dev_services_config(
        7100 + u16::try_from(config.node).expect("a small number"),
        &mapped,
    );
    let mut ports = [format!("127.0.0.1:710{}:7101", config.node)].collect_set();
    assert!(config.services.0.iter().all(|(name, service)| service.is_enabled == mapped.contains(name)));
    // That listener is for Kafka's clients in containers.
    let published = config.services.listen_addresses().filter(|it| *it != ("kafka", "0.0.0.0:9092"));
    for ((name, outside), (_, inside)) in dev.listen_addresses().zip(published) {
        let port =
            inside.strip_prefix("0.0.0.0:").expect("published ports arrive at the container's address");
        ports.extend(protocols_of(name).iter().map(|protocol| format!("{outside}:{port}{protocol}")));
    }
    ports
}

/// The variables of a pod, as the kubelet expands them.
fn pod_environment(container: &Value, pod: u64) -> Vec<(String, String)> {
    let variables = container["env"].as_array().expect("variables").iter().map(|variable| {
        let value = match &variable["valueFrom"]["fieldRef"]["fieldPath"] {
            Value::Null => value_text(&variable["value"]).replace("$(FLOTILLA_NODE)", &pod.to_string()),
            field => {
                assert_eq!(field, "metadata.labels['apps.kubernetes.io/pod-index']");
                pod.to_string()
            }
        };
        (value_text(&variable["name"]), value)
    });
    variables.collect()
}

/// The suffixes of a listener's ports in compose's notation.
fn protocols_of(service: &str) -> &'static [&'static str] {
    match service {
        "dns" | "graphite" | "statsd" | "syslog" => &["", "/udp"],
        "members" => &["/udp"],
        _ => &[""],
    }
}

/// A service that is turned on is reachable through the Service and the network policy.
#[test]
fn kubernetes_exposes_the_services() {
    let uncommented = STATEFUL_SET.replace("# - {", "- {");
    let [set, service, policy] = [uncommented.as_str(), SERVICES, NETWORK_POLICY].map(|file| {
        serde_saphyr::from_str::<Value>(file.split("---").next().expect("a document")).expect("YAML")
    });
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    let config = config_from_environment(pod_environment(container, 1));
    for (name, service) in &config.services.0 {
        assert!(service.is_enabled || ["sample", "tftp"].contains(&name.as_str()), "{name} is missing");
    }
    for (name, address) in config.services.listen_addresses() {
        let number = address.strip_prefix("0.0.0.0:").expect(name);
        for suffix in protocols_of(name) {
            let find = |list: &Value, field: &str, value: &str| {
                let mut ports = list["ports"].as_array().expect("ports").iter();
                let found = ports.find(|it| {
                    value_text(&it[field]) == value && (it["protocol"] == "UDP") != suffix.is_empty()
                });
                found.unwrap_or_else(|| panic!("no {field} for {name}{suffix}")).clone()
            };
            let port = value_text(&find(container, "containerPort", number)["name"]);
            assert_eq!(value_text(&find(&service["spec"], "targetPort", &port)["port"]), number);
            find(&policy["spec"]["ingress"][0], "port", &port);
        }
    }
}

/// Commands in a pod trust the node's authority and have its first token.
#[test]
fn kubernetes_gives_commands_credentials() {
    let set: Value = serde_saphyr::from_str(STATEFUL_SET).expect("YAML");
    let variables = pod_environment(&set["spec"]["template"]["spec"]["containers"][0], 1).collect_map();
    assert_eq!(variables["FLOTILLA_CA_FILE"], variables["FLOTILLA_TLS_AUTHORITY"]);
    assert_eq!(variables["FLOTILLA_TOKEN_FILE"], variables["FLOTILLA_ACCESS_FIRST_TOKEN_FILE"]);
}

/// Each pod is the node of its number, under the name that the headless service gives it. Nodes require TLS and tokens,
/// find the files for them in the secret, and are probed by HTTPS.
#[test]
fn kubernetes_runs_a_cluster() {
    let set: Value = serde_saphyr::from_str(STATEFUL_SET).expect("YAML");
    let (name, spec) = (value_text(&set["metadata"]["name"]), &set["spec"]);
    let container = &spec["template"]["spec"]["containers"][0];
    let first = spec["ordinals"]["start"].as_u64().expect("a first number");
    let count = spec["replicas"].as_u64().expect("a number of pods");
    for probe in ["startupProbe", "readinessProbe", "livenessProbe"] {
        assert_eq!(container[probe]["httpGet"]["scheme"], "HTTPS", "{probe}");
    }
    let secret = value_text(&container["volumeMounts"][1]["mountPath"]);
    for pod in first..first + count {
        let config = config_from_environment(pod_environment(container, pod));
        assert_eq!((config.node, config.members.0.len() as u64), (pod, count));
        let files = [
            &config.tls.authority,
            &config.tls.certificate,
            &config.tls.key,
            &config.access.first_token_file,
        ];
        assert!(!config.insecure && files.iter().all(|file| file.starts_with(&secret)), "{files:?}");
        let (own, host) =
            (&config.members.0[&NodeId(pod)], format!("{name}-{pod}.{}", value_text(&spec["serviceName"])));
        assert_eq!((&own.peer, &own.http), (&format!("{host}:7201"), &format!("{host}:7101")));
    }
}

/// Kubernetes leaves a node at least as long to replay its log as systemd does, and does not wait for other nodes meanwhile.
#[test]
fn kubernetes_waits_for_a_log_replay() {
    let set: Value = serde_saphyr::from_str(STATEFUL_SET).expect("YAML");
    let probe = &set["spec"]["template"]["spec"]["containers"][0]["startupProbe"];
    assert_eq!(probe["httpGet"]["path"], "/healthz");
    let [period, failures] =
        ["periodSeconds", "failureThreshold"].map(|name| probe[name].as_u64().expect(name));
    assert!(period * failures >= 600, "{probe}");
}

/// The image uses the project's compiler version; the toolchain file is not in its build context.
#[test]
fn the_image_is_built_by_the_same_compiler() {
    let toolchain: toml::Table = TOOLCHAIN.parse().expect("TOML");
    let channel = toolchain["toolchain"]["channel"].as_str().expect("a version");
    assert!(DOCKERFILE.contains(&format!("FROM rust:{channel}-")), "deploy/Dockerfile builds with {channel}");
}
