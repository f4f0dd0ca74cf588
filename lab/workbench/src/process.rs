//! A node: the student's program in a process group of its own, with a task for each of its three pipes.
//!
//! The router never waits for a node. Lines for stdin queue up, each holding its share of the run's memory budget.
//! Lines from stdout go through one short channel, so a node that prints too fast waits for the router.

use crate::output::BoundedLog;
use parking_lot::Mutex;
use rustix::process::Signal;
use service_cli::program::ProcessGroupGuard;
use std::ffi::OsString;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinHandle;
use tokio::time::timeout;

pub(crate) const LINE_BYTES_MAX: usize = 4 << 20;
const TAIL_BYTES_MAX: usize = 2_000;
const TAIL_LINES_MAX: usize = 12;
/// How long a process may take to disappear, and its stderr to end. A daemon that left the group can hold the pipe.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// What a node's stdout yields. Nothing follows `LineTooLong` or `Closed`.
#[derive(Debug)]
pub(crate) enum StdoutEvent {
    Line(Vec<u8>),
    LineTooLong,
    /// With whether text without a line break came last.
    Closed {
        has_partial_line: bool,
    },
}

/// A message on its way, with its line break. Dropping it returns its bytes to the budget.
pub(crate) struct QueuedLine {
    pub text: String,
    pub _budget: OwnedSemaphorePermit,
}

/// Dropping it kills the process group.
pub(crate) struct NodeProcess {
    child: Child,
    group: ProcessGroupGuard,
    stdin: Option<mpsc::UnboundedSender<Arc<QueuedLine>>>,
    stdout_task: JoinHandle<()>,
    stderr: Arc<Mutex<StderrRecord>>,
    stderr_task: Option<JoinHandle<()>>,
}

struct StderrRecord {
    log: BoundedLog,
    /// The last bytes, also of a log that is full.
    tail: Vec<u8>,
}

impl NodeProcess {
    /// Starts `command`, whose output arrives in `events` under the number `node`.
    pub fn start(
        node: usize,
        command: &[OsString],
        log: BoundedLog,
        events: mpsc::Sender<(usize, StdoutEvent)>,
    ) -> io::Result<Self> {
        Self::spawn(node, command, Arc::new(Mutex::new(StderrRecord { log, tail: Vec::new() })), events)
    }

    /// Replaces a stopped process with a new one, which continues its log.
    pub fn restart(
        &mut self,
        node: usize,
        command: &[OsString],
        events: mpsc::Sender<(usize, StdoutEvent)>,
    ) -> io::Result<()> {
        *self = Self::spawn(node, command, self.stderr.clone(), events)?;
        Ok(())
    }

    fn spawn(
        node: usize,
        command: &[OsString],
        stderr: Arc<Mutex<StderrRecord>>,
        events: mpsc::Sender<(usize, StdoutEvent)>,
    ) -> io::Result<Self> {
        let (program, arguments) = command.split_first().expect("the command line requires a program");
        let mut command = Command::new(program);
        command.args(arguments).process_group(0).kill_on_drop(true);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let group = ProcessGroupGuard::led_by(&child);
        let (stdin, lines) = mpsc::unbounded_channel();
        common::task::spawn(write_stdin(child.stdin.take().expect("stdin is piped"), lines));
        let stdout_task =
            common::task::spawn(read_stdout(child.stdout.take().expect("stdout is piped"), node, events));
        let task =
            common::task::spawn(read_stderr(child.stderr.take().expect("stderr is piped"), stderr.clone()));
        Ok(Self { child, group, stdin: Some(stdin), stdout_task, stderr, stderr_task: Some(task) })
    }

    /// Queues a line. A node that has closed its stdin misses it.
    pub fn send(&mut self, line: Arc<QueuedLine>) {
        self.stdin.take_if(|stdin| stdin.send(line).is_err());
    }

    /// Ends the node's input after the queued lines, which makes most programs exit and flush their output.
    pub fn close_stdin(&mut self) {
        self.stdin = None;
    }

    pub fn has_exited(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(_)))
    }

    /// The exit status, unless the process goes on running.
    pub async fn wait_briefly(&mut self) -> Option<ExitStatus> {
        timeout(EXIT_TIMEOUT, self.child.wait()).await.ok()?.ok()
    }

    /// Kills the process group, without waiting.
    pub fn kill(&mut self) {
        self.group.signal(Signal::KILL);
        self.group.disarm();
    }

    /// Kills and reaps the process, and reads its stderr to the end.
    pub async fn stop(&mut self) {
        self.kill();
        self.wait_briefly().await;
        if let Some(mut task) = self.stderr_task.take()
            && timeout(EXIT_TIMEOUT, &mut task).await.is_err()
        {
            task.abort();
        }
    }

    /// Stops the process without reporting the end of its output, which would count as a crash.
    pub async fn stop_unreported(&mut self) {
        self.group.signal(Signal::STOP);
        self.stdout_task.abort();
        while !self.stdout_task.is_finished() {
            tokio::task::yield_now().await;
        }
        self.stop().await;
    }

    /// The last lines of stderr as the end of an explanation; empty if there are none.
    pub fn stderr_tail(&self) -> String {
        let tail = String::from_utf8_lossy(&self.stderr.lock().tail).into_owned();
        let lines: Vec<&str> = tail.trim_end().lines().collect();
        match &lines[lines.len().saturating_sub(TAIL_LINES_MAX)..] {
            [] => String::new(),
            last => format!("\nIts stderr ends with:\n  {}", last.join("\n  ")),
        }
    }

    /// A sentence for the report if the log of stderr is incomplete.
    pub fn finish_log(&self) -> Option<String> {
        self.stderr.lock().log.finish()
    }
}

async fn write_stdin(mut stdin: ChildStdin, mut lines: mpsc::UnboundedReceiver<Arc<QueuedLine>>) {
    while let Some(line) = lines.recv().await {
        if stdin.write_all(line.text.as_bytes()).await.is_err() {
            return;
        }
    }
}

async fn read_stdout(stdout: ChildStdout, node: usize, events: mpsc::Sender<(usize, StdoutEvent)>) {
    let mut stdout = BufReader::new(stdout);
    loop {
        let mut line = Vec::new();
        let read = (&mut stdout).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line).await;
        let event = match read {
            Ok(_) if line.ends_with(b"\n") => StdoutEvent::Line(line),
            Ok(LINE_BYTES_MAX) => StdoutEvent::LineTooLong,
            _ => StdoutEvent::Closed { has_partial_line: !line.is_empty() },
        };
        let is_last = !matches!(event, StdoutEvent::Line(_));
        if events.send((node, event)).await.is_err() || is_last {
            // An early close would end the node with a broken pipe, which hides the real fault.
            return events.closed().await;
        }
    }
}

async fn read_stderr(mut stderr: ChildStderr, record: Arc<Mutex<StderrRecord>>) {
    let mut buffer = vec![0; 16 << 10];
    while let Ok(length @ 1..) = stderr.read(&mut buffer).await {
        let mut record = record.lock();
        record.log.append(&buffer[..length]);
        // Students follow these files while the test runs.
        record.log.flush();
        record.tail.extend_from_slice(&buffer[..length]);
        let excess = record.tail.len().saturating_sub(TAIL_BYTES_MAX);
        record.tail.drain(..excess);
    }
}
