//! The harness for benchmarks that start their own servers: data directory, reporting and shutdown.

use crate::cleanup::BenchOutcome;
use crate::html::HtmlReport;
use crate::report::{OutputFormat, ReportFile};
use crate::servers::ServerProcesses;
use anyhow::Result;
use clap::Args;
use std::path::{Path, PathBuf};

/// Options shared by benchmarks that start servers.
#[derive(Debug, Args)]
pub(crate) struct HarnessArgs {
    /// Parent of the servers' temporary data directory; choose it on the disk to measure.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
    /// Also writes a self-contained HTML report with plots and tables.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

impl HarnessArgs {
    /// Runs `work` in a temporary directory until it finishes or `stop` yields a signal, and writes its report. Always stops
    /// the servers.
    ///
    /// # Errors
    /// The error of `work`, or an unwritable report file, which is detected at the start.
    pub(crate) async fn run<S>(
        &self,
        name: &str,
        work: impl AsyncFnOnce(&Path, &mut ServerProcesses) -> Result<HtmlReport>,
        stop: impl Future<Output = S>,
    ) -> Result<BenchOutcome<S>> {
        let file = self.html.as_deref().map(ReportFile::create).transpose()?;
        let work = async |dir: &Path, servers: &mut ServerProcesses| {
            let page = work(dir, servers).await?;
            file.map_or(Ok(()), |file| file.write(&page.render()))
        };
        ServerProcesses::run_in_temp_dir(&self.dir, &format!("flotilla-{name}-"), work, stop).await
    }
}
