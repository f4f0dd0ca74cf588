//! `flotilla doctor`: what is wrong, and what to do. Owns the asking; what the answers mean is `cluster`'s to say of nodes
//! that run, and `machine`'s of the one that this is.

mod balance;
mod certificates;
mod cluster;
mod finding;
mod formation;
mod machine;
mod service_user;

use crate::config::LoadedConfig;
use crate::status::survey::{HttpReader, Surveyor};
use cluster::{Ahead, Answers};
use cluster_health::NodeReader;
use finding::{Finding, Level};
use formation::OwnAddress;
use kvserver::service::{ClusterView, NodeStatus};
use raftstore::{Clock, SystemClock};
use service_cli::arguments::parse_timeout;
use service_cli::output::OutputFormat;
use service_cli::readyz::unready;
use service_cli::terminal::say;
use service_cli::{Failure, Nodes};
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

/// How often a node is asked for the time: the quickest answer says it best.
const CLOCK_LOOKS: usize = 3;

/// How long a node may take to answer that is to run on this machine.
const OWN_TIME_MAX: Duration = Duration::from_secs(2);

/// Looks at clocks, disks, ports, settings, files and memory, and says what to do.
///
/// Asks the nodes of a cluster that runs. With --machine it looks at this machine instead, as the node would meet it that
/// `flotilla server` starts here with the same environment and --config: before its first start, or beside it.
/// With /etc/flotilla/flotilla.toml it examines the node as the systemd unit starts it: with the variables in
/// /etc/default/flotilla, and as the user flotilla.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flotilla doctor                                 the cluster of `flotilla dev`
  flotilla doctor --nodes 10.0.0.1:7101           the cluster that this node belongs to
  flotilla doctor --machine                       this machine, for the node of the systemd unit
  flotilla doctor --machine --config node.toml    this machine, before a node starts on it

Exit codes: 0 nothing is bad, though there may be warnings, 1 something is, or no node answered, 2 wrong command line or
configuration.")]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    nodes: Nodes,
    /// Look at this machine, for a node that is to run on it.
    #[arg(long, conflicts_with = "nodes")]
    pub(crate) machine: bool,
    /// That node's configuration file (TOML) [default: /etc/flotilla/flotilla.toml if it exists]
    #[arg(long, value_name = "FILE", requires = "machine")]
    pub(crate) config: Option<std::path::PathBuf>,
    /// Any of its settings, by the path that it has in the file; may be repeated.
    #[arg(long, value_name = "FIELD=VALUE", requires = "machine")]
    pub(crate) set: Vec<String>,
    /// What the findings look like.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
    /// How long to wait for each node: 500ms, 2s (or 2), 1m; at most 1m
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_timeout)]
    timeout: Duration,
}

/// Examines a cluster.
pub(crate) async fn of_cluster(args: DoctorArgs) -> Result<ExitCode, Failure> {
    let surveyor = Surveyor::new(&args.nodes, args.timeout)?;
    let (reader, survey) = (&surveyor.reader, surveyor.survey().await);
    let members = survey.iter().flat_map(|survey| &survey.cluster.nodes).map(|node| node.http.clone());
    let addresses: BTreeSet<String> = members.chain(surveyor.seeds.iter().cloned()).collect();
    let mut findings = formation::of_cluster(&unready(addresses).await?);
    let survey = match survey {
        // Before a cluster has formed, its nodes know no token and answer nothing else.
        Err(_) if !findings.is_empty() => return tell(&findings, args.output),
        survey => survey?,
    };
    let answers = survey.read_each(|address| async move { Some(answers(reader, address).await) }).await;
    let map = reader.first_map(survey.addresses()).await;
    // A cluster that has not formed has no groups that could be served.
    let has_groups = survey.cluster.epoch > 0 || findings.is_empty();
    let examined = cluster::examine(&survey, map.as_ref(), &answers);
    findings.extend(examined.into_iter().filter(|finding| has_groups || finding.check != "groups"));
    tell(&findings, args.output)
}

