//! `flotilla work` as a [`Command`], for programs that run it themselves: it returns the output instead of printing it.

use super::program::{program_task, task_exit_result};
use super::tasks;
use client::Client;
use service_cli::output::OutputFormat;
use service_host::{Command, Failure};
use service_work_engine::{TaskInfo, TaskSpec, WorkClient};
use std::path::PathBuf;

const ABOUT: &str = "List jobs, the tasks of JOB, or `log JOB TASK`; `run JOB -- COMMAND` runs a program on a worker and waits \
                     for it; `cancel`, `again` or `forget JOB`";

pub(crate) fn word_command() -> Command {
    Command::new(ABOUT, execute).option(
        "send",
        "FILE",
        "A file to put into the program's folder; may be repeated",
    )
}

async fn execute(client: Client, words: Vec<String>) -> Result<String, Failure> {
    let files =
        Vec::from_iter(words.iter().map_while(|word| word.strip_prefix("--send=")).map(PathBuf::from));
    let words = Vec::from_iter(words[files.len()..].iter().map(String::as_str));
    let queue = WorkClient::new(&client);
    match *words {
        ["run", job, ref command @ ..] if !command.is_empty() => {
            let task = run_to_end(&queue, program_task(&client, job, command, &files).await?).await?;
            let output = read_output(&queue, &task).await?;
            task_exit_result(&task).map_err(|failure| format!("{output}{failure}"))?;
            Ok(output)
        }
        ["log", job, task] => read_output(&queue, &tasks::find_task(&queue, job, Some(task)).await?).await,
        _ => tasks::execute(&queue, &words, OutputFormat::Text).await,
    }
}

async fn run_to_end(queue: &WorkClient, spec: TaskSpec) -> Result<TaskInfo, Failure> {
    queue.hand_in(std::slice::from_ref(&spec)).await?;
    let mut tasks = queue.look(&spec.job).await?;
    loop {
        let task = tasks.iter().find(|task| task.order.name == spec.name).ok_or("the job was forgotten")?;
        if task.state.is_over() {
            return Ok(task.clone());
        }
        tasks = queue.changed(&spec.job, &tasks).await?;
    }
}

async fn read_output(queue: &WorkClient, task: &TaskInfo) -> Result<String, Failure> {
    let lines = queue.log(&task.order.job, &task.order.name, task.attempt, 0).await?;
    Ok(lines.into_iter().map(|line| line.text + "\n").collect())
}
