//! Runs one-shot flotilla commands.

use anyhow::{Context, Result, ensure};
use std::ffi::OsStr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// How long one may take.
const TIME_MAX: Duration = Duration::from_secs(60);

/// Runs `program` to completion with an empty environment, since ours may name other nodes.
///
/// # Errors
/// The program cannot start, times out or fails; includes its stderr.
pub(crate) async fn run(program: &Path, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Result<()> {
    let mut command = Command::new(program);
    command.args(arguments).env_clear().stdin(Stdio::null()).process_group(0).kill_on_drop(true);
    let command_line: Vec<_> = command.as_std().get_args().map(OsStr::to_string_lossy).collect();
    let command_line = command_line.join(" ");
    let ended = timeout(TIME_MAX, command.output()).await;
    let ended = ended.with_context(|| format!("{command_line}: not done within {} s", TIME_MAX.as_secs()))?;
    let ended = ended.with_context(|| format!("cannot start {}", program.display()))?;
    let complaint = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.success(), "{command_line}: {}: {}", ended.status, complaint.trim());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command that fails is an error that says what it was and what it complained of.
    #[tokio::test]
    async fn failures_are_told() {
        let shell = Path::new("/bin/sh");
        run(shell, ["-c", "exit 0"]).await.expect("it succeeds");
        let why = run(shell, ["-c", "echo no quorum >&2; exit 1"]).await.expect_err("it fails").to_string();
        assert!(why.starts_with("-c echo") && why.ends_with("exit status: 1: no quorum"), "{why}");
    }
}
