//! `flotilla work`: runs programs on workers and prints their exact output.

use super::follow::{self, OutputFollower};
use super::printer::{print_log, print_notice};
use super::{read_file, tasks};
use crate::SPACE;
use crate::roster::WorkerRoster;
use crate::task::{TaskInfo, TaskSpec, TaskState};
use crate::work_client::WorkClient;
use clap::Args;
use client::{Client, Error};
use serde_json::json;
use service_cli::arguments::{parse_duration, to_millis};
use service_cli::signals::ShutdownSignalReceiver;
use service_cli::terminal::{print_data, print_text};
use service_cli::{Failure, NodesFlag, ShutdownSignal, escape};
use service_host::ensure_service_space;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

/// How long an interrupted `run` waits for its cancelled program to end: longer than a dead worker keeps a task.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

const HELP: &str = "  work                       list the jobs; with --all also those of schedules, MapReduce and streams
  work [show] JOB [TASK]     list a job's tasks, or describe one
  work workers               list the workers; `work WORKER` shows one
  work run JOB -- COMMAND    run a program on a worker, and print its output as it arrives
  work log JOB [TASK]        print a task's output; by default the job's latest task
  work cancel JOB [TASK]     stop tasks
  work again JOB [TASK]      retry failed and cancelled tasks, or run one again
  work forget JOB            remove a job with its output

The program's stdout goes to stdout and its stderr to stderr, byte for byte except on a terminal. The cluster keeps the last
2 MiB of an attempt; a line on stderr says how much is missing. Ctrl-C, SIGTERM and SIGHUP make `run` stop the program.

Exit codes: 0 done, 1 the program failed or the cluster refused, with the reason, 2 wrong command line, 128 plus the number of
the signal that interrupted `run`.";

/// Run programs on workers, and show jobs, tasks, their output and workers.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(super) struct WorkArgs {
    #[command(flatten)]
    nodes: NodesFlag,
    /// Timeout of one request to the cluster, retries included; use --time-limit to limit the program
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    timeout: Duration,
    /// List the jobs of services too
    #[arg(long, conflicts_with = "words")]
    all: bool,
    /// run: a file to put into the program's folder; may be given several times
    #[arg(long = "send", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// run: the only worker that may run the program
    #[arg(long, value_name = "WORKER")]
    on: Option<String>,
    /// run: stop the program once it has run this long
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    time_limit: Option<Duration>,
    /// run: print the task's name and exit without waiting
    #[arg(short, long)]
    detach: bool,
    /// log: keep printing until the task is over, through retries
    #[arg(short, long)]
    follow: bool,
    /// log: the attempt whose output to print [default: the latest]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    attempt: Option<u32>,
    /// What to do, see below; -- goes before words that begin with a dash
    #[arg(value_name = "WORD")]
    words: Vec<String>,
}

pub(super) async fn run(args: WorkArgs) -> Result<(), Failure> {
    let words: Vec<&str> = args.words.iter().map(String::as_str).collect();
    args.check_flags(words.first().copied())?;
    let client = args.nodes.connect_with_timeout(args.timeout).await?;
    match *words {
        ["run", job, ref command @ ..] if !command.is_empty() => {
            args.run_program(&client, job, command).await
        }
        ["log", job, ref task @ ..] if task.len() <= 1 => {
            args.print_task_log(&WorkClient::new(&client), job, task.first().copied()).await
        }
        _ => {
            let words = if args.all { &["--all"] } else { &words[..] };
            print_text(&tasks::execute(&WorkClient::new(&client), words).await.map_err(Failure::from_error)?)
        }
    }
}

impl WorkArgs {
    /// Rejects flags that `action` would ignore.
    fn check_flags(&self, action: Option<&str>) -> Result<(), Failure> {
        let flags = [
            ("--on", "run", self.on.is_some()),
            ("--time-limit", "run", self.time_limit.is_some()),
            ("--detach", "run", self.detach),
            ("--follow", "log", self.follow),
            ("--attempt", "log", self.attempt.is_some()),
        ];
        match flags.into_iter().find(|(_, owner, is_given)| *is_given && action != Some(owner)) {
            Some((flag, owner, _)) => Err(Failure::Usage(format!(
                "{flag} is an option of `flotilla work {owner}`; a program's own options go after --"
            ))),
            None => Ok(()),
        }
    }

    async fn run_program(&self, client: &Client, job: &str, command: &[&str]) -> Result<(), Failure> {
        let order = program_task(client, job, command, &self.files).await.map_err(Failure::from_error)?;
        let order = TaskSpec { on: self.on.clone(), time_max_ms: self.time_limit.map(to_millis), ..order };
        let orders = WorkClient::new(client);
        if !self.detach {
            return run_attached(&orders, &order).await;
        }
        let obstacle = orders.fetch_worker_roster().await?.blocking_reason(&order.kind, order.on.as_deref());
        orders.hand_in(std::slice::from_ref(&order)).await.map_err(Failure::from_error)?;
        if let Some(reason) = obstacle {
            print_notice(&reason.to_string());
        }
        print_data(&format!("{}\n", order.name))
    }

