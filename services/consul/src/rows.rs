//! Renders the registry's instances and checks as Consul's JSON objects.

use crate::json_fields::format_go_duration;
use common::btree::CollectBTree;
use serde_json::{Map, Value, json};
use service_registry_engine::{
    Check, CheckWithResult, HealthStatus, Instance, InstanceWithHealth, RegisteredMachine, Registration,
    RegistrySnapshot, machine_host,
};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The only datacenter.
pub(crate) const DATACENTER: &str = "dc1";

/// The default node of an instance: the cluster itself, acting as one agent.
pub(crate) const NODE: &str = "flotilla";

/// The check that every Consul node has.
pub(crate) const SERF_CHECK_ID: &str = "serfHealth";

/// The IDs of the checks that put a service or a node into maintenance.
pub(crate) const MAINTENANCE: &str = "_service_maintenance:";
pub(crate) const NODE_MAINTENANCE: &str = "_node_maintenance";

/// Extra fields stored with an instance for Consul's clients.
pub(crate) const AT_NODE: &str = "Node";
pub(crate) const ID: &str = "ID";

/// The tags as the client sent them, where the registry's sorted set differs.
pub(crate) const TAGS: &str = "Tags";

/// The TTL of a static check, whose status never changes by itself, in ms: a year.
pub(crate) const STATIC_TTL_MS: u64 = 365 * 24 * 3_600 * 1_000;

/// The fields of a service that are shown as they were given.
const PASSTHROUGH_FIELDS: [&str; 7] =
    ["Kind", "TaggedAddresses", "Weights", "EnableTagOverride", "Proxy", "Locality", "SocketPath"];

pub(crate) fn is_maintenance(check_id: &str) -> bool {
    check_id == NODE_MAINTENANCE || check_id.starts_with(MAINTENANCE)
}

/// Whether a node stands for the agent: the cluster, or the machine of one of its callers.
pub(crate) fn is_agent_node(node: &str) -> bool {
    node == NODE || machine_host(node).is_some()
}

/// The name in the registry of an instance that has a node of its own.
pub(crate) fn qualified_instance_name(node: &str, id: &str) -> String {
    format!("{id}@{node}")
}

/// Whether the fields beside an instance are those of `id` at `node`. Another pair can have the same [`qualified_instance_name`].
pub(crate) fn has_node_and_id(fields: &Map<String, Value>, node: &str, id: &str) -> bool {
    fields.get(AT_NODE).is_some_and(|own| own == node) && fields.get(ID).is_some_and(|own| own == id)
}

/// The node that an instance is on.
pub(crate) fn consul_node_name(program: &InstanceWithHealth) -> &str {
    program.more.get(AT_NODE).and_then(Value::as_str).unwrap_or(NODE)
}

/// An instance's ID, which is unique on its node.
pub(crate) fn consul_service_id(program: &InstanceWithHealth) -> &str {
    program.more.get(ID).and_then(Value::as_str).unwrap_or(&program.instance.instance)
}

/// A service's pass-through fields, with defaults for those that were not given.
fn passthrough_fields(program: &InstanceWithHealth) -> Map<String, Value> {
    let mut fields: Map<String, Value> = [
        ("Kind", json!("")),
        ("TaggedAddresses", json!({})),
        ("Proxy", json!({})),
        ("Connect", json!({})),
        ("Weights", json!({"Passing": 1, "Warning": 1})),
        ("EnableTagOverride", json!(false)),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value))
    .collect();
    let passthrough = program.more.iter().filter(|(name, _)| PASSTHROUGH_FIELDS.contains(&name.as_str()));
    fields.extend(passthrough.map(|(name, value)| (name.clone(), value.clone())));
    fields
}

fn service_tags(program: &InstanceWithHealth) -> Value {
    program.more.get(TAGS).cloned().unwrap_or_else(|| json!(program.instance.registration.tags))
}

