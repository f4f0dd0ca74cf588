//! The processes that a child has started, also those that daemonized.
//!
//! On Linux this process becomes a subreaper: a process whose parent exits becomes its child instead of init's, so neither `setsid`
//! nor a double fork takes it out of the tree in `/proc`. On other systems the tree is empty, and only the process group is known.

use rustix::process::{Pid, WaitOptions, getpid, waitpid};
use std::collections::{HashMap, HashSet};
use std::fs;
use std::path::Path;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use tokio::process::Child;

/// The children whose exit status tokio waits for. Global, because children belong to the whole process.
static AWAITED: LazyLock<Mutex<HashSet<Pid>>> = LazyLock::new(Mutex::default);

fn lock_awaited_children() -> MutexGuard<'static, HashSet<Pid>> {
    AWAITED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Until dropped, keeps the reaper of a [`SupervisedProcess`](super::SupervisedProcess) from taking a child's exit status.
/// Create it before the next `await` after the spawn.
pub struct AwaitedChildGuard(Option<Pid>);

impl AwaitedChildGuard {
    /// Marks `child` as awaited.
    pub fn new(child: &Child) -> Self {
        let pid = pid_of(child);
        lock_awaited_children().extend(pid);
        Self(pid)
    }
}

impl Drop for AwaitedChildGuard {
    fn drop(&mut self) {
        lock_awaited_children().retain(|pid| Some(*pid) != self.0);
    }
}

/// The child's process id, until its exit status has been taken.
pub(super) fn pid_of(child: &Child) -> Option<Pid> {
    child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw)
}

/// A process as `/proc/PID/stat` describes it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ProcessStat {
    pub(super) pid: Pid,
    pub(super) name: String,
    /// `None`, like `group`, if it is outside of this PID namespace.
    parent: Option<Pid>,
    pub(super) group: Option<Pid>,
}

/// Tracks and reaps a program's descendant processes.
pub(super) struct DescendantTracker {
    /// Processes that are not the program's: a shell that ends in `exec flotilla` passes on its own children.
    unrelated: HashSet<Pid>,
    /// This process, if the program has another group. Later children of the unrelated processes are in its group.
    supervisor: Option<ProcessStat>,
}

impl DescendantTracker {
    /// Tracks the processes of a program that is about to start, in a process group of its own or not.
    pub(super) fn track_new_program(has_own_group: bool) -> Self {
        #[cfg(target_os = "linux")]
        if let Err(error) = rustix::process::set_child_subreaper(Some(getpid())) {
            tracing::warn!(%error, "cannot become a subreaper: a program that daemonizes will not be noticed");
        }
        let unrelated = process_tree(|_| true).iter().map(|process| process.pid).collect();
        // rustix's `getpgrp` cannot return a group outside of this PID namespace.
        let supervisor = read_stat(Path::new("/proc/self")).filter(|_| has_own_group);
        Self { unrelated, supervisor }
    }

    /// Leaves `child`, and what it starts, out of the tree.
    pub(super) fn exclude_subtree(&mut self, child: Pid) {
        self.unrelated.insert(child);
    }

    /// Reaps the adopted children that have exited, and returns the program's remaining processes.
    pub(super) fn reap_and_list_remaining(&self) -> Vec<ProcessStat> {
        loop {
            let mut has_reaped = false;
            let remaining = process_tree(|child| {
                let is_reaped = try_reap(child.pid);
                has_reaped |= is_reaped;
                !is_reaped && self.is_related(child)
            });
            // A reaped process may have left children, which the next round finds adopted.
            if !has_reaped || !remaining.is_empty() {
                return remaining;
            }
        }
    }

    fn is_related(&self, child: &ProcessStat) -> bool {
        !self.unrelated.contains(&child.pid)
            && self.supervisor.as_ref().is_none_or(|supervisor| child.group != supervisor.group)
    }
}

/// This process's children that `is_wanted` accepts, and all their descendants.
fn process_tree(is_wanted: impl FnMut(&ProcessStat) -> bool) -> Vec<ProcessStat> {
    let mut by_parent: HashMap<Option<Pid>, Vec<ProcessStat>> = HashMap::new();
    for process in list_processes() {
        by_parent.entry(process.parent).or_default().push(process);
    }
    let mut pending = by_parent.remove(&Some(getpid())).unwrap_or_default();
    pending.retain(is_wanted);
    let mut listed = Vec::new();
    while let Some(process) = pending.pop() {
        pending.extend(by_parent.remove(&Some(process.pid)).unwrap_or_default());
        listed.push(process);
    }
    listed
}

/// Whether `child` has exited and is gone now.
fn try_reap(child: Pid) -> bool {
    !lock_awaited_children().contains(&child)
        && !matches!(waitpid(Some(child), WaitOptions::NOHANG), Ok(None))
}

/// All processes that can be read. One that exits meanwhile is left out.
fn list_processes() -> impl Iterator<Item = ProcessStat> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let numbered =
        entries.filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
    numbered.filter_map(|entry| read_stat(&entry.path()))
}

fn read_stat(process_folder: &Path) -> Option<ProcessStat> {
    parse_stat(&String::from_utf8_lossy(&fs::read(process_folder.join("stat")).ok()?))
}

/// Reads `pid (name) state parent group …`, see proc_pid_stat(5). The name may contain anything.
fn parse_stat(stat: &str) -> Option<ProcessStat> {
    let to_pid = |text: &str| Pid::from_raw(text.parse::<i32>().ok().filter(|pid| *pid > 0)?);
    let (pid, rest) = stat.split_once(" (")?;
    let (name, rest) = rest.rsplit_once(") ")?;
    let mut fields = rest.split(' ').skip(1);
    let (parent, group) = (to_pid(fields.next()?), to_pid(fields.next()?));
    Some(ProcessStat { pid: to_pid(pid)?, name: name.to_owned(), parent, group })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A process cannot pass for another's child by its name.
    #[test]
    fn names_do_not_shift_fields() {
        let pid = |raw| Pid::from_raw(raw).unwrap();
        let expected = ProcessStat {
            pid: pid(42),
            name: "a) S 1 1 (".into(),
            parent: Some(pid(7)),
            group: Some(pid(9)),
        };
        assert_eq!(parse_stat("42 (a) S 1 1 () S 7 9 9 0 -1"), Some(expected));
        for malformed in ["", "42", "42 (a)", "42 (a) S"] {
            assert_eq!(parse_stat(malformed), None, "{malformed}");
        }
        for without_parent in ["1 (init) S 0 0", "42 (a) X -1 -1"] {
            let process = parse_stat(without_parent).unwrap();
            assert_eq!((process.parent, process.group), (None, None), "{without_parent}");
        }
    }
}
