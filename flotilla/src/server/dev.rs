//! `flotilla dev`: a whole cluster in one process on loopback, for experiments and failure injection. Manages and cleans up
//! the data directory; each node runs as under `flotilla server`.
//!
//! ```text
//!   console ── Playground ──▶ fleet ── orders ──▶ driver, one a node ──▶ node
//!                                                   └──▶ switch ──▶ the node's networks
//! ```

mod arguments;
mod control;
mod directory;
mod driver;
pub(crate) mod services;
mod settings;
mod switch;

#[cfg(test)]
mod tests;

pub(crate) use arguments::DevArgs;
pub(crate) use directory::{DevDirectory, is_dev_directory};

use crate::descriptors;
use crate::server::backup_runner::BackupLauncher;
use crate::server::config::Config;
use crate::server::node_access::{build_access, read_first_token};
use crate::server::node_lifecycle::RunningNode;
use crate::server::services::ServiceStartupContext;
use access::AuditedSpaces;
use common::task::SpawnBoxed;
use control::DevClusterControl;
use driver::DevNodeDriver;
use futures_util::future::try_join_all;
use kvserver::NodeConfig;
use proto::NodeId;
use service_cli::Failure;
use service_cli::signals::ShutdownSignalReceiver;
use service_cli::terminal::print_text;
use service_host::{LogTail, PartState, PartStatus, Playground};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Runs the cluster until a signal or a node failure. `files` is the open-file limit, and `log` holds recent log lines. The
/// caller drops `place` after the runtime.
pub(crate) async fn run(
    args: DevArgs,
    place: &mut Option<DevDirectory>,
    files: usize,
    log: Arc<LogTail>,
) -> Result<ExitCode, Failure> {
    let configs = settings::load_node_configs(&args)?;
    settings::check_ports(&configs)?;
    // Runs before anything exists that would need cleanup.
    let mut signals = ShutdownSignalReceiver::install_handlers()?;
    let place = place.insert(DevDirectory::create_or_reuse(&args)?);
    let greeting = |parts: &[PartStatus]| ready_message(&args, &configs, place.path(), parts);
    let (_, drivers) = create_drivers(configs.clone(), place.path(), files, &log)?;
    let nodes = tokio::select! {
        nodes = start_cluster(drivers, greeting) => nodes?,
        _ = signals.recv() => return Ok(ExitCode::SUCCESS),
    };
    let (end, ending) = watch::channel(false);
    let mut running = JoinSet::new();
    for (driver, node) in nodes {
        running.spawn_boxed(driver.supervise_node(node, ending.clone()));
    }
    tokio::select! {
        // A node that exits on its own has failed; shut the others down gracefully.
        Some(ended) = running.join_next() => {
            end.send_replace(true);
            let reason = unexpected_exit_failure(ended);
            tokio::select! {
                _ = running.join_all() => {}
                _ = signals.recv_force_quit() => {}
            }
            Err(reason)
        }
        signal = signals.recv() => {
            tracing::info!(%signal, "nodes stopping; signal again to stop at once");
            end.send_replace(true);
            tokio::select! {
                results = running.join_all() => results.into_iter().collect::<Result<(), _>>().map(|()| ExitCode::SUCCESS),
                signal = signals.recv_force_quit() => Ok(signal.exit_code()),
            }
        }
    }
}

fn unexpected_exit_failure(ended: Result<Result<(), Failure>, tokio::task::JoinError>) -> Failure {
    match ended {
        Ok(Err(error)) => error,
        Ok(Ok(())) => Failure::Failed("a node stopped unexpectedly".into()),
        Err(error) => Failure::Failed(format!("a node's task ended: {error}")),
    }
}

