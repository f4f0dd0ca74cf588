//! Many seeds, each in a process of its own: what one leaves behind reaches no other, and a crash is a
//! verdict.

use crate::lock;
use crate::report::{Check, Report, Violation};
use crate::services::PauseKind;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Holds the seed of what the operating system would draw at random; see `entropy.c`.
pub const ENTROPY: &str = "SIMULATION_ENTROPY";

/// What the columns of a [`row`] are.
pub const HEAD: &str = "    SEED     OPS ANSWERED    EVENTS   SIM S  VERDICT AND FAULTS";

/// What the columns of a [`services_row`] are.
pub const SERVICES_HEAD: &str = "    SEED  CHECKS    EVENTS   SIM S  VERDICT AND FAULTS";

/// A process in which `seed` can be run.
pub fn child(program: &Path, seed: u64) -> Command {
    let mut command = Command::new(program);
    command.env(ENTROPY, seed.to_string());
    command
}

/// A process that runs `seed` for so many simulated seconds, and prints its report as JSON.
pub fn seed_command(program: &Path, seed: u64, seconds: u64) -> Command {
    let mut command = child(program, seed);
    command.args(["--seed", &seed.to_string(), "--seconds", &seconds.to_string(), "--json"]);
    command
}

/// What to run.
#[derive(Clone, Copy, Debug)]
pub struct Sweep {
    /// The first seed.
    pub first: u64,
    /// How many follow each other.
    pub seeds: u64,
    /// For how long clients call and faults happen, in simulated seconds.
    pub seconds: u64,
    /// How many processes run at the same time.
    pub processes: usize,
}

impl Sweep {
    /// Runs all seeds with the arguments that select their `mode`, and prints a row for each as it ends; those that failed.
    ///
    /// # Errors
    /// Where this program cannot be started, or nothing can be printed.
    pub fn run(self, mode: &[&str]) -> io::Result<Vec<u64>> {
        self.run_with(mode, HEAD, row)
    }

    /// The same with all services, under pauses of these kinds.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn run_services(self, pause_kinds: &[PauseKind]) -> io::Result<Vec<u64>> {
        let pauses = pause_kinds.iter().flat_map(|kind| ["--pauses", kind.name()]);
        let arguments: Vec<&str> = pauses.chain(["--services"]).collect();
        self.run_with(&arguments, SERVICES_HEAD, services_row)
    }

    fn run_with(self, arguments: &[&str], head: &str, row: fn(&Report) -> String) -> io::Result<Vec<u64>> {
        let program = std::env::current_exe()?;
        let (next, failed) = (AtomicU64::new(0), Mutex::new(Vec::new()));
        let began = Instant::now();
        writeln!(io::stdout(), "{head}")?;
        let worker = || -> io::Result<()> {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= self.seeds {
                    return Ok(());
                }
                let seed = self.first + number;
                let report = one(&program, seed, self.seconds, arguments)?;
                writeln!(io::stdout(), "{}", row(&report))?;
                if !report.violations.is_empty() {
                    lock(&failed).push(seed);
                }
            }
        };
        let ended = std::thread::scope(|scope| {
            let workers: Vec<_> = (0..self.processes.max(1)).map(|_| scope.spawn(worker)).collect();
            workers
                .into_iter()
                .map(|worker| worker.join().map_err(|_| io::Error::other("a worker panicked")))
                .collect::<Vec<_>>()
        });
        for worker in ended {
            worker??;
        }
        let mut failed = failed.into_inner().unwrap_or_default();
        failed.sort_unstable();
        let minutes = began.elapsed().max(Duration::from_millis(1)).as_secs_f64() / 60.0;
        let rate = self.seeds as f64 / minutes;
        writeln!(
            io::stdout(),
            "{} seeds, {} failed {failed:?}, {rate:.1} seeds a minute",
            self.seeds,
            failed.len()
        )?;
        Ok(failed)
    }
}

/// Runs one seed in a process of its own, with further `arguments`.
///
/// # Errors
/// Where this program cannot be started.
pub fn one(program: &Path, seed: u64, seconds: u64, arguments: &[&str]) -> io::Result<Report> {
    let output = seed_command(program, seed, seconds).args(arguments).stdin(Stdio::null()).output()?;
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let what = format!("the run ended without a verdict, {}: {stderr}", output.status);
        Report { seed, violations: vec![Violation::new(Check::Verdict, what)], ..Report::default() }
    }))
}

/// A run in one line, and a line for each violation.
pub fn row(report: &Report) -> String {
    format!("{:>8} {:>7} {:>8} {}", report.seed, report.operations, report.answered, outcome(report))
}

/// The same for a run with services.
pub fn services_row(report: &Report) -> String {
    format!("{:>8} {:>7} {}", report.seed, report.checked.values().sum::<u64>(), outcome(report))
}

/// The columns that both kinds of rows end with.
fn outcome(report: &Report) -> String {
    let Report { events, simulated_ms, .. } = report;
    let faults: Vec<String> = report.faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    let verdict = if report.violations.is_empty() { "ok" } else { "FAILED" };
    let seconds = simulated_ms / 1_000;
    let faults = faults.join(", ");
    let mut row = format!("{events:>9} {seconds:>7}  {verdict}  {faults}");
    for violation in &report.violations {
        row.push_str("\n         ");
        row.push_str(&violation.to_string());
    }
    row
}
