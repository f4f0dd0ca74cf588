//! The end of an attempt from outside: work on threads asks for it now and then, and programs that it has started are ended.

use super::error::Error;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal};
use service_cli::program::signal_group;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Whether an attempt is over. Clones are the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stop(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    is_over: bool,
    /// Groups of processes that are to end with the attempt. None of them has been waited for, so that the numbers are theirs.
    groups: BTreeSet<i32>,
}

impl Stop {
    /// Ends the attempt, with the programs that it has started.
    pub(crate) fn stop(&self) {
        let mut state = self.0.lock();
        state.is_over = true;
        state.groups.iter().for_each(|group| kill(*group));
    }

    /// # Errors
    /// [`Error::Over`] where the attempt is over.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.0.lock().is_over { Err(Error::Over) } else { Ok(()) }
    }

    /// Has a group of processes end with the attempt.
    pub(crate) fn add(&self, group: i32) {
        let mut state = self.0.lock();
        state.groups.insert(group);
        if state.is_over {
            kill(group);
        }
    }

    /// Ends one group of processes.
    pub(crate) fn end(&self, group: i32) {
        if self.0.lock().groups.contains(&group) {
            kill(group);
        }
    }

    /// Does `wait`, which waits for a process that has ended, after which its number may be another's.
    pub(crate) fn remove<T>(&self, group: i32, wait: impl FnOnce() -> T) -> T {
        let mut state = self.0.lock();
        state.groups.remove(&group);
        wait()
    }
}

/// What the program has started goes with it.
fn kill(group: i32) {
    Pid::from_raw(group).into_iter().for_each(|group| signal_group(group, Signal::KILL));
}
