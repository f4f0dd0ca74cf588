//! How a command that a node has started reports to that node, and ends with it.

use crate::server::backup_runner::RunnerMessage;
use flotilla_backup::{Error, Observer, Progress, Question, Stage};
use futures_util::future::LocalBoxFuture;
use rustix::process::{Signal, getpid, kill_process};
use serde_json::json;
use service_cli::Failure;
use service_cli::output::write_line;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Makes this process yield to the node that started it. The kernel kills it first when memory runs out, and it gets SIGTERM once
/// the node closes its standard input, or dies.
pub(crate) fn terminate_with_parent() -> Result<(), Failure> {
    // It has inherited the node's protection. Any process may raise its own score.
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "1000") {
        tracing::warn!(%error, "if memory runs out, the kernel may kill the node instead of its backup");
    }
    let watch = || {
        let closed = io::copy(&mut io::stdin(), &mut io::sink());
        let signalled = kill_process(getpid(), Signal::TERM);
        tracing::debug!(?closed, ?signalled, "the node has cancelled the backup");
    };
    let thread = std::thread::Builder::new().name("parent-watch".into()).spawn(watch);
    thread.map(drop).map_err(|error| Failure::Failed(format!("cannot start a thread: {error}")))
}

pub(crate) fn send_to_parent(message: &RunnerMessage) {
    // A node that has stopped reading has also closed standard input, which ends this process.
    if let Err(error) = write_line(&json!(message).to_string()) {
        tracing::debug!(%error, "cannot write to the node");
    }
}

/// Sends progress to the node, which thereby tells a long run from a hang.
pub(crate) struct ParentObserver {
    /// Probes recur, and their warnings would fill the node's log.
    pub(crate) is_quiet: bool,
}

impl Observer for ParentObserver {
    fn begin_stage(&self, _: Stage) -> Box<dyn Progress> {
        send_to_parent(&RunnerMessage::Progress);
        Box::new(ParentProgress { sent_at: Mutex::new(Instant::now()) })
    }

    fn warn(&self, message: &str) {
        if !self.is_quiet {
            tracing::warn!("{message}");
        }
    }

    fn note(&self, lines: &str) {
        lines.lines().for_each(|line| self.warn(line));
    }

    fn confirm<'a>(&'a self, _: Question<'a>) -> LocalBoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Err(Error::Failed("a node cannot confirm a loss of data".to_owned())) })
    }
}

struct ParentProgress {
    sent_at: Mutex<Instant>,
}

impl Progress for ParentProgress {
    /// A step counts even if it wrote nothing, as most do in a comparison with the chain.
    fn advance(&self, _: u64) {
        let mut sent_at = self.sent_at.lock().unwrap_or_else(PoisonError::into_inner);
        if sent_at.elapsed() >= PROGRESS_INTERVAL {
            *sent_at = Instant::now();
            send_to_parent(&RunnerMessage::Progress);
        }
    }

    fn set_remaining(&self, _: u64) {}
}
