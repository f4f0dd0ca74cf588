//! A script that says how well a program is, run beside it on its own machine.

use crate::program::{AwaitedChild, pid_of};
use rustix::process::{Pid, Signal, kill_process_group};
use service_registry::{Finding, Status};
use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// What `sh` runs.
#[derive(Clone, Debug)]
pub(crate) struct Script(String);

impl Script {
    pub(crate) fn new(text: String) -> Self {
        Self(text)
    }

    /// Runs it to its end: 0 says that all is well, 1 that somebody should look after the program, and anything else that it is
    /// not to be used. What it prints is the reason.
    pub(crate) async fn ask(&self, within: Duration) -> Finding {
        match timeout(within, self.run()).await {
            Ok(Ok(ended)) => {
                let status = match ended.status.code() {
                    Some(0) => Status::Passing,
                    Some(1) => Status::Warning,
                    _ => Status::Critical,
                };
                let said = [ended.stdout, ended.stderr].concat();
                Finding::new(status, String::from_utf8_lossy(&said).trim_end())
            }
            Ok(Err(error)) => Finding::new(Status::Critical, format!("the check cannot be started: {error}")),
            Err(_) => Finding::new(Status::Critical, format!("the check did not end in {within:?}")),
        }
    }

    async fn run(&self) -> io::Result<Output> {
        let mut command = Command::new("sh");
        command.args(["-c", &self.0]).process_group(0).kill_on_drop(true);
        let shell = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let (_awaited, mut group) = (AwaitedChild::new(&shell), ProcessGroupGuard(pid_of(&shell)));
        let output = shell.wait_with_output().await?;
        group.0 = None;
        Ok(output)
    }
}

/// Kills the process group of a script that did not finish: a command that hangs would otherwise pile up, one for each check.
struct ProcessGroupGuard(Option<Pid>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.0.map(|group| kill_process_group(group, Signal::KILL)) {
            tracing::debug!(%error, "the check's processes had exited already");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn exit_codes_say_how_it_is() {
        for (script, status, output) in [
            ("echo fine", Status::Passing, "fine"),
            ("echo slow >&2; exit 1", Status::Warning, "slow"),
            ("exit 2", Status::Critical, ""),
            ("kill -9 $$", Status::Critical, ""),
        ] {
            let found = Script::new(script.to_owned()).ask(Duration::from_secs(60)).await;
            assert_eq!(found, Finding::new(status, output), "{script}");
        }
        let late = Script::new("sleep 60".to_owned()).ask(Duration::from_millis(10)).await;
        assert_eq!(late.status, Status::Critical);
    }
}
