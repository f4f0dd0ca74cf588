//! Ends a backup, a restore, a recovery or a give-up on a shutdown signal.

use crate::commands::backup_error::into_failure;
use flotilla_backup::BackupPath;
use futures_util::FutureExt;
use service_cli::Failure;
use service_cli::signals::ShutdownSignalReceiver;

/// Runs `work` unless a signal ends it; `consequence` continues the error's message.
pub(crate) async fn run_until_signal<T>(
    signals: &mut ShutdownSignalReceiver,
    work: impl Future<Output = Result<T, flotilla_backup::Error>>,
    consequence: &str,
) -> Result<T, Failure> {
    let interrupted = |signal| Failure::Interrupted(signal, format!("ended by {signal}{consequence}"));
    tokio::select! {
        // A signal during a request to a bucket makes the work itself fail.
        done = work => done.map_err(|error| signals.recv().now_or_never().map_or_else(|| into_failure(error), interrupted)),
        signal = signals.recv() => Err(interrupted(signal)),
    }
}

/// Lets a shutdown signal end a request to the bucket of `path`, which blocks the command. Only for commands that catch signals.
pub(crate) fn interruptible(path: BackupPath) -> Result<BackupPath, Failure> {
    if path.is_remote() {
        let (mut signals, path) = (ShutdownSignalReceiver::install_handlers()?, path.clone());
        common::task::spawn(async move {
            let signal = signals.recv().await;
            path.abort_requests(format!("ended by {signal}"));
        });
    }
    Ok(path)
}
