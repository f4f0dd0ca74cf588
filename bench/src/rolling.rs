//! Measures the client impact of rolling changes: restarts, upgrades and certificate rotation.
//!
//! Each client is the only writer of its keys, so it knows their values; at the end every key is read through every node.
//! Failed operations are counted and reported at the end.

mod certificates;
mod check;
mod expected_value;
mod failures;
mod row;
mod stage;
mod stage_stats;
mod user;

use crate::cleanup::BenchOutcome;
use crate::cluster::{LocalCluster, NODES, worker_threads};
use crate::harness::HarnessArgs;
use crate::output::print_progress;
use crate::probe::HardwareBaseline;
use crate::report::Report;
use crate::servers::{START_TIME, ServerProcesses};
use crate::table::Table;
use crate::tasks::join_tasks;
use anyhow::{Context, Result};
use certificates::Certificates;
use clap::Args;
use common::task::SpawnBoxed;
use expected_value::{ExpectedValue, VALUE_BYTES};
use failures::FailureLog;
use futures_util::future::try_join_all;
use row::StageResultRow;
use serde_json::json;
use stage::RollingStage;
use stage_stats::CurrentStage;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use user::{KEYS, VerifyingClient};

/// Options of the rolling change benchmark.
#[derive(Debug, Args)]
pub struct RollingArgs {
    /// How many clients write and read meanwhile, each its own keys, one operation after the other.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    clients: u32,
    /// How long each stage lasts at least, in seconds.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// An older release's binary: a second cluster starts on it and is upgraded to this one.
    #[arg(long, value_name = "BINARY")]
    from: Option<PathBuf>,
    /// Rolls the second cluster back to the older release and forward again before finishing the upgrade.
    #[arg(long, requires = "from")]
    back: bool,
    /// Saves the nodes' logs in this directory, created if missing, to help diagnose failed requests.
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    #[command(flatten)]
    trial: HarnessArgs,
}

/// A cluster and the stages that it goes through.
#[derive(Debug)]
struct RollingScenario<'a> {
    /// In results.
    name: &'static str,
    /// The nodes' initial executable.
    program: &'a Path,
    /// The nodes' certificates; `None` without TLS.
    certificates: Option<&'a Certificates>,
    stages: Vec<RollingStage<'a>>,
}

impl<'a> RollingScenario<'a> {
    /// The restart comes last, so that all connections are reopened with the rotated certificates.
    fn secured(flotilla: &'a Path, certificates: &'a Certificates) -> Self {
        let stages =
            vec![RollingStage::Quiet, RollingStage::Certificates(certificates), RollingStage::Restart];
        Self { name: "secured", program: flotilla, certificates: Some(certificates), stages }
    }

    /// Without TLS, which an older release may not know.
    fn upgraded(flotilla: &'a Path, from: &'a Path, back: bool) -> Self {
        let mut stages = vec![RollingStage::Quiet, RollingStage::Upgrade(flotilla)];
        if back {
            stages.extend([RollingStage::Back(from), RollingStage::Upgrade(flotilla)]);
        }
        stages.push(RollingStage::Finish(flotilla));
        Self { name: "upgraded", program: from, certificates: None, stages }
    }
}

/// Runs all stages with the executable `flotilla`, until done or `stop` yields a signal. Always stops its servers.
///
/// # Errors
/// An operation failed, a write was lost, or a node failed a stage.
pub async fn run<S>(
    args: &RollingArgs,
    flotilla: &Path,
    stop: impl Future<Output = S>,
) -> Result<BenchOutcome<S>> {
    let mut troubles = FailureLog::default();
    let work = async |servers: &mut ServerProcesses, report: &mut Report| {
        let measured = measure_all(args, flotilla, servers, report, &mut troubles).await;
        measured.and(args.logs.as_deref().map_or(Ok(()), |logs| copy_logs(&servers.dir, logs)))
    };
    let ended = args.trial.run("rolling", "flotilla while its nodes are changed", work, stop).await?;
    if let BenchOutcome::Measured = ended {
        troubles.ensure_empty()?;
    }
    Ok(ended)
}

/// Copies the logs that lie in a directory to another.
fn copy_logs(from: &Path, to: &Path) -> Result<()> {
    let cannot = || format!("cannot keep the nodes' logs in {}", to.display());
    std::fs::create_dir_all(to).with_context(cannot)?;
    for entry in std::fs::read_dir(from).with_context(cannot)? {
        let log = entry.with_context(cannot)?.path();
        if let Some(name) = log.file_name().filter(|_| log.extension().is_some_and(|kind| kind == "log")) {
            std::fs::copy(&log, to.join(name)).with_context(cannot)?;
        }
    }
    Ok(())
}

