//! Follows one task until it ends: prints its output as the worker stores it, and explains waits on stderr. It survives the
//! loss of nodes, and prints no byte twice.

use client::{Error, FailureOutcome};
use service_cli::output::OutputFormat;
use service_cli::{Failure, escape};
use service_work_engine::{OutputPosition, TaskInfo, TaskSpec, TaskState, WaitReason, WorkClient};
use service_work_ui::{OutputPrinter, format_json_log};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval between polls doubles from the first to the second, so that a short program returns quickly.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// How long a task waits before the follower prints the reason.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// The delay while a worker seems free: workers publish their load every 2 s.
const UNCLAIMED_NOTICE_DELAY: Duration = Duration::from_secs(3);

/// Polls a task and prints its new output.
pub(super) struct OutputFollower<'a> {
    work: &'a WorkClient,
    order: &'a TaskSpec,
    /// Whether this process submitted the task. It then may write, and needs the result even without a reader of the output.
    is_owner: bool,
    attempt: u32,
    position: OutputPosition,
    format: OutputFormat,
    /// The number of the attempt's last line that was printed as JSON.
    last_line: u64,
    printer: OutputPrinter,
    waiting_since: Option<Instant>,
    /// The last notice about why the task waits.
    announced: Option<String>,
}

enum PollError {
    Cluster(Error),
    Output(Failure),
}

impl From<Error> for PollError {
    fn from(error: Error) -> Self {
        Self::Cluster(error)
    }
}

/// How to follow or stop a program that this process no longer follows.
pub(super) fn detach_advice(order: &TaskSpec) -> String {
    let task = format!("{} {}", escape::shell_quote(&order.job), escape::shell_quote(&order.name));
    format!(
        "the program may continue: follow it with `flotilla work log --follow {task}`, stop it with `flotilla work cancel {task}`"
    )
}

impl<'a> OutputFollower<'a> {
    /// Follows a task that this process submits.
    pub(super) fn for_owner(orders: &'a WorkClient, order: &'a TaskSpec, format: OutputFormat) -> Self {
        Self { is_owner: true, ..Self::for_observer(orders, order, 1, format) }
    }

    /// Follows any task from `attempt` on, and only reads.
    pub(super) fn for_observer(
        orders: &'a WorkClient,
        order: &'a TaskSpec,
        attempt: u32,
        format: OutputFormat,
    ) -> Self {
        Self {
            work: orders,
            order,
            is_owner: false,
            attempt: attempt.max(1),
            position: OutputPosition::default(),
            format,
            last_line: 0,
            printer: OutputPrinter::default(),
            waiting_since: None,
            announced: None,
        }
    }

    /// Returns the task once it is over and all its output is printed.
    pub(super) async fn follow(mut self) -> Result<TaskInfo, Failure> {
        let (mut interval, mut is_connected) = (POLL_INTERVAL_MIN, true);
        let why = loop {
            match self.poll().await {
                Ok(Some(task)) => {
                    // A message about the failure follows.
                    if !matches!(task.state, TaskState::Done { .. }) {
                        self.printer.end_line();
                    }
                    self.printer.end_terminal_line();
                    return Ok(task);
                }
                Ok(None) if self.printer.is_stdout_closed && !self.is_owner => {
                    return Err(Failure::ClosedPipe);
                }
                Ok(None) => is_connected = true,
                Err(PollError::Cluster(error))
                    if error.retryable() || error.outcome() == FailureOutcome::Unknown =>
                {
                    if std::mem::take(&mut is_connected) {
                        self.printer.print_notice_line(&format!("waiting for the cluster: {error}"));
                    }
                }
                Err(PollError::Cluster(Error::NotFound)) => {
                    break format!("job {} was forgotten", self.order.job);
                }
                Err(PollError::Cluster(error)) => break format!("{error}; {}", detach_advice(self.order)),
                Err(PollError::Output(failure)) => break format!("{failure}; {}", detach_advice(self.order)),
            }
            sleep(interval).await;
            interval = POLL_INTERVAL_MAX.min(interval * 2);
        };
        self.printer.end_line();
        Err(Failure::from_error(why))
    }

    /// Prints what is new. The task is read before its output: a worker stores all output before it ends an attempt.
    async fn poll(&mut self) -> Result<Option<TaskInfo>, PollError> {
        let task = self.work.one(&self.order.job, &self.order.name).await?.ok_or(Error::NotFound)?;
        let is_over = task.state.is_over() && !task.is_ending;
        if task.state != TaskState::Waiting && self.waiting_since.take().is_some() {
            self.announce_start(&task);
        }
        while self.attempt <= task.attempt {
            let is_superseded = self.attempt < task.attempt;
            let mut output = self.work.output_from(&task, self.attempt, self.position).await?;
            // Reported once, when the follower moves past this attempt.
            output.is_end_missing &= is_superseded || is_over;
            if self.format == OutputFormat::Json && (is_superseded || is_over || !output.chunks.is_empty()) {
                let lines =
                    self.work.log(&self.order.job, &self.order.name, self.attempt, self.last_line).await?;
                self.last_line = lines.last().map_or(self.last_line, |line| line.number);
                output.chunks = format_json_log(&task, self.attempt, &lines);
            }
            self.position = output.next;
            self.printer.print(output).await.map_err(PollError::Output)?;
            if !is_superseded {
                break;
            }
            (self.attempt, self.position, self.last_line) = (self.attempt + 1, OutputPosition::default(), 0);
            self.printer.print_notice_line(&format!("the output of attempt {} follows", self.attempt));
        }
        if task.state == TaskState::Waiting {
            self.explain_wait(&task).await?;
        } else if self.is_owner && self.printer.is_stdout_closed && !is_over {
            self.print_notice_if_new(
                "stdout is closed; waiting for the program to end, or for Ctrl-C".to_owned(),
            );
        }
        Ok(is_over.then_some(task))
    }

    async fn explain_wait(&mut self, task: &TaskInfo) -> Result<(), Error> {
        if self.is_owner {
            self.work.fail_if_lost(task).await?;
        }
        let waited = self.waiting_since.get_or_insert_with(Instant::now).elapsed();
        if waited >= WAIT_NOTICE_DELAY {
            let roster = self.work.fetch_worker_roster().await?;
            if waited >= UNCLAIMED_NOTICE_DELAY || roster.wait_reason(task) != Some(WaitReason::Unclaimed) {
                self.print_notice_if_new(roster.describe_task(task));
            }
        }
        Ok(())
    }

    /// Ends an announced wait.
    fn announce_start(&mut self, task: &TaskInfo) {
        if let (Some(_), TaskState::Running { worker, .. }) = (self.announced.take(), &task.state) {
            self.printer.print_notice_line(&format!("running on {worker}"));
        }
    }

    /// Prints a notice unless it repeats the last one.
    fn print_notice_if_new(&mut self, notice: String) {
        if self.announced.as_ref() != Some(&notice) {
            self.printer.print_notice_line(&notice);
            self.announced = Some(notice);
        }
    }
}
