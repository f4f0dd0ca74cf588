//! `flotilla doctor`: finds problems and suggests fixes. This module collects the data; `cluster` evaluates running nodes,
//! and `machine` the local machine.

mod balance;
mod certificates;
mod cluster;
mod finding;
mod foreign_nodes;
mod formation;
mod links;
mod lost_controller;
mod lost_group;
mod lost_majority;
mod machine;
mod service_user;
mod shards;
mod zones;

use crate::config::ConfigWithSources;
use crate::give_up::GIVEN_UP_PATH;
use crate::status::quorum_reader::QuorumReader;
use crate::status::survey::{ClusterStatusCollector, ReqwestNodeFetcher};
use crate::status::{chunk_storage, stored_data};
use cluster::{MeasuredClockOffset, NodeDiagnosticData};
use cluster_health::NodeHttpFetcher;
use finding::{DoctorFinding, FindingSeverity};
use formation::OwnAddressValidity;
use kvserver::service::{ClusterRoutingView, GivenUpGroupsJson, NodeStatus};
use raftstore::{SystemClock, WallClockSource};
use service_cli::arguments::parse_timeout;
use service_cli::output::OutputFormat;
use service_cli::readyz::unready_nodes;
use service_cli::terminal::print_text;
use service_cli::{Failure, NodesFlag};
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

/// Clock samples per node; the fastest response is the most accurate.
const CLOCK_SAMPLES: usize = 3;

/// Timeout for the node on this machine.
const LOCAL_NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Check clocks, disks, ports, settings, files and memory, and suggest fixes.
///
/// Checks the nodes of a running cluster. With --machine it checks this machine instead, for the node that `flotilla server`
/// would start with the same environment and --config, whether or not it is running. With /etc/flotilla/flotilla.toml it
/// checks the node as the systemd unit starts it: with the variables in /etc/default/flotilla, and as the user flotilla.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flotilla doctor                                 the cluster of `flotilla dev`
  flotilla doctor --nodes 10.0.0.1:7101           the cluster that this node belongs to
  flotilla doctor --machine                       this machine, for the node of the systemd unit
  flotilla doctor --machine --config node.toml    this machine, before a node starts on it

Exit codes: 0 no bad finding (warnings are possible), 1 a bad finding, or no node answered, 2 wrong command line or
configuration.")]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    nodes: NodesFlag,
    /// Check this machine's fitness to run a node.
    #[arg(long, conflicts_with = "nodes")]
    pub(crate) machine: bool,
    /// That node's configuration file (TOML) [default: /etc/flotilla/flotilla.toml if it exists]
    #[arg(long, value_name = "FILE", requires = "machine")]
    pub(crate) config: Option<std::path::PathBuf>,
    /// Override a setting, by its path in the file; may be repeated.
    #[arg(long, value_name = "FIELD=VALUE", requires = "machine")]
    pub(crate) set: Vec<String>,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
    /// How long to wait for each node: 500ms, 2s (or 2), 1m; at most 1m
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_timeout)]
    timeout: Duration,
}

/// Examines a cluster.
pub(crate) async fn check_cluster(args: DoctorArgs) -> Result<ExitCode, Failure> {
    let surveyor = ClusterStatusCollector::new(&args.nodes, args.timeout)?;
    let (reader, survey) = (&surveyor.reader, surveyor.collect_reports().await);
    let members = survey.iter().flat_map(|survey| &survey.cluster.nodes).map(|node| node.http.clone());
    let addresses: BTreeSet<String> = members.chain(surveyor.seeds.iter().cloned()).collect();
    let (foreign, unready) =
        tokio::join!(foreign_nodes::check_cluster_ids(reader, &addresses), unready_nodes(addresses.clone()));
    let unready = unready?;
    let mut findings = formation::unready_node_findings(&unready);
    let survey = match survey {
        // Before a cluster has formed, its nodes know no tokens and reject other requests.
        Err(_) if !findings.is_empty() => return print_findings(&findings, args.output),
        Err(failure) => {
            return print_findings(
                &[lost_majority::check_without_status(&unready).ok_or(failure)?],
                args.output,
            );
        }
        Ok(survey) => survey,
    };
    let answers =
        survey.query_each_node(|address| async move { Some(probe_node(reader, address).await) }).await;
    let metrics = answers.iter().map(|(node, answer)| (*node, &answer.metrics));
    let quorum = QuorumReader::new(&survey, metrics, args.timeout)?;
    let map = reader.fetch_first_map(quorum.addresses.clone()).await;
    // A cluster that has not formed has no groups that could be served.
    let has_groups = survey.cluster.epoch > 0 || findings.is_empty();
    findings.extend(foreign);
    let examined = cluster::evaluate_cluster(&survey, map.as_ref(), &answers);
    findings.extend(examined.into_iter().filter(|finding| has_groups || finding.check != "groups"));
    if survey.cluster.epoch > 0 {
        findings.extend(lost_majority::check_lost_majority(
            &survey.health(),
            &Vec::from_iter(survey.statuses().cloned()),
        ));
    }
    let given_up: GivenUpGroupsJson =
        reader.get_json(&quorum.addresses[0], GIVEN_UP_PATH).await.unwrap_or_default();
    findings.extend(lost_controller::check_lost_controller(&survey.health()));
    findings.extend(lost_group::check_lost_groups(&survey.health(), map.as_ref(), &given_up.groups));
    findings.extend(map.iter().flat_map(zones::check_zones));
    let shard_list = quorum.reader.get_json(&quorum.addresses[0], "/v1/cluster/shards");
    let (storage, data, shard_list) =
        tokio::join!(chunk_storage::fetch(reader, &survey), stored_data::fetch(&quorum), shard_list);
    // A node of an earlier release has no such list.
    findings.extend(shard_list.iter().flat_map(shards::check_shard_balance));
    let released = chunk_storage::fetch_released(&quorum.reader, &quorum.addresses[0], &storage).await;
    let problems = chunk_storage::problems(&storage, released);
    findings.extend(problems.map(|(saw, advice)| DoctorFinding::warning("chunks", saw, advice)));
    findings.extend(data.findings.into_iter().map(|it| match it.finding.is_loss {
        true => DoctorFinding::bad("data", it.finding.problem, it.finding.advice),
        false => DoctorFinding::warning("data", it.finding.problem, it.finding.advice),
    }));
    print_findings(&findings, args.output)
}