/// Runs and reports each scenario.
async fn measure_all(
    args: &RollingArgs,
    flotilla: &Path,
    servers: &mut ServerProcesses,
    report: &mut Report,
    troubles: &mut FailureLog,
) -> Result<()> {
    let machine = HardwareBaseline::measure(&servers.dir).await?;
    let nodes = format!("{NODES}, default settings but worker_threads={}", worker_threads());
    let clients = format!(
        "{} of the Rust client, one operation after the other, half of them writes; {KEYS} keys of {VALUE_BYTES} bytes each",
        args.clients
    );
    report.print_setup(&machine, vec![("nodes", nodes), ("clients", clients)])?;
    let certificates = Certificates::generate(flotilla, &servers.dir.join("certificates")).await?;
    let mut courses = vec![RollingScenario::secured(flotilla, &certificates)];
    if let Some(from) = &args.from {
        courses.push(RollingScenario::upgraded(flotilla, from, args.back));
    }
    for course in courses {
        let ended = run_scenario(&course, args, servers, report, troubles).await;
        ended.with_context(|| format!("{} cluster", course.name))?;
        // Its data goes with the directory.
        servers.kill_all().await?;
    }
    Ok(())
}

/// Takes a new cluster through its stages, and leaves it running.
async fn run_scenario(
    course: &RollingScenario<'_>,
    args: &RollingArgs,
    servers: &mut ServerProcesses,
    report: &mut Report,
    troubles: &mut FailureLog,
) -> Result<()> {
    let mut cluster = LocalCluster::new(course.program, &servers.create_dir(course.name)?, &[])?;
    if let Some(certificates) = course.certificates {
        certificates.enable_tls(&mut cluster)?;
    }
    cluster.spawn(servers)?;
    cluster.wait_until_ready(servers, START_TIME).await?;
    let users =
        try_join_all((0..args.clients).map(|number| VerifyingClient::connect(&cluster, number))).await?;
    let current = Arc::new(CurrentStage::begin());
    let mut working = JoinSet::new();
    for user in users {
        working.spawn_boxed(user.run(current.clone()));
    }
    let mut table = Table::new(row::COLUMNS);
    report.print_text(&format!("{} cluster\n{}", course.name, table.header()))?;
    let mut stages = course.stages.iter();
    while let Some(stage) = stages.next() {
        print_progress(&format!("{} cluster: {stage}", course.name))?;
        let until = Instant::now() + Duration::from_secs(args.seconds);
        stage.execute(&mut cluster, servers).await.with_context(|| stage.name())?;
        sleep_until(until).await;
        let seen = current.finish_stage(stages.len() > 0).await?;
        report.print_row(&mut table, StageResultRow::new(course.name, stage.name(), &seen))?;
        troubles.merge(seen.troubles, &format!("{} cluster, {}", course.name, stage.name()));
    }
    report.page.add_table(course.name, &table);
    let keys = join_tasks(working).await?.concat();
    verify_and_print(course.name, report, &cluster, &keys, troubles).await
}

/// Reads every key through each node and prints the result.
async fn verify_and_print(
    name: &'static str,
    report: &Report,
    cluster: &LocalCluster,
    keys: &[(String, ExpectedValue)],
    troubles: &mut FailureLog,
) -> Result<()> {
    let wrong = check::verify_keys_on_all_nodes(cluster, keys).await?;
    let summary = format!(
        "{} keys read through each of {NODES} nodes: {} not as acknowledged\n",
        keys.len(),
        wrong.count
    );
    let object =
        json!({"kind": "check", "cluster": name, "keys": keys.len(), "nodes": NODES, "wrong": wrong.count});
    report.print(&summary, object)?;
    troubles.merge(wrong, &format!("{name} cluster, at the end"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_fails_to_start, assert_refused, parse};

    /// The default is 50 clients, and a rollback needs an older release.
    #[test]
    fn arguments() {
        assert_eq!(parse::<RollingArgs>(&[]).clients, 50);
        assert!(parse::<RollingArgs>(&["--from=old", "--back"]).back);
        assert_refused::<RollingArgs>(&["--back", "--clients=0", "--seconds=0"]);
    }

    /// An upgrade is finished last, after the way back and forward again.
    #[test]
    fn upgrades() {
        let (new, old) = (Path::new("new"), Path::new("old"));
        let names = |back| -> Vec<&str> {
            RollingScenario::upgraded(new, old, back).stages.iter().map(RollingStage::name).collect()
        };
        assert_eq!(names(false), ["quiet", "upgrade", "finish"]);
        assert_eq!(names(true), ["quiet", "upgrade", "back", "upgrade", "finish"]);
    }

    /// Logs are kept, and nothing else that servers wrote.
    #[test]
    fn logs_are_kept() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        for name in ["flotilla node 1.log", "both.pem"] {
            std::fs::write(from.path().join(name), "told").expect("it can be written");
        }
        let logs = to.path().join("new/logs");
        copy_logs(from.path(), &logs).expect("they can be copied");
        assert_eq!(std::fs::read_to_string(logs.join("flotilla node 1.log")).expect("it is kept"), "told");
        assert_eq!(std::fs::read_dir(logs).expect("a directory").count(), 1);
    }

    /// A run whose program cannot be started fails, names it, and leaves no directory behind.
    #[tokio::test]
    async fn failures_leave_nothing_behind() {
        let run =
            async |args: &RollingArgs, flotilla: &Path| run(args, flotilla, std::future::pending()).await;
        assert_fails_to_start(&[], run, "cannot start /nowhere/flotilla").await;
    }
}
