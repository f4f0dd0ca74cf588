//! The harness for benchmarks that start their own servers: data directory, reporting and shutdown.

use crate::cleanup::BenchOutcome;
use crate::report::{OutputFormat, Report};
use crate::servers::ServerProcesses;
use anyhow::{Context, Result};
use clap::Args;
use std::path::PathBuf;

/// Options shared by benchmarks that start servers.
#[derive(Debug, Args)]
pub(crate) struct HarnessArgs {
    /// Parent of the servers' temporary data directory; choose it on the disk to measure.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
    /// Also writes a self-contained HTML report with plots and tables.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

impl HarnessArgs {
    /// Runs `work` in a temporary directory until it finishes or `stop` yields a signal, and writes its report. Always stops
    /// the servers and removes the directory.
    ///
    /// # Errors
    /// The error of `work`, or an unwritable report file, which is detected at the start.
    pub(crate) async fn run<S>(
        &self,
        name: &str,
        title: &str,
        work: impl AsyncFnOnce(&mut ServerProcesses, &mut Report) -> Result<()>,
        stop: impl Future<Output = S>,
    ) -> Result<BenchOutcome<S>> {
        let mut report = Report::create(title, self.output, self.html.as_deref())?;
        let within = std::path::absolute(&self.dir).context("--dir")?;
        let dir = tempfile::Builder::new().prefix(&format!("flotilla-{name}-")).tempdir_in(&within);
        let dir = dir.with_context(|| format!("cannot make a directory in {}", within.display()))?;
        let work = async |servers: &mut ServerProcesses| {
            work(servers, &mut report).await?;
            report.finish()
        };
        let ended = ServerProcesses::new(dir.path()).run_then_stop(work, stop).await?;
        dir.close().with_context(|| format!("cannot remove the servers' data in {}", within.display()))?;
        Ok(ended)
    }
}