/// A service as agents show it.
pub(crate) fn agent_service_row(program: &InstanceWithHealth) -> Value {
    let Instance { service, registration, .. } = &program.instance;
    let Registration { address, port, meta, .. } = registration;
    let mut row = passthrough_fields(program);
    row.extend(into_json_object(json!({
        "ID": consul_service_id(program), "Service": service, "Tags": service_tags(program), "Meta": meta, "Port": port, "Address": address,
        "Datacenter": DATACENTER, "CreateIndex": program.revision.0, "ModifyIndex": program.revision.0,
    })));
    Value::Object(row)
}

/// A service beside its node, as the catalogue shows it.
pub(crate) fn catalog_service_row(
    program: &InstanceWithHealth,
    known: &RegistrySnapshot,
    here: IpAddr,
) -> Value {
    let Instance { service, registration, .. } = &program.instance;
    let Registration { address, port, meta, .. } = registration;
    let mut row = into_json_object(node_row(consul_node_name(program), known, here));
    let meta_of_node = row.remove("Meta");
    row.insert("NodeMeta".to_owned(), meta_of_node.unwrap_or_default());
    for (name, value) in passthrough_fields(program) {
        row.insert(format!("Service{name}"), value);
    }
    row.extend(into_json_object(json!({
        "ServiceID": consul_service_id(program), "ServiceName": service, "ServiceTags": service_tags(program), "ServiceMeta": meta,
        "ServiceAddress": address, "ServicePort": port,
        "CreateIndex": program.revision.0, "ModifyIndex": program.revision.0,
    })));
    Value::Object(row)
}

/// A node's JSON object. `here` is the address at which the caller reached the cluster.
pub(crate) fn node_row(name: &str, known: &RegistrySnapshot, here: IpAddr) -> Value {
    let more = known.machines.get(name).map(|machine| &machine.more);
    let extra_field = |field: &str| more.and_then(|more| more.get(field)).cloned();
    let address = match name {
        NODE => json!(here),
        _ => extra_field("Address").unwrap_or_else(|| json!(machine_host(name).unwrap_or_default())),
    };
    let tagged = extra_field("TaggedAddresses").unwrap_or_else(|| json!({"lan": address, "wan": address}));
    json!({
        "ID": extra_field("ID").unwrap_or_else(|| json!(uuid_from_name(name))), "Node": name, "Address": address,
        "Datacenter": DATACENTER, "TaggedAddresses": tagged, "Meta": extra_field("Meta").unwrap_or_else(|| json!({})),
        "Locality": extra_field("Locality"), "CreateIndex": 1, "ModifyIndex": 1,
    })
}

/// All nodes' names: the cluster, those registered in the catalog, and callers' machines with checks or instances of their own.
pub(crate) fn node_names(known: &RegistrySnapshot) -> impl Iterator<Item = &str> {
    let machines =
        known.machines.iter().filter(|(name, machine)| is_agent_node(name) || !machine.more.is_empty());
    let callers = known.programs.iter().map(consul_node_name).filter(|node| is_agent_node(node));
    let others: BTreeSet<&str> = machines.map(|(name, _)| name.as_str()).chain(callers).collect_set();
    [NODE].into_iter().chain(others.into_iter().filter(|name| *name != NODE))
}

/// The node called `name`, preferring an exact match to a case-insensitive one.
pub(crate) fn find_node_name<'a>(known: &'a RegistrySnapshot, name: &str) -> Option<&'a str> {
    node_names(known).filter(|node| node.eq_ignore_ascii_case(name)).min_by_key(|node| *node != name)
}

