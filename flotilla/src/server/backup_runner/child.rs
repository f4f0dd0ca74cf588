//! Supervises `flotilla backup` or `flotilla restore-point record` as a child of the node: reads its messages, and ends it if it hangs.

use super::process::{find_error, reword_for_node};
use serde::{Deserialize, Serialize};
use shardctrler::{BackupRecord, RecorderReport, TEXT_CHARS_MAX};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

/// How long a child may clean up before the node kills it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The node logs at most `WARNINGS_MAX` of a child's warnings in this time, since most recur with each point.
const WARNING_PERIOD: Duration = Duration::from_secs(3_600);
const WARNINGS_MAX: u32 = 5;

/// A line from the child to its node, which runs the same build.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RunnerMessage {
    /// The attempt has advanced.
    Progress,
    /// A backup or point that lacks nothing.
    Point { taken_ms: u64, location: String },
    /// The attempt has failed, and another will follow.
    Failure(String),
    /// The backup or point lacks something, which no other node would have either.
    Damage(String),
}

/// Runs the child until it exits or hangs. Dropping the future ends it. The timeouts apply before and after its first point.
pub(super) async fn run_child(
    mut command: Command,
    stall_timeouts: [Duration; 2],
    report: &watch::Sender<RecorderReport>,
) -> Result<(), String> {
    let mut child = command.spawn().map_err(|error| format!("cannot start the child process: {error}"))?;
    let (stdout, stderr) =
        child.stdout.take().zip(child.stderr.take()).ok_or("the child process has no pipes")?;
    let (sender, exit) = oneshot::channel();
    common::task::spawn(reap_child(child, sender));
    let messages = async {
        read_messages(stdout, stall_timeouts, report).await?;
        timeout(EXIT_TIMEOUT, exit)
            .await
            .ok()
            .and_then(Result::ok)
            .ok_or_else(|| "the child process does not exit".to_owned())
    };
    let (exit, error) = tokio::try_join!(messages, async { Ok(read_stderr(stderr).await) })?;
    exit.map_err(|status| error.unwrap_or(status))
}

/// Sends the child's result, or ends the child once nobody waits for that.
async fn reap_child(mut child: Child, mut exit: oneshot::Sender<Result<(), String>>) {
    let stdin = child.stdin.take();
    let status = tokio::select! {
        status = child.wait() => Some(status),
        () = exit.closed() => None,
    };
    drop(stdin);
    let result = match status {
        Some(Ok(status)) if status.success() => Ok(()),
        Some(Ok(status)) => Err(format!("the child process ended with {status}")),
        Some(Err(error)) => Err(format!("cannot wait for the child process: {error}")),
        None if timeout(EXIT_TIMEOUT, child.wait()).await.is_ok() => Ok(()),
        None => child.kill().await.map_err(|error| format!("cannot kill the child process: {error}")),
    };
    if let Err(Err(error)) = exit.send(result) {
        tracing::warn!("{error}");
    }
}

/// Fails if the child falls silent. An attempt earns as much extra time as it has worked, because the steps that report no progress,
/// such as a sort or an fsync, grow with the data too.
async fn read_messages(
    stdout: impl AsyncRead + Unpin,
    [at_first, later]: [Duration; 2],
    report: &watch::Sender<RecorderReport>,
) -> Result<(), String> {
    let (mut lines, mut working_since) = (BufReader::new(stdout).lines(), None::<Instant>);
    loop {
        let stall_timeout = if report.borrow().points == 0 { at_first } else { later };
        let limit = stall_timeout + working_since.map_or(Duration::ZERO, |since| since.elapsed());
        let line = timeout(limit, lines.next_line())
            .await
            .map_err(|_| format!("the child process made no progress for {} s", limit.as_secs()))?;
        let Some(line) = line.map_err(|error| format!("cannot read from the child process: {error}"))? else {
            return Ok(());
        };
        match serde_json::from_str(&line)
            .map_err(|error| format!("the child process sent a bad line: {error}"))?
        {
            RunnerMessage::Progress => {
                working_since.get_or_insert_with(Instant::now);
                continue;
            }
            RunnerMessage::Point { taken_ms, location } => report.send_modify(|it| {
                (it.points, it.failures, it.error) = (it.points + 1, 0, None);
                it.new_point = Some(BackupRecord::new(taken_ms, &location));
            }),
            RunnerMessage::Failure(why) => report.send_modify(|it| {
                (it.failures, it.error) = (it.failures.saturating_add(1), Some(shorten(&why)))
            }),
            RunnerMessage::Damage(why) => report.send_modify(|it| {
                (it.points, it.failures, it.error) = (it.points + 1, 0, Some(shorten(&why)))
            }),
        }
        working_since = None;
    }
}

fn shorten(error: &str) -> String {
    reword_for_node(error.as_bytes()).chars().take(TEXT_CHARS_MAX).collect()
}

/// Logs the child's warnings, and returns its error.
async fn read_stderr(stderr: impl AsyncRead + Unpin) -> Option<String> {
    let (mut lines, mut error) = (BufReader::new(stderr).split(b'\n'), None);
    let (mut period_start, mut warnings) = (Instant::now(), 0);
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = reword_for_node(&line);
        if period_start.elapsed() > WARNING_PERIOD {
            (period_start, warnings) = (Instant::now(), 0);
        }
        error = error.or_else(|| find_error(&line));
        if error.is_none() && warnings < WARNINGS_MAX {
            warnings += 1;
            tracing::warn!("scheduled run: {line}");
        } else {
            tracing::debug!("scheduled run: {line}");
        }
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    /// A first point may take hours and end with a long silent step, but silence after it counts as a hang soon.
    #[tokio::test(start_paused = true)]
    async fn only_a_silent_child_hangs() {
        let ((mut child, stdout), report) = (tokio::io::duplex(1_024), watch::Sender::default());
        let point = RunnerMessage::Point { taken_ms: 1, location: "/p".into() };
        let work = async {
            for (seconds, message) in
                std::iter::repeat_n((50, RunnerMessage::Progress), 300).chain([(3_600, point)])
            {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                child.write_all((serde_json::to_string(&message).unwrap() + "\n").as_bytes()).await.unwrap();
            }
        };
        let ((), result) =
            tokio::join!(work, read_messages(stdout, [120, 60].map(Duration::from_secs), &report));
        assert_eq!(result.unwrap_err(), "the child process made no progress for 60 s");
        assert_eq!(report.borrow().points, 1);
    }
}
