//! Cancels an attempt: its threads poll the token, and its programs are killed.

use super::error::Error;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal};
use service_cli::program::signal_group;
use std::collections::BTreeSet;
use std::sync::Arc;

/// An attempt's cancellation token. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct CancelToken(Arc<Mutex<CancelState>>);

#[derive(Debug, Default)]
struct CancelState {
    is_cancelled: bool,
    /// Process groups to kill on cancellation. None has been reaped, so their ids cannot have been reused.
    groups: BTreeSet<i32>,
}

impl CancelToken {
    /// Cancels the attempt and kills its programs.
    pub(crate) fn cancel(&self) {
        let mut state = self.0.lock();
        state.is_cancelled = true;
        state.groups.iter().for_each(|group| kill_process_group(*group));
    }

    /// # Errors
    /// [`Error::Cancelled`] if the attempt was cancelled.
    pub(crate) fn check_cancelled(&self) -> Result<(), Error> {
        if self.0.lock().is_cancelled { Err(Error::Cancelled) } else { Ok(()) }
    }

    /// Registers a process group to kill on cancellation.
    pub(crate) fn register_group(&self, group: i32) {
        let mut state = self.0.lock();
        state.groups.insert(group);
        if state.is_cancelled {
            kill_process_group(group);
        }
    }

    /// Kills one process group.
    pub(crate) fn kill_group(&self, group: i32) {
        if self.0.lock().groups.contains(&group) {
            kill_process_group(group);
        }
    }

    /// Unregisters the group and calls `wait`, which reaps the exited process; its id may be reused afterwards.
    pub(crate) fn reap_group<T>(&self, group: i32, wait: impl FnOnce() -> T) -> T {
        let mut state = self.0.lock();
        state.groups.remove(&group);
        wait()
    }
}

/// Kills a program together with its children.
fn kill_process_group(group: i32) {
    Pid::from_raw(group).into_iter().for_each(|group| signal_group(group, Signal::KILL));
}
