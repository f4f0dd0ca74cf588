//! The simulator's command line: one seed, or many.

use anyhow::{Context, bail};
use clap::Parser;
use proto::GroupId;
use raftstore::mutation::Mutation;
use simulation::mutants::{self, Hunt, table};
use simulation::plan::Plan;
use simulation::replay::TimelineRecorder;
use simulation::report::{Check, Violation};
use simulation::services::{self, PauseKind, SEALED, Scenario};
use simulation::sweep::{ENTROPY, Sweep, child, row, services_row};
use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Runs whole clusters in one thread, by seed: nodes, clients, operators and faults.
#[derive(Debug, Parser)]
#[command(name = "simulation", version)]
struct Cli {
    /// How many seeds to run, each in a process of its own
    #[arg(long, default_value_t = 10, conflicts_with = "seed")]
    seeds: u64,
    /// The first of them
    #[arg(long, default_value_t = 1, conflicts_with = "seed")]
    first: u64,
    /// How many processes run at the same time
    #[arg(long, default_value_t = 2)]
    processes: usize,
    /// For how many simulated seconds clients call and faults happen
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Runs this seed alone
    #[arg(long)]
    seed: Option<u64>,
    /// Prints every event of it
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Prints what nodes and clients log, on stderr: a level, or levels by module as in
    /// warn,shardctrler=debug
    #[arg(long, requires = "seed", value_name = "FILTER")]
    log: Option<String>,
    /// Writes the roles, votes and logs of one group to this file, for `flotilla lab replay`
    #[arg(long, requires = "seed", conflicts_with = "services", value_name = "FILE")]
    timeline: Option<PathBuf>,
    /// The group of the timeline; 0 is the controller's
    #[arg(long, default_value_t = 1, requires = "timeline")]
    group: u64,
    /// Lets its disks report syncs that they have not made: a run that must fail
    #[arg(long, requires = "seed")]
    lying_disks: bool,
    /// Has nodes lack a guarantee, and runs seeds until one fails; "all" takes one guarantee after the other
    #[arg(long, value_name = "NAME", value_parser = mutations)]
    mutation: Option<Mutations>,
    /// Writes what was found of mutations into their table on this page in Markdown
    #[arg(long, requires = "mutation", conflicts_with = "seed", value_name = "PATH")]
    page: Option<PathBuf>,
    /// Runs all services under wrong clocks and pauses, in place of the store under its faults. The longest pause is half
    /// of --seconds, and at most 60 s
    #[arg(long, conflicts_with_all = ["mutation", "lying_disks"])]
    services: bool,
    /// Runs a random operator's procedures and mistakes, in place of the faults. It ignores --seconds
    #[arg(long, conflicts_with_all = ["services", "lying_disks", "timeline", "page"])]
    operator: bool,
    /// Checks that a healthy majority serves within 5 s during a sequence of faults. It ignores --seconds
    #[arg(long, conflicts_with_all = ["services", "operator", "mutation", "lying_disks", "timeline"])]
    liveness: bool,
    /// The kinds of pauses to choose from [default: freeze for every third seed, else stop,suspend]
    #[arg(long, requires = "services", value_name = "KINDS", value_delimiter = ',')]
    pauses: Vec<PauseKind>,
    /// Prints its report as JSON, in the last line
    #[arg(long, requires = "seed")]
    json: bool,
}

/// What `--mutation` names.
#[derive(Clone, Debug)]
struct Mutations(Vec<Mutation>);

fn mutations(name: &str) -> Result<Mutations, String> {
    if !raftstore::mutation::COMPILED {
        return Err("an optimised build needs `--features mutations`".to_owned());
    }
    Ok(Mutations(if name == "all" {
        Mutation::ALL.to_vec()
    } else {
        vec![name.parse::<Mutation>().map_err(|error| error.to_string())?]
    }))
}

