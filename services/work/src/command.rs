//! The words of `flotilla work`, answered as text. The binary streams `run` and `log` itself, because text cannot carry exact bytes.

use crate::SPACE;
use crate::order::{Known, Order, State};
use crate::orders::Orders;
use crate::roster::WorkerStatus;
use crate::summary;
use bytes::Bytes;
use client::Client;
use serde_json::json;
use service_host::{Failure, found_space};
use std::fmt::Write;
use std::path::Path;

pub(crate) const ABOUT: &str = "Run programs on workers, and show jobs, tasks, their output and workers";

const USAGE: &str = "expected nothing, JOB [TASK], WORKER, workers, run JOB -- COMMAND, log JOB [TASK], or show, cancel, again \
                     or forget JOB";

/// The order for one attempt at `command`, under the next number in its job. Uploads `files`; does not submit the order.
///
/// # Errors
/// If a file cannot be read, or the cluster refuses a request.
pub async fn program_order(
    client: &Client,
    job: &str,
    command: &[&str],
    files: &[&str],
) -> Result<Order, Failure> {
    found_space(client, SPACE).await?;
    let (orders, mut sent) = (Orders::new(client), Vec::new());
    for file in files {
        let bytes = tokio::fs::read(file).await.map_err(|error| format!("cannot read {file}: {error}"))?;
        let name = Path::new(file).file_name().ok_or("a file needs a name")?.to_string_lossy();
        sent.push(orders.send(&name, Bytes::from(bytes), true).await?);
    }
    // Others may take the same number at the same moment.
    let name = format!("{:04}-{:04x}", orders.look(job).await?.len() + 1, rand::random::<u16>());
    let order = Order::new(job, name, "program", json!({ "command": command }));
    Ok(Order { files: sent, attempts_max: 1, ..order })
}

/// The task with this name, or the only one whose name starts with it; without a name, the job's latest task.
///
/// # Errors
/// If there is no such job, or not exactly one such task.
pub async fn find_task(orders: &Orders, job: &str, name: Option<&str>) -> Result<Known, Failure> {
    if let Some(name) = name
        && let Some(task) = orders.one(job, name).await?
    {
        return Ok(task);
    }
    let mut tasks = tasks_of(orders, job).await?.ok_or_else(|| no_job(job))?;
    let Some(name) = name else {
        return Ok(tasks
            .into_iter()
            .max_by_key(|task| task.since_ms)
            .ok_or(format!("job {job} has no tasks"))?);
    };
    tasks.retain(|task| task.order.name.starts_with(name));
    match tasks.len() {
        0 => Err(no_task(job, name)),
        1 => Ok(tasks.remove(0)),
        count => Err(format!("{count} tasks of job {job} have names that start with {name}").into()),
    }
}

/// Executes the words of a command line.
pub(crate) async fn execute(client: Client, words: Vec<String>) -> Result<String, Failure> {
    let files: Vec<&str> = words.iter().map_while(|word| word.strip_prefix("--send=")).collect();
    let words: Vec<&str> = words[files.len()..].iter().map(String::as_str).collect();
    let orders = Orders::new(&client);
    match *words {
        [] => list_jobs(&orders, false).await,
        ["--all"] => list_jobs(&orders, true).await,
        ["run", job, ref command @ ..] if !command.is_empty() => {
            run(&orders, program_order(&client, job, command, &files).await?).await
        }
        ["log", job, task] => log_text(&orders, &find_task(&orders, job, Some(task)).await?).await,
        [action @ ("cancel" | "again"), job, ref task @ ..] if task.len() <= 1 => {
            let task = task.first().copied();
            require(&orders, job, task).await?;
            if action == "cancel" {
                orders.cancel(job, task).await?
            } else {
                orders.again(job, task).await?
            }
            Ok(String::new())
        }
        ["forget", job] => Ok(orders.forget(job).await.map(|()| String::new())?),
        ["show", name] | [name] => show(&orders, name).await,
        ["run", _] => Err("run needs a command: run JOB -- COMMAND".into()),
        ["show", job, task] | [job, task] => {
            show_task(&orders, &find_task(&orders, job, Some(task)).await?).await
        }
        _ => Err(USAGE.into()),
    }
}

fn no_job(job: &str) -> Failure {
    format!("there is no job {job}; `flotilla work --all` lists the jobs").into()
}

fn no_task(job: &str, task: &str) -> Failure {
    format!("there is no task {task} in job {job}").into()
}