/// Examines this machine for the configured node; `files` is the open-file limit.
pub(crate) async fn check_machine(
    ConfigWithSources { config, warnings, files: sources, unit }: ConfigWithSources<'_>,
    files: usize,
    output: OutputFormat,
) -> Result<ExitCode, Failure> {
    // Reach a wildcard listener through loopback.
    let address = config.http_listen.replace("0.0.0.0:", "127.0.0.1:").replace("[::]:", "[::1]:");
    let running = ClusterStatusCollector::new(&address.clone().into(), LOCAL_NODE_TIMEOUT)?
        .reader
        .fetch_status(&address)
        .await
        .ok();
    let mut findings: Vec<DoctorFinding> = warnings
        .into_iter()
        .map(|warning| {
            DoctorFinding::warning("settings", warning, "correct or remove the setting that is named")
        })
        .collect();
    let sources: Vec<String> = sources.iter().map(|file| file.display().to_string()).collect();
    let sources = if sources.is_empty() { "no configuration file".to_owned() } else { sources.join(" and ") };
    let about = format!("n{} of cluster {}, data in {}", config.node, config.cluster, config.data.display());
    findings.push(DoctorFinding::ok("settings", format!("{about}; read {sources}")));
    if let Some(unit) = &unit {
        findings.extend(service_user::check_file_access(&config, unit).await?);
    }
    let peers = formation::probe_peers(&config).await;
    // Its peer port needs no token, and takes the node's own certificate.
    let running =
        running.or_else(|| peers.is_running.then(|| NodeStatus { id: config.node, ..NodeStatus::default() }));
    findings.extend(machine::run_machine_checks(&config, running, files, peers.own_address).await);
    let position = if peers.own_address == OwnAddressValidity::Wrong { 0 } else { findings.len() };
    findings.splice(position..position, peers.findings);
    print_findings(&findings, output)
}

fn print_findings(findings: &[DoctorFinding], output: OutputFormat) -> Result<ExitCode, Failure> {
    print_text(&match output {
        OutputFormat::Text => finding::to_text(findings),
        OutputFormat::Json => finding::to_json(findings),
    })?;
    let is_bad = findings.iter().any(|finding| finding.level == FindingSeverity::Bad);
    Ok(if is_bad { ExitCode::from(1) } else { ExitCode::SUCCESS })
}

/// Reads a node's metrics, limits and clock offset.
async fn probe_node(reader: &ReqwestNodeFetcher, address: &str) -> NodeDiagnosticData {
    let metrics = reader.fetch_metrics(address).await.unwrap_or_default();
    let limits =
        reader.get_json::<ClusterRoutingView>(address, "/v1/cluster").await.ok().map(|view| view.limits);
    let mut clock: Option<MeasuredClockOffset> = None;
    for _ in 0..CLOCK_SAMPLES {
        let before = SystemClock.now_ms();
        let Ok(status) = reader.fetch_status(address).await else { continue };
        let looked = estimate_clock_offset(before, status.clock_ms, SystemClock.now_ms());
        clock = clock.into_iter().chain(looked).min_by_key(|ahead| ahead.within_ms);
    }
    NodeDiagnosticData { clock, metrics, limits }
}

/// The offset of a clock that read `told` between the local times `before` and `after`; `None` if the node reported no time.
fn estimate_clock_offset(before: u64, reported: u64, after: u64) -> Option<MeasuredClockOffset> {
    let [before, reported_ms, after] =
        [before, reported, after].map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
    let took = after.saturating_sub(before).max(0);
    // Both clocks round to milliseconds.
    let within_ms = took / 2 + 1;
    (reported > 0).then(|| MeasuredClockOffset {
        ms: reported_ms.saturating_sub(before).saturating_sub(took / 2),
        within_ms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock is compared with the midpoint of the request.
    #[test]
    fn clocks() {
        assert_eq!(
            estimate_clock_offset(1_000, 1_010, 1_020),
            Some(MeasuredClockOffset { ms: 0, within_ms: 11 })
        );
        assert_eq!(
            estimate_clock_offset(1_000, 500, 1_000),
            Some(MeasuredClockOffset { ms: -500, within_ms: 1 })
        );
        assert_eq!(estimate_clock_offset(1_000, 0, 1_020), None);
    }
}