/// What tasks panicked with: their waiters may not care, the verdict does.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn run(cli: &Cli, seed: u64) -> anyhow::Result<bool> {
    std::panic::set_hook(Box::new(|panic| {
        PANICS.lock().unwrap_or_else(PoisonError::into_inner).push(panic.to_string());
    }));
    if let Some(filter) = &cli.log {
        let filter = tracing_subscriber::EnvFilter::try_new(filter).context("log")?;
        tracing_subscriber::fmt().with_env_filter(filter).without_time().with_writer(std::io::stderr).init();
    }
    let mutation = match cli.mutation.as_ref().map(|Mutations(named)| &named[..]) {
        None => None,
        Some([one]) => Some(*one),
        Some(_) => bail!("--seed takes one mutation, not all"),
    };
    let duration = Duration::from_secs(cli.seconds);
    let recorder = cli.timeline.as_ref().map(|_| TimelineRecorder::new(GroupId(cli.group)));
    let mut report = if cli.services {
        services::run(Scenario { seed, duration, pause_kinds: cli.pauses.clone() }, cli.trace)?
    } else if cli.liveness {
        simulation::liveness::run(seed, cli.trace)?
    } else if cli.operator {
        simulation::random_operator::run(seed, mutation, cli.trace)?
    } else {
        let plan = Plan { lying_disks: cli.lying_disks, mutation, ..Plan::new(seed, duration) };
        simulation::run::run(plan.with_varied_replicas().with_varied_memory(), cli.trace, recorder.clone())?
    };
    let panics = std::mem::take(&mut *PANICS.lock().unwrap_or_else(PoisonError::into_inner));
    report.violations.extend(panics.into_iter().map(|panic| Violation::new(Check::Panic, panic)));
    let mut out = std::io::stdout();
    if cli.json {
        serde_json::to_writer(&out, &report)?;
        writeln!(out)?;
    } else {
        writeln!(out, "{}", if cli.services { services_row(&report) } else { row(&report) })?;
        for (kind, count) in &report.checked {
            writeln!(out, "{count:>16} {kind}")?;
        }
        writeln!(out, "trace {} over {} events", report.trace_hash, report.events)?;
    }
    if let Some((path, recorder)) = cli.timeline.as_ref().zip(recorder) {
        let timeline = recorder.finish(&report);
        let timeline =
            timeline.with_context(|| format!("group {} committed nothing in this run", cli.group))?;
        std::fs::write(path, serde_json::to_vec(&timeline)?).with_context(|| path.display().to_string())?;
    }
    Ok(report.violations.is_empty())
}

fn main() -> anyhow::Result<ExitCode> {
    let cli = Cli::parse();
    let is_set = |variable| std::env::var_os(variable).is_some();
    let well = match cli.seed {
        Some(seed) if is_set(ENTROPY) && (is_set(SEALED) || !cli.services) => run(&cli, seed)?,
        Some(seed) => {
            let program = std::env::current_exe()?;
            let mut command = child(&program, seed);
            command.args(std::env::args_os().skip(1)).envs(cli.services.then_some((SEALED, "1")));
            let status = command.status()?;
            return Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        None => {
            let mode: &[&str] = if cli.operator {
                &["--operator"]
            } else if cli.liveness {
                &["--liveness"]
            } else {
                &[]
            };
            let Cli { first, seeds, seconds, processes, mutation, page, services, pauses, .. } = cli;
            if let Some(Mutations(named)) = mutation {
                let found =
                    Hunt { first, seeds, seconds, mode }.run(&named).context("the hunt was cut short")?;
                write!(std::io::stdout(), "\n{}", table(&found))?;
                if let Some(path) = page {
                    let name = || path.display().to_string();
                    let before = match std::fs::read_to_string(&path) {
                        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
                        read => read.with_context(name)?,
                    };
                    std::fs::write(&path, mutants::page(&before, &found)).with_context(name)?;
                }
                found.iter().all(|found| found.caught.is_some())
            } else {
                let sweep = Sweep { first, seeds, seconds, processes };
                let failed = if services { sweep.run_services(&pauses) } else { sweep.run(mode) };
                failed.context("the sweep was cut short")?.is_empty()
            }
        }
    };
    Ok(if well { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