/// A job's tasks; `None` if there is no such job.
async fn tasks_of(orders: &Orders, job: &str) -> Result<Option<Vec<Known>>, Failure> {
    let tasks = orders.look(job).await?;
    Ok((!tasks.is_empty() || orders.has_job(job).await?).then_some(tasks))
}

/// Fails unless the job exists, and the task under exactly this name.
async fn require(orders: &Orders, job: &str, task: Option<&str>) -> Result<(), Failure> {
    match task {
        Some(task) => orders.one(job, task).await?.map(drop).ok_or_else(|| no_task(job, task)),
        None => tasks_of(orders, job).await?.map(drop).ok_or_else(|| no_job(job)),
    }
}

/// A result or a reason must not pass for another line.
fn one_line(text: &str) -> String {
    text.trim_end().replace('\n', "\\n").replace('\t', "\\t") + "\n"
}

async fn list_jobs(orders: &Orders, with_services: bool) -> Result<String, Failure> {
    let (roster, mut text) = (orders.roster().await?, String::new());
    let mut jobs = orders.jobs().await?;
    jobs.retain(|job| with_services || !summary::is_served(job));
    for job in jobs {
        text +=
            &one_line(&format!("{}  {}", job.name, summary::of_job(&orders.look(&job.name).await?, &roster)));
    }
    Ok(text)
}

/// The tasks of the job with this name; failing that, the worker with this name, or all for `workers`.
async fn show(orders: &Orders, name: &str) -> Result<String, Failure> {
    let roster = orders.roster().await?;
    let worker_line =
        |worker: &WorkerStatus| one_line(&format!("{}  {}", worker.name, summary::of_worker(worker)));
    let task_line = |task: &Known| {
        let (name, detail) = (&task.order.name, summary::of_task(task, &roster));
        match &task.state {
            State::Waiting => one_line(&format!("{name}  {detail}")),
            state => one_line(&format!("{name}  {}  {detail}", state.word())),
        }
    };
    let worker = roster.workers().iter().find(|worker| worker.name == name);
    match (tasks_of(orders, name).await, worker) {
        (Ok(Some(tasks)), _) => Ok(tasks.iter().map(task_line).collect()),
        (Ok(None), _) if name == "workers" => Ok(roster.workers().iter().map(worker_line).collect()),
        // A worker's name need not be a valid job name.
        (_, Some(worker)) => Ok(worker_line(worker)),
        (Ok(None), None) => {
            Err(format!("there is no job or worker {name}; `flotilla work --all` lists the jobs").into())
        }
        (Err(error), None) => Err(error),
    }
}

async fn show_task(orders: &Orders, task: &Known) -> Result<String, Failure> {
    let Order { job, name, kind, what, attempts_max, .. } = &task.order;
    let mut fields = vec![
        ("job", job.clone()),
        ("task", name.clone()),
        ("status", orders.roster().await?.status(task)),
        ("attempt", format!("{} (limit {attempts_max})", task.attempt)),
        ("kind", kind.clone()),
        ("what", what.to_string()),
    ];
    fields.extend(task.order.on.clone().map(|worker| ("on", worker)));
    match &task.state {
        State::Done { result } => fields.push(("result", result.to_string())),
        _ if task.progress.is_null() => {}
        _ => fields.push(("progress", task.progress.to_string())),
    }
    Ok(fields.iter().map(|(label, value)| one_line(&format!("{label:<9}{value}"))).collect())
}

/// The last attempt's output as text, followed by what is missing from it.
async fn log_text(orders: &Orders, task: &Known) -> Result<String, Failure> {
    let output = orders.output(task, task.attempt).await?;
    let mut text = String::from_utf8_lossy(&output.bytes(None)).into_owned();
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    for notice in output.notices() {
        writeln!(text, "{notice}")?;
    }
    Ok(text)
}

/// Submits an order, waits until its task is over, and returns its output.
async fn run(orders: &Orders, order: Order) -> Result<String, Failure> {
    orders.hand_in(std::slice::from_ref(&order)).await?;
    let mut tasks = Vec::new();
    loop {
        tasks = orders.changed(&order.job, &tasks).await?;
        if let Some(task) = tasks.iter().find(|task| task.order.name == order.name && task.state.is_over()) {
            let text = log_text(orders, task).await?;
            return match task.state {
                State::Done { .. } => Ok(text),
                _ => Err(format!("{text}the program {}", orders.roster().await?.status(task)).into()),
            };
        }
    }
}
