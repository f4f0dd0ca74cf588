//! The health check of `flotilla run --check`: a shell command that runs beside the program.

use service_cli::program::{AwaitedChildGuard, ProcessGroupGuard};
use service_registry_engine::{CheckResult, HealthStatus};
use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// A shell command whose exit code is a health status.
#[derive(Clone, Debug)]
pub(super) struct HealthCheckScript(pub(super) String);

impl HealthCheckScript {
    /// Runs the script: exit code 0 is passing, 1 warning, and any other critical. Its output is the reason.
    pub(super) async fn run_health_check(&self, within: Duration) -> CheckResult {
        match timeout(within, self.capture_script_output()).await {
            Ok(Ok(ended)) => {
                let status = match ended.status.code() {
                    Some(0) => HealthStatus::Passing,
                    Some(1) => HealthStatus::Warning,
                    _ => HealthStatus::Critical,
                };
                let output = [ended.stdout, ended.stderr].concat();
                CheckResult::new(status, String::from_utf8_lossy(&output).trim_end())
            }
            Ok(Err(error)) => {
                CheckResult::new(HealthStatus::Critical, format!("the check cannot be started: {error}"))
            }
            Err(_) => {
                CheckResult::new(HealthStatus::Critical, format!("the check did not end in {within:?}"))
            }
        }
    }

    async fn capture_script_output(&self) -> io::Result<Output> {
        let mut command = Command::new("sh");
        command.args(["-c", &self.0]).process_group(0).kill_on_drop(true);
        service_cli::credentials::pass_profile_to(command.as_std_mut());
        let shell = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        // A script that times out is killed with its group, or one process would be left behind for each check.
        let (_awaited, mut group) = (AwaitedChildGuard::new(&shell), ProcessGroupGuard::led_by(&shell));
        let output = shell.wait_with_output().await?;
        group.disarm();
        Ok(output)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A script's exit code is the status and its output the reason; one that times out is critical.
    #[tokio::test]
    async fn exit_codes_map_to_statuses() {
        for (script, status, output) in [
            ("echo fine", HealthStatus::Passing, "fine"),
            ("echo slow >&2; exit 1", HealthStatus::Warning, "slow"),
            ("exit 2", HealthStatus::Critical, ""),
            ("kill -9 $$", HealthStatus::Critical, ""),
        ] {
            let found = HealthCheckScript(script.to_owned()).run_health_check(Duration::from_secs(60)).await;
            assert_eq!(found, CheckResult::new(status, output), "{script}");
        }
        let late = HealthCheckScript("sleep 60".to_owned()).run_health_check(Duration::from_millis(10)).await;
        assert_eq!(late.status, HealthStatus::Critical);
    }
}
