//! Ends the child if this process dies without a chance to do so, as by SIGKILL or for lack of memory.
//!
//! The watchdog is a shell that reads from a pipe, which the system closes when this process is gone. It is not another
//! `flotilla`, so `killall flotilla` spares it.

use super::descendants::AwaitedChild;
use rustix::process::Pid;
use std::io;
use std::process::Stdio;
use tokio::process::{Child, Command};

/// `$1` is what `kill` takes. The child has as long to exit as after a lost lock.
const SCRIPT: &str =
    r#"trap '' HUP INT QUIT TERM; read -r _; kill -s TERM -- "$1" || exit; sleep 1; kill -s KILL -- "$1""#;

/// See the module. Dropping it kills the shell before it can act.
pub(super) struct Watchdog {
    shell: Child,
    _awaited: AwaitedChild,
}

impl Watchdog {
    /// Watches over the process `child`, and over its whole process group if it leads one.
    pub(super) fn start(child: Pid, leads_group: bool) -> io::Result<Self> {
        let target = if leads_group { -child.as_raw_pid() } else { child.as_raw_pid() };
        let mut command = Command::new("/bin/sh");
        command.args(["-c", SCRIPT, "watchdog", &target.to_string()]).process_group(0).kill_on_drop(true);
        let shell = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { _awaited: AwaitedChild::new(&shell), shell })
    }

    pub(super) fn pid(&self) -> Option<Pid> {
        super::descendants::pid_of(&self.shell)
    }
}

impl Drop for Watchdog {
    /// Kills the shell while its pipe is still open.
    fn drop(&mut self) {
        if let Err(error) = self.shell.start_kill() {
            tracing::debug!(%error, "the watchdog had exited already");
        }
    }
}
