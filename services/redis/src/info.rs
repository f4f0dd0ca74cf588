//! `INFO`. It leaves out a field that has no true value, because monitoring takes a 0 for a measurement.

use crate::confinement::is_visible_to;
use crate::dataset_stats::{DatasetStats, StatsDemand};
use crate::node::RedisNodeState;
use crate::sentinel::monitor::run_id;
use bytes::Bytes;
use service_keyspace::{KeyCensus, REDIS_VERSION, is_keyword};
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::Instant;

/// The text of the named sections, or of all, for a client of the database `db`.
pub(crate) async fn render(
    node: &RedisNodeState,
    db: u16,
    private_database: Option<u16>,
    sections: &[Bytes],
) -> String {
    let is_named = |name: &str| sections.iter().any(|section| is_keyword(section, name));
    let wants_all = sections.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let mut dataset = match wants_all || is_named("memory") || is_named("keyspace") {
        true if sections.is_empty() => node.dataset_stats.read(StatsDemand::Incidental).await,
        true => node.dataset_stats.read(StatsDemand::Explicit).await,
        false => None,
    };
    if let (Some(dataset), Some(db)) = (&mut dataset, private_database) {
        dataset.retain_database(db);
    }
    let mut texts = Vec::new();
    let mut add = |section: &str, lines: &dyn Fn() -> String| {
        if wants_all || is_named(section) {
            texts.push(format!("# {section}\r\n{}", lines()));
        }
    };
    add("Server", &|| server(node));
    add("Clients", &|| clients(node, private_database));
    add("Memory", &|| memory(dataset.as_ref(), node.engine.eviction_policy(db).name()));
    add("Persistence", &persistence);
    add("Stats", &|| stats(node, private_database, dataset.as_ref()));
    add("Replication", &|| lines([("role", "master".into()), ("connected_slaves", "0".into())]));
    add("Cluster", &|| lines([("cluster_enabled", "0".into())]));
    if let Some(dataset) = &dataset {
        add("Keyspace", &|| keyspace(dataset));
    }
    texts.join("\r\n")
}

fn lines<N: AsRef<str>>(fields: impl IntoIterator<Item = (N, String)>) -> String {
    fields.into_iter().map(|(name, value)| [name.as_ref(), ":", &value, "\r\n"].concat()).collect()
}

fn server(node: &RedisNodeState) -> String {
    let port = node.host.door_address("redis").and_then(|address| address.rsplit(':').next()).unwrap_or("0");
    let uptime_seconds = node.started_at.elapsed().as_secs();
    lines([
        ("redis_version", REDIS_VERSION.into()),
        ("redis_mode", "standalone".into()),
        ("os", std::env::consts::OS.into()),
        ("arch_bits", usize::BITS.to_string()),
        ("process_id", std::process::id().to_string()),
        ("run_id", run_id(node.host.node().0)),
        ("tcp_port", port.into()),
        ("uptime_in_seconds", uptime_seconds.to_string()),
        ("uptime_in_days", (uptime_seconds / 86_400).to_string()),
    ])
}

fn clients(node: &RedisNodeState, viewer: Option<u16>) -> String {
    let mut clients = node.clients.all_clients();
    clients.retain(|client| is_visible_to(viewer, client.lock_attributes().private_database));
    let blocked = clients.iter().filter(|client| client.lock_attributes().is_blocked).count();
    lines([("connected_clients", clients.len().to_string()), ("blocked_clients", blocked.to_string())])
}

fn memory(dataset: Option<&DatasetStats>, eviction_policy: &str) -> String {
    let sizes = [
        ("used_memory", dataset.map(|dataset| dataset.bytes)),
        ("used_memory_rss", read_proc_bytes("/proc/self/status", "VmRSS:")),
        ("total_system_memory", read_proc_bytes("/proc/meminfo", "MemTotal:")),
        // Here 0 means no limit.
        ("maxmemory", dataset.map(|dataset| dataset.bytes_max.unwrap_or(0))),
    ];
    let known = sizes.into_iter().filter_map(|(name, bytes)| Some((name, bytes?)));
    let fields = known.flat_map(|(name, bytes)| {
        [(name.to_owned(), bytes.to_string()), (format!("{name}_human"), human_size(bytes))]
    });
    lines(fields) + &lines([("maxmemory_policy", eviction_policy.into())])
}

/// Every acknowledged write is in a synced log, so there is never anything to load or save.
fn persistence() -> String {
    lines([
        ("loading", "0".into()),
        ("rdb_bgsave_in_progress", "0".into()),
        ("rdb_last_bgsave_status", "ok".into()),
        ("aof_enabled", "1".into()),
    ])
}

fn stats(node: &RedisNodeState, viewer: Option<u16>, dataset: Option<&DatasetStats>) -> String {
    let mut fields = vec![
        ("total_connections_received", node.clients.accepted_count().to_string()),
        ("total_commands_processed", node.clients.commands.load(Relaxed).to_string()),
        ("event_loop_commands_processed", node.event_loop_commands.load(Relaxed).to_string()),
        ("typed_writes_processed", node.engine.typed_write_count().to_string()),
        ("instantaneous_ops_per_sec", node.command_rate.history(Instant::now())[0].to_string()),
        ("evicted_keys", node.engine.evicted_keys().to_string()),
    ];
    // The node's counters include the other databases.
    if viewer.is_some() {
        fields.clear();
    }
    // Not in the keyspace section, where some parsers take every line for a database.
    if dataset.is_some_and(|dataset| dataset.databases.iter().any(|(_, census)| census.is_estimate)) {
        fields.push(("keyspace_estimated", "1".into()));
    }
    lines(fields)
}

fn keyspace(dataset: &DatasetStats) -> String {
    lines(dataset.databases.iter().map(|(db, KeyCensus { keys, expiring_keys, average_ttl_ms, .. })| {
        (format!("db{db}"), format!("keys={keys},expires={expiring_keys},avg_ttl={average_ttl_ms}"))
    }))
}

/// A size that Linux reports in KiB; `None` on other systems.
fn read_proc_bytes(path: &str, label: &str) -> Option<u64> {
    let text = std::fs::read_to_string(path).ok()?;
    let size = text.lines().find_map(|line| line.strip_prefix(label))?;
    Some(size.strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
}

/// In Redis' notation, such as `1.50M`.
fn human_size(bytes: u64) -> String {
    match [(40, 'T'), (30, 'G'), (20, 'M'), (10, 'K')].into_iter().find(|(bits, _)| bytes >> bits > 0) {
        Some((bits, unit)) => format!("{:.2}{unit}", bytes as f64 / (1u64 << bits) as f64),
        None => format!("{bytes}B"),
    }
}
