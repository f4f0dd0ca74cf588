//! Instances whose HTTP check always succeeds. None may turn critical or be removed, and no Consul session that depends on such a
//! check may end, although the node that probes it is paused with a request in flight.

use super::consul::create_session;
use super::registry::{registration, request};
use crate::cluster::{Port, Workload};
use crate::context::Context;
use crate::model::expiry::{self, Entry};
use crate::protocol::unexpected;
use crate::report::Report;
use futures_util::future::{join3, try_join_all};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::time::sleep;

const SERVICE: &str = "healthy";

/// Enough that each node probably probes one.
const INSTANCES: usize = 6;

const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// The backend may share the driver's process. If that stalls for longer, probes can time out with good reason.
const DRIVER_STALL_MAX: Duration = Duration::from_secs(2);

pub(super) async fn prepare(context: &Context) -> io::Result<()> {
    let Some(backend) = context.cluster.backend_address() else { return Ok(()) };
    try_join_all((0..INSTANCES).map(|number| prepare_instance(context, &backend, number))).await.map(drop)
}

pub(super) async fn run(context: &Context) -> Report {
    if context.cluster.backend_address().is_none() {
        return Report::default();
    }
    let sessions = async {
        match context.cluster.supports(Workload::ConsulLocks) {
            true => Some(observe(context, |node| live_sessions(context, node)).await),
            false => None,
        }
    };
    let instances = observe(context, |node| passing_instances(context, node));
    let (instances, sessions, stalled_at) = join3(instances, sessions, first_stall(context)).await;
    let check = |subject, mut entries: Vec<Entry>| {
        for entry in &mut entries {
            entry
                .reads
                .retain(|(read, is_present)| *is_present || stalled_at.is_none_or(|at| read.received < at));
        }
        Report::of(subject, expiry::check(&entries, false))
    };
    let sessions = sessions.map(|sessions| check("Consul sessions on healthy checks", sessions));
    Report::merge([check("healthy instances", instances)].into_iter().chain(sessions))
}

async fn prepare_instance(context: &Context, backend: &str, number: usize) -> io::Result<()> {
    let name = &format!("{SERVICE}-{number}");
    let check = &json!({
        "http": format!("http://{backend}/healthz"),
        "interval_ms": 1_000,
        "timeout_ms": PROBE_TIMEOUT.as_millis() as u64,
        "gone_after_ms": 2_000,
    });
    // A check is critical until its first probe, so a slow cluster may remove the instance before that.
    let register = |node| async move {
        let instance = format!("{SERVICE}/{name}");
        let found = request(context, node, "GET", &instance, "").await?;
        let state = if found.status == 404 { json!({}) } else { found.json()? };
        if state["checks"][name].is_null() {
            request(context, node, "PUT", &instance, &registration(0)).await?.success()?;
            request(context, node, "PUT", &format!("{instance}/checks/{name}"), &check.to_string())
                .await?
                .success()?;
        }
        if state["checks"][name]["status"] == "passing" { Ok(()) } else { Err(unexpected(state)) }
    };
    context.retry(register).await?;
    if context.cluster.supports(Workload::ConsulLocks) {
        let session = json!({"Name": name, "Checks": [name]});
        context.retry(|node| create_session(context, node, &session)).await?;
    }
    Ok(())
}

/// Lists names until the run ends. Each name must stay from the first listing that contains it.
async fn observe<F>(context: &Context, list: impl Fn(usize) -> F) -> Vec<Entry>
where
    F: Future<Output = io::Result<BTreeSet<String>>>,
{
    let mut entries = BTreeMap::<String, Entry>::new();
    while context.is_running() {
        let node = context.pick_node();
        if let (span, Some(names)) = context.call(node, list(node)).await {
            for (name, entry) in &mut entries {
                entry.reads.push((span, names.contains(name)));
            }
            for name in names {
                entries.entry(name.clone()).or_insert_with(|| Entry::new(name, None, span));
            }
        }
        context.sleep_ms(800..=1_600).await;
    }
    entries.into_values().collect()
}

async fn passing_instances(context: &Context, node: usize) -> io::Result<BTreeSet<String>> {
    let instances =
        request(context, node, "GET", &format!("{SERVICE}?passing=true"), "").await?.json_list()?;
    Ok(instances.iter().filter_map(|instance| instance["instance"].as_str()).map(str::to_owned).collect())
}

async fn live_sessions(context: &Context, node: usize) -> io::Result<BTreeSet<String>> {
    let sessions = context.http(node, Port::Consul, "GET", "/v1/session/list", "").await?.json_list()?;
    let names = sessions.iter().filter_map(|session| session["Name"].as_str());
    Ok(names.filter(|name| name.starts_with(SERVICE)).map(str::to_owned).collect())
}

/// When the driver first did not run for too long.
async fn first_stall(context: &Context) -> Option<Duration> {
    while context.is_running() {
        let before = context.now();
        sleep(DRIVER_STALL_MAX / 10).await;
        if context.now() - before > DRIVER_STALL_MAX {
            return Some(before);
        }
    }
    None
}
