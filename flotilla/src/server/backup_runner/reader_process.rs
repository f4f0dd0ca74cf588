//! Runs children that only read: one at a time, with bounded output, and only while somebody waits.
//!
//! Their temporary files have no names, so a kill leaves nothing behind.

use common::terminal_escape::escape_multiline;
use common::units::format_bytes;
use serde::de::DeserializeOwned;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

/// Enough to list about 30,000 points.
const STDOUT_BYTES_MAX: u64 = 16 << 20;
const STDERR_BYTES_MAX: usize = 16 << 10;

/// A reloaded page waits this long for the child of its last request to end.
const SLOT_TIMEOUT: Duration = Duration::from_secs(2);

/// Room for one child. It stays taken until the child is gone, so a dead network mount cannot collect processes.
pub(super) struct ChildSlot {
    /// What errors call the child.
    name: &'static str,
    lock: Arc<Mutex<()>>,
}

/// What a successful child has printed.
#[derive(Debug)]
pub(super) struct ChildOutput {
    stdout: Vec<u8>,
    pub(super) stderr: String,
}

impl ChildSlot {
    pub(super) fn new(name: &'static str) -> Self {
        Self { name, lock: Arc::default() }
    }

    /// `command` must have pipes. Dropping the future kills the child.
    pub(super) async fn run_child(&self, mut command: Command) -> Result<ChildOutput, String> {
        let name = self.name;
        let slot = timeout(SLOT_TIMEOUT, self.lock.clone().lock_owned())
            .await
            .map_err(|_| format!("another {name} is running on this node: try again when it has ended"))?;
        let mut child = command
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot start the {name}: {error}"))?;
        let (mut sender, receiver) = oneshot::channel();
        common::task::spawn(async move {
            let output = tokio::select! {
                output = collect_output(&mut child) => Some(output),
                () = sender.closed() => None,
            };
            if child.id().is_some()
                && let Err(error) = child.kill().await
            {
                tracing::warn!(%error, "cannot kill the console's {name}");
            }
            drop(slot);
            if output.is_none_or(|output| sender.send(output).is_err()) {
                tracing::debug!("the console's {name} was cancelled");
            }
        });
        receiver.await.map_err(|_| format!("the {name} was cancelled"))?.map_err(|error| error.to_string())
    }
}

impl ChildOutput {
    pub(super) fn parse_json<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_slice(&self.stdout).map_err(|error| format!("the command printed bad JSON: {error}"))
    }
}

async fn collect_output(child: &mut Child) -> io::Result<ChildOutput> {
    // The child ends when this closes, as it does if the node dies.
    let _stdin = child.stdin.take();
    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    let (stdout, stderr, status) = tokio::try_join!(read_bounded(stdout), read_tail(stderr), child.wait())?;
    match status.code() {
        Some(0) => Ok(ChildOutput { stdout, stderr }),
        Some(_) if !stderr.is_empty() => Err(io::Error::other(strip_usage(&stderr))),
        _ => Err(io::Error::other(format!("the command ended with {status}\n{stderr}"))),
    }
}

/// The user of the console has typed no command line.
fn strip_usage(stderr: &str) -> &str {
    let end = ["\nUsage:", "\nFor more information"].into_iter().find_map(|start| stderr.find(start));
    stderr[..end.unwrap_or(stderr.len())].trim_end()
}

async fn read_bounded(pipe: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if pipe.take(STDOUT_BYTES_MAX + 1).read_to_end(&mut bytes).await? as u64 > STDOUT_BYTES_MAX {
        return Err(io::Error::other(format!(
            "the output exceeds {}: use the command line",
            format_bytes(STDOUT_BYTES_MAX)
        )));
    }
    Ok(bytes)
}

/// Keeps the end, where the error is.
async fn read_tail(mut pipe: impl AsyncRead + Unpin) -> io::Result<String> {
    let (mut tail, mut omission) = (Vec::new(), "");
    while pipe.read_buf(&mut tail).await? > 0 {
        if tail.len() > STDERR_BYTES_MAX {
            tail.drain(..tail.len() - STDERR_BYTES_MAX);
            omission = "(earlier messages are left out)\n";
        }
    }
    Ok(format!("{omission}{}", escape_multiline(tail.trim_ascii())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::process::Stdio;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// A child that hangs keeps others out, and ends when nobody waits for it.
    #[tokio::test]
    async fn one_child_runs_while_somebody_waits() {
        let slot = ChildSlot::new("preview");
        let mut hanging = Box::pin(slot.run_child(shell("exec sleep 600")));
        assert!(hanging.as_mut().now_or_never().is_none());
        assert!(slot.run_child(shell("true")).await.unwrap_err().contains("another preview"));
        drop(hanging);
        test_support::until("the child is gone", async || slot.lock.try_lock().is_ok()).await;
        assert_eq!(slot.run_child(shell("echo 7")).await.unwrap().parse_json(), Ok(7_u8));
    }

    /// Too much output fails, and many warnings do not hide the error.
    #[tokio::test]
    async fn output_is_bounded() {
        let slot = ChildSlot::new("listing");
        assert!(
            slot.run_child(shell("exec head -c 20000000 /dev/zero")).await.unwrap_err().contains("exceeds")
        );
        let error = slot.run_child(shell("seq 50000 >&2; echo broken >&2; exit 1")).await.unwrap_err();
        assert!(error.ends_with("broken") && error.len() < 2 * STDERR_BYTES_MAX);
    }

    /// The console shows the mistake without the hidden command's usage.
    #[test]
    fn usage_is_left_out() {
        assert_eq!(strip_usage("error: no\n\nUsage: flotilla\n\nFor more information"), "error: no");
        assert_eq!(strip_usage("one\ntwo"), "one\ntwo");
    }
}