/// Creates the playground and a driver for each node, without starting any.
fn create_drivers(
    configs: Vec<Config>,
    data: &Path,
    files: usize,
    log: &Arc<LogTail>,
) -> Result<(Arc<dyn Playground>, Vec<DevNodeDriver>), Failure> {
    let (fleet, seats) = DevClusterControl::new(
        configs.iter().map(|config| (NodeId(config.node), config.http_listen.clone())),
    );
    let playground: Arc<dyn Playground> = Arc::new(fleet);
    let driver = |(config, seat): (Config, _)| {
        let config = Config { data: data.join(&config.data), ..config };
        let audited_spaces = Arc::<AuditedSpaces>::default();
        audited_spaces.set(&config.audit.writes);
        let access = build_access(&config, audited_spaces);
        let first_token = read_first_token(&config)?;
        let traces = config.traces.export_config().map_err(Failure::Usage)?;
        let mut node_config: NodeConfig = (&config).into();
        descriptors::cap_connections(files, &mut node_config);
        let surroundings = ServiceStartupContext {
            backups: BackupLauncher::new(&config, Arc::default()),
            custom_settings: config.services.1,
            settings: config.services.0,
            chunks: config.chunks,
            founding_replicas: config.replicas,
            founding_wait: Duration::ZERO,
            log: log.clone(),
            playground: Some(playground.clone()),
            access,
            tls: Arc::default(),
            traces,
        };
        Ok(DevNodeDriver::new(node_config, surroundings, first_token, seat))
    };
    let drivers =
        configs.into_iter().zip(seats).map(driver).collect::<Result<Vec<DevNodeDriver>, Failure>>()?;
    Ok((playground, drivers))
}

/// Starts all nodes, waits until they respond and every group has a leader, and prints `greeting`. On error, stops the
/// started nodes.
async fn start_cluster(
    drivers: Vec<DevNodeDriver>,
    greeting: impl FnOnce(&[PartStatus]) -> String,
) -> Result<Vec<(DevNodeDriver, RunningNode)>, Failure> {
    let mut nodes = Vec::new();
    let outcome = start_nodes(drivers, &mut nodes)
        .await
        .and_then(|()| print_text(&greeting(&nodes[0].1.service_parts())));
    if let Err(error) = outcome {
        let stops = nodes.into_iter().map(|(_, node)| node.shutdown_node(Duration::ZERO));
        let mut stopping: JoinSet<_> = stops.collect();
        while let Some(stopped) = stopping.join_next().await {
            tracing::debug!(?stopped, "node stopped, since another could not start");
        }
        return Err(error);
    }
    Ok(nodes)
}

async fn start_nodes(
    drivers: Vec<DevNodeDriver>,
    nodes: &mut Vec<(DevNodeDriver, RunningNode)>,
) -> Result<(), Failure> {
    for driver in drivers {
        let node = driver.start_node().await?;
        nodes.push((driver, node));
    }
    // Together: this starts the services, and a node with a new disk needs those of the others.
    try_join_all(nodes.iter().map(|(driver, node)| driver.wait_ready(node))).await.map(drop)
}

/// The ready message. Programs may parse its first line. `parts` are those of a ready node, whose only failed listeners are
/// those that cannot ask for a token.
fn ready_message(args: &DevArgs, configs: &[Config], data: &Path, parts: &[PartStatus]) -> String {
    let urls = Vec::from_iter(configs.iter().map(|config| format!("http://{}", config.http_listen)));
    let kept = if args.data.is_some() { "kept" } else { "removed at the end" };
    let mut text = format!("ready: {}  (data in {}, {kept}; Ctrl-C stops)\n", urls.join(" "), data.display());
    let services = Vec::from_iter(configs.iter().map(|config| &config.services));
    let mut closed = Vec::new();
    for (index, (name, address)) in services[0].listen_addresses().enumerate() {
        if parts
            .iter()
            .filter(|part| part.listen.as_deref() == Some(address))
            .all(|part| PartState::from_name(part.state) == Some(PartState::Failed))
        {
            closed.push(name);
            continue;
        }
        let addresses =
            services.iter().filter_map(|services| Some(services.listen_addresses().nth(index)?.1));
        text.push_str(&format!("{name}: {}\n", addresses.collect::<Vec<_>>().join(" ")));
    }
    if !closed.is_empty() {
        let names = closed.join(",");
        text.push_str(&format!(
            "ports that cannot ask for a token stay closed; to open them: --set access.public={names}\n"
        ));
    }
    let settings = &services[0].0;
    for name in args.only.iter().filter(|name| *name != "console" && settings[*name].doors.is_none()) {
        text.push_str(&format!("{name}: {}/v1/{name}\n", urls[0]));
    }
    if settings["console"].is_enabled {
        text.push_str(&format!("open {}/ in a browser\n", urls[0]));
    }
    text
}