/// The JSON object of an instance's or a node's check.
pub(crate) fn check_row(
    node: &str,
    id: &str,
    program: Option<&InstanceWithHealth>,
    checked: &CheckWithResult,
) -> Value {
    let extra_field = |field: &str| checked.more.get(field).cloned();
    let time = |field: &str, time_ms: u64| {
        extra_field(field).unwrap_or_else(|| {
            json!(checked.check.ttl_ms.map_or_else(|| format_go_duration(time_ms), |_| String::new()))
        })
    };
    let service = program.map(|program| (consul_service_id(program), &program.instance));
    json!({
        "Node": node, "CheckID": id, "Name": extra_field("Name").unwrap_or_else(|| json!(id)),
        "Status": checked.finding.status, "Notes": extra_field("Notes").unwrap_or_else(|| json!("")),
        "Output": checked.finding.output,
        "ServiceID": service.map_or("", |(id, _)| id),
        "ServiceName": service.map_or("", |(_, instance)| &instance.service),
        "ServiceTags": program.map_or_else(|| json!([]), service_tags),
        "Type": extra_field("Type").unwrap_or_else(|| json!(check_type_name(&checked.check))),
        "Interval": time("Interval", checked.check.interval_ms), "Timeout": time("Timeout", checked.check.timeout_ms),
        "ExposedPort": 0, "Definition": extra_field("Definition").unwrap_or_else(|| json!({})),
        "CreateIndex": 1, "ModifyIndex": 1,
    })
}

fn check_type_name(check: &Check) -> &'static str {
    match check {
        Check { http: Some(_), .. } => "http",
        Check { tcp: Some(_), .. } => "tcp",
        Check { ttl_ms: Some(STATIC_TTL_MS), .. } => "",
        _ => "ttl",
    }
}

/// The registered checks of `machine`, shown as those of the node `name`.
pub(crate) fn machine_check_rows(name: &str, machine: &str, known: &RegistrySnapshot) -> Vec<Value> {
    let own = known.machines.get(machine).into_iter().flat_map(|RegisteredMachine { checks, .. }| checks);
    own.map(|(id, checked)| check_row(name, id, None, checked)).collect()
}

/// Like `machine_check_rows`, preceded by the check that every agent has.
pub(crate) fn node_check_rows(name: &str, machine: &str, known: &RegistrySnapshot) -> Vec<Value> {
    let alive = is_agent_node(name).then(|| {
        json!({
            "Node": name, "CheckID": SERF_CHECK_ID, "Name": "Serf Health Status", "Status": HealthStatus::Passing, "Notes": "",
            "Output": "Agent alive and reachable", "ServiceID": "", "ServiceName": "", "ServiceTags": [], "Type": "",
            "Interval": "", "Timeout": "", "ExposedPort": 0, "Definition": {}, "CreateIndex": 1, "ModifyIndex": 1,
        })
    });
    alive.into_iter().chain(machine_check_rows(name, machine, known)).collect()
}

/// The checks of an instance.
pub(crate) fn instance_check_rows(program: &InstanceWithHealth) -> impl Iterator<Item = Value> {
    program
        .checks
        .iter()
        .map(move |(id, checked)| check_row(consul_node_name(program), id, Some(program), checked))
}

/// Indexes rows by their string field `id`. Among rows with the same value the last one wins.
pub(crate) fn index_rows_by(id: &str, rows: impl IntoIterator<Item = Value>) -> Map<String, Value> {
    rows.into_iter().map(|row| (row[id].as_str().unwrap_or_default().to_owned(), row)).collect()
}

fn into_json_object(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(fields) => fields,
        _ => unreachable!("these rows are written as objects"),
    }
}

/// A UUID derived from `name`, equal on all nodes.
fn uuid_from_name(name: &str) -> String {
    let half = |seed: u64| {
        name.bytes().fold(seed, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
    };
    format_uuid(u128::from(half(0xcbf2_9ce4_8422_2325)) << 64 | u128::from(half(0x9e37_79b9_7f4a_7c15)))
}

/// Formats 128 bits as a UUID.
pub(crate) fn format_uuid(bits: u128) -> String {
    let digits = format!("{bits:032x}");
    [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-")
}
