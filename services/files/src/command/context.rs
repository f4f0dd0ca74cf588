//! The connection, the report and the limits of one `flotilla file`.

use super::api::FilesApi;
use super::report::Report;
use service_cli::Failure;
use service_cli::signals::ShutdownSignalReceiver;
use tokio::sync::{Semaphore, SemaphorePermit};

/// What the subcommands share.
pub(super) struct CommandContext {
    pub(super) api: FilesApi,
    pub(super) report: Report,
    pub(super) parallel: usize,
    /// Bounds the ranges that downloads hold in memory, across all files.
    pub(super) data_slots: Semaphore,
}

impl CommandContext {
    pub(super) async fn data_slot(&self) -> SemaphorePermit<'_> {
        self.data_slots.acquire().await.expect("the semaphore is never closed")
    }

    /// Runs `work` and shows its progress. If a signal ends it, the message includes `how_to_resume`.
    pub(super) async fn run_resumable(
        &self,
        how_to_resume: &str,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let mut signals = ShutdownSignalReceiver::install_handlers()?;
        let result = tokio::select! {
            result = self.report.show_progress_during(work) => result,
            signal = signals.recv() => {
                Err(Failure::Interrupted(signal, format!("interrupted by {signal}; {how_to_resume}")))
            }
        };
        self.report.clear_progress();
        result
    }
}
