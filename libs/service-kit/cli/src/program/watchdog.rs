//! Terminates the child if this process dies abruptly, as by SIGKILL or the OOM killer.
//!
//! The watchdog is a shell that reads from a pipe, which the system closes when this process is gone. It is not another
//! `flotilla`, so `killall flotilla` spares it.

use super::descendants::AwaitedChildGuard;
use rustix::process::Pid;
use std::io;
use std::process::Stdio;
use tokio::process::{Child, Command};

/// `$1` is the child, and `$2` its process group as `kill` takes it, if it has one. Descendants in other groups are found in `/proc`.
/// They get the same grace period as after a lost lock.
const SCRIPT: &str = r#"trap '' HUP INT QUIT TERM
read -r _
tree() {
    echo "$1"
    for status in $(grep -l "^PPid:.$1\$" /proc/[0-9]*/status); do pid=${status#/proc/}; tree "${pid%/*}"; done
}
targets="$2 $(tree "$1")"
kill -s TERM -- $targets
sleep 1
kill -s KILL -- $targets"#;

/// The watchdog shell. Dropping it kills the shell before it can act.
pub(super) struct WatchdogProcess {
    shell: Child,
    _awaited: AwaitedChildGuard,
}

impl WatchdogProcess {
    /// Watches over the process `child` and its descendants, and over its process group if it leads one.
    pub(super) fn start_watchdog(child: Pid, leads_group: bool) -> io::Result<Self> {
        let pid = child.as_raw_pid().to_string();
        let mut command = Command::new("/bin/sh");
        command.args(["-c", SCRIPT, "watchdog", &pid]).args(leads_group.then(|| format!("-{pid}")));
        command.process_group(0).kill_on_drop(true);
        let shell = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { _awaited: AwaitedChildGuard::new(&shell), shell })
    }

    pub(super) fn pid(&self) -> Option<Pid> {
        super::descendants::pid_of(&self.shell)
    }
}

impl Drop for WatchdogProcess {
    /// Kills the shell while its pipe is still open.
    fn drop(&mut self) {
        if let Err(error) = self.shell.start_kill() {
            tracing::debug!(%error, "the watchdog had exited already");
        }
    }
}
