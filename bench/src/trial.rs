//! The harness for benchmarks that start their own servers: data directory, reporting and shutdown.

use crate::html::Page;
use crate::leftovers::Ended;
use crate::report::{Output, PageFile};
use crate::servers::Servers;
use anyhow::Result;
use clap::Args;
use std::path::{Path, PathBuf};

/// Options shared by benchmarks that start servers.
#[derive(Debug, Args)]
pub(crate) struct Trial {
    /// Parent of the servers' temporary data directory; choose it on the disk to measure.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
    /// Also writes a self-contained HTML report with plots and tables.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

impl Trial {
    /// Runs `work` in a temporary directory until it finishes or `stop` yields a signal, and writes its report. Always stops
    /// the servers.
    ///
    /// # Errors
    /// The error of `work`, or an unwritable report file, which is detected at the start.
    pub(crate) async fn run<S>(
        &self,
        name: &str,
        work: impl AsyncFnOnce(&Path, &mut Servers) -> Result<Page>,
        stop: impl Future<Output = S>,
    ) -> Result<Ended<S>> {
        let file = self.html.as_deref().map(PageFile::create).transpose()?;
        let work = async |dir: &Path, servers: &mut Servers| {
            let page = work(dir, servers).await?;
            file.map_or(Ok(()), |file| file.write(&page.html()))
        };
        Servers::within(&self.dir, &format!("flotilla-{name}-"), work, stop).await
    }
}