    async fn print_task_log(
        &self,
        orders: &WorkClient,
        job: &str,
        name: Option<&str>,
    ) -> Result<(), Failure> {
        let mut task = tasks::find_task(orders, job, name).await.map_err(Failure::from_error)?;
        let attempt = self.attempt.unwrap_or(task.attempt);
        if attempt > task.attempt {
            return Err(Failure::from_error(format!(
                "task {} has had {} attempts, not {attempt}",
                task.order.name, task.attempt
            )));
        }
        if self.follow {
            task = OutputFollower::for_observer(orders, &task.order, attempt).follow().await?;
        } else {
            print_log(orders, &task, attempt).await.map_err(Failure::from_error)?;
        }
        if task.state == TaskState::Waiting || (self.follow && !matches!(task.state, TaskState::Done { .. }))
        {
            print_notice(&format!(
                "task {}: {}",
                task.order.name,
                orders.fetch_worker_roster().await?.describe_task(&task)
            ));
        }
        Ok(())
    }
}

/// Builds a task for one attempt at `command`, under the next number in its job. Uploads the files, but does not submit the task.
pub(super) async fn program_task(
    client: &Client,
    job: &str,
    command: &[&str],
    paths: &[PathBuf],
) -> Result<TaskSpec, service_host::Failure> {
    ensure_service_space(client, SPACE).await?;
    let (orders, mut files) = (WorkClient::new(client), Vec::new());
    for path in paths {
        let (bytes, _) = read_file(path).await?;
        let name = path.file_name().ok_or("a file needs a name")?.to_string_lossy();
        files.push(orders.send(&name, bytes, true).await?);
    }
    // The random suffix separates concurrent submissions with the same number.
    let name = format!("{:04}-{:04x}", orders.look(job).await?.len() + 1, rand::random::<u16>());
    Ok(TaskSpec {
        files,
        attempts_max: 1,
        ..TaskSpec::new(job, name, "program", json!({ "command": command }))
    })
}

/// Submits the task and follows it. A signal cancels the task; a second one ends the wait for that.
async fn run_attached(orders: &WorkClient, order: &TaskSpec) -> Result<(), Failure> {
    let mut signals = ShutdownSignalReceiver::install_handlers()?;
    let mut submitted = pin!(orders.hand_in(std::slice::from_ref(order)));
    let mut followed = pin!(OutputFollower::for_owner(orders, order).follow());
    let (signal, is_submitted) = tokio::select! {
        signal = signals.recv() => (signal, false),
        result = &mut submitted => {
            result.map_err(Failure::from_error)?;
            tokio::select! {
                // A terminal that closes also makes writes fail.
                biased;
                signal = signals.recv() => (signal, true),
                task = &mut followed => return task_exit_result(&task?),
            }
        }
    };
    let stopped = async {
        if !is_submitted {
            submitted.await?;
        }
        orders.cancel(&order.job, Some(&order.name)).await?;
        Ok::<_, Error>(timeout(STOP_TIMEOUT, followed).await.ok().and_then(Result::ok))
    };
    let result = tokio::select! {
        result = stopped => result.map_err(|error| error.to_string()),
        second = signals.recv_force_quit() => Err(format!("{second} ended the wait")),
    };
    Err(interruption_failure(signal, order, result))
}

pub(super) fn task_exit_result(task: &TaskInfo) -> Result<(), Failure> {
    let status = match task.state {
        TaskState::Done { .. } => return Ok(()),
        TaskState::Cancelled => "was cancelled".to_owned(),
        _ => WorkerRoster::default().describe_task(task),
    };
    Err(Failure::from_error(format!(
        "the program {status} (job {}, task {})",
        task.order.job, task.order.name
    )))
}

/// The error of an interrupted `run`. `stopped` is the task if its end was seen, or the reason why it may not be cancelled.
fn interruption_failure(
    signal: ShutdownSignal,
    order: &TaskSpec,
    stopped: Result<Option<TaskInfo>, String>,
) -> Failure {
    let message = match stopped {
        Ok(Some(task)) if task.state != TaskState::Cancelled => {
            format!("the program had already ended: {}", WorkerRoster::default().describe_task(&task))
        }
        Ok(Some(task)) if task.attempt == 0 => "cancelled the program before it started".to_owned(),
        Ok(Some(_)) => "stopped the program".to_owned(),
        Ok(None) => "cancelled the program; its worker stops it".to_owned(),
        Err(why) => format!("{why}; {}", follow::detach_advice(order)),
    };
    Failure::Interrupted(signal, escape::escape_line(format!("{signal}: {message}")))
}