/// Examines this machine for the node of a configuration; it may open so many `files`.
pub(crate) async fn of_machine(
    LoadedConfig { config, warnings, files: sources, unit }: LoadedConfig<'_>,
    files: usize,
    output: OutputFormat,
) -> Result<ExitCode, Failure> {
    // Where it listens everywhere, it is asked on this machine's own address.
    let address = config.http_listen.replace("0.0.0.0:", "127.0.0.1:").replace("[::]:", "[::1]:");
    let running = Surveyor::new(&address.clone().into(), OWN_TIME_MAX)?.reader.status(&address).await.ok();
    let mut findings: Vec<Finding> = warnings
        .into_iter()
        .map(|warning| Finding::warning("settings", warning, "correct or remove the setting that is named"))
        .collect();
    let sources: Vec<String> = sources.iter().map(|file| file.display().to_string()).collect();
    let sources = if sources.is_empty() { "no configuration file".to_owned() } else { sources.join(" and ") };
    let about = format!("n{} of cluster {}, data in {}", config.node, config.cluster, config.data.display());
    findings.push(Finding::ok("settings", format!("{about}; read {sources}")));
    if let Some(unit) = &unit {
        findings.extend(service_user::examine(&config, unit).await?);
    }
    let peers = formation::of_machine(&config).await;
    // Its peer port needs no token, and takes the node's own certificate.
    let running =
        running.or_else(|| peers.is_running.then(|| NodeStatus { id: config.node, ..NodeStatus::default() }));
    findings.extend(machine::examine(&config, running, files, peers.own_address).await);
    let position = if peers.own_address == OwnAddress::Wrong { 0 } else { findings.len() };
    findings.splice(position..position, peers.findings);
    tell(&findings, output)
}

fn tell(findings: &[Finding], output: OutputFormat) -> Result<ExitCode, Failure> {
    say(&match output {
        OutputFormat::Text => finding::to_text(findings),
        OutputFormat::Json => finding::to_json(findings),
    })?;
    let is_bad = findings.iter().any(|finding| finding.level == Level::Bad);
    Ok(if is_bad { ExitCode::from(1) } else { ExitCode::SUCCESS })
}

/// What a node answers beside its status.
async fn answers(reader: &HttpReader, address: &str) -> Answers {
    let metrics = reader.metrics(address).await.unwrap_or_default();
    let limits = reader.get::<ClusterView>(address, "/v1/cluster").await.ok().map(|view| view.limits);
    let mut clock: Option<Ahead> = None;
    for _ in 0..CLOCK_LOOKS {
        let before = SystemClock.now_ms();
        let Ok(status) = reader.status(address).await else { continue };
        let looked = ahead(before, status.clock_ms, SystemClock.now_ms());
        clock = clock.into_iter().chain(looked).min_by_key(|ahead| ahead.within_ms);
    }
    Answers { clock, metrics, limits }
}

/// By how much a clock is ahead that showed `told` between `before` and `after` by this machine's; none where the node did
/// not tell.
fn ahead(before: u64, told: u64, after: u64) -> Option<Ahead> {
    let [before, told_ms, after] = [before, told, after].map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
    let took = after.saturating_sub(before).max(0);
    // Either clock shows whole milliseconds.
    let within_ms = took / 2 + 1;
    (told > 0).then(|| Ahead { ms: told_ms.saturating_sub(before).saturating_sub(took / 2), within_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock is read off the middle of the time that its answer took.
    #[test]
    fn clocks() {
        assert_eq!(ahead(1_000, 1_010, 1_020), Some(Ahead { ms: 0, within_ms: 11 }));
        assert_eq!(ahead(1_000, 500, 1_000), Some(Ahead { ms: -500, within_ms: 1 }));
        assert_eq!(ahead(1_000, 0, 1_020), None);
    }
}
