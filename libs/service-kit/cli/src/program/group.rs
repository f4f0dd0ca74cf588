//! A child's process group, which is signalled and killed as a whole.

use super::descendants::pid_of;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::process::Child;

/// The group of a child that was started with `process_group(0)`. Dropping it kills the group's processes.
#[derive(Debug)]
pub struct ProcessGroupGuard(Option<Pid>);

impl ProcessGroupGuard {
    /// The group that `child` leads.
    pub fn led_by(child: &Child) -> Self {
        Self(pid_of(child))
    }

    /// Whether the group still has a process.
    pub fn is_running(&self) -> bool {
        self.0.is_some_and(|group| test_kill_process_group(group).is_ok())
    }

    /// Signals every process of the group.
    pub fn signal(&self, signal: Signal) {
        self.0.into_iter().for_each(|group| signal_group(group, signal));
    }

    /// Sends no more signals: once the group is empty, the system may reuse its id.
    pub fn disarm(&mut self) {
        self.0 = None;
    }
}

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// Signals every process of a group, if any is left.
pub fn signal_group(group: Pid, signal: Signal) {
    log_signal_error(kill_process_group(group, signal));
}

/// Logs a failed signal. A failure is expected if the process has just exited.
pub(super) fn log_signal_error(sent: rustix::io::Result<()>) {
    if let Err(error) = sent {
        tracing::debug!(%error, "a signal was not sent");
    }
}
