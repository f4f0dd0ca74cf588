//! Jobs and tasks as people see them: in the console, and on the command line.

use crate::SPACE;
use crate::journal::Line;
use crate::order::{Known, Order, Sent, State};
use crate::orders::{Job, Orders, Present};
use bytes::Bytes;
use client::Client;
use maud::html;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use service_host::{Failure, Host, Markup, PageRequest, found_space};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

pub(crate) const ABOUT: &str = "Show jobs, the tasks of one, or `log JOB TASK`; `run JOB -- COMMAND` has a worker run a program and waits for \
                                it; `cancel`, `again` or `forget JOB`";

/// So many jobs, tasks and lines are shown, the latest.
const JOBS_SHOWN: usize = 20;
const TASKS_SHOWN: usize = 200;
const LINES_SHOWN: usize = 500;

/// The words for what has become of tasks, in the order in which people are told.
const WORDS: [&str; 5] = ["running", "waiting", "done", "failed", "cancelled"];

/// Whether a job is another service's, as `schedule/…`, and seen there.
fn is_served(job: &Job) -> bool {
    job.name.contains('/')
}

/// How many tasks are at what.
fn counts(tasks: &[Known]) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::new();
    for task in tasks {
        *counts.entry(task.state.word()).or_default() += 1;
    }
    counts
}

fn summary(tasks: &[Known]) -> String {
    let counts = counts(tasks);
    let told = WORDS.iter().filter_map(|word| Some(format!("{} {word}", counts.get(word)?)));
    told.collect::<Vec<_>>().join(", ")
}

/// How an attempt stands or ended, in a few words.
fn telling(task: &Known) -> String {
    let said = |value: &Value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    match &task.state {
        State::Waiting => task.why.clone().unwrap_or_default(),
        State::Running { worker, .. } => format!("{worker} {}", said(&task.progress)),
        State::Done { result } => said(result),
        State::Failed { why } => why.clone(),
        State::Cancelled => String::new(),
    }
}

/// `flotilla work …`
pub(crate) async fn tell(client: Client, words: Vec<String>) -> Result<String, Failure> {
    let (files, words): (Vec<&str>, Vec<&str>) =
        words.iter().map(String::as_str).partition(|word| word.starts_with("--send="));
    let files: Vec<&str> = files.iter().map(|file| &file["--send=".len()..]).collect();
    let orders = Orders::new(&client);
    let mut text = String::new();
    match *words {
        [] => {
            for job in orders.jobs().await?.into_iter().filter(|job| !is_served(job)) {
                writeln!(text, "{}  {}", job.name, summary(&orders.look(&job.name).await?))?;
            }
        }
        ["run", job, ref command @ ..] if !command.is_empty() => {
            found_space(&client, SPACE).await?;
            return run(&orders, job, command, &files).await;
        }
        ["log", job, task] => {
            let known = orders.one(job, task).await?.ok_or("there is no such task")?;
            for line in orders.log(job, task, known.attempt, 0).await? {
                writeln!(text, "{}", line.text)?;
            }
        }
        ["cancel", job] => orders.cancel(job, None).await?,
        ["cancel", job, task] => orders.cancel(job, Some(task)).await?,
        ["again", job] => orders.again(job, None).await?,
        ["again", job, task] => orders.again(job, Some(task)).await?,
        ["forget", job] => orders.forget(job).await?,
        [job] => {
            for task in orders.look(job).await? {
                let line = format!("{}  {}  {}", task.order.name, task.state.word(), telling(&task));
                // A result or a reason must not pass for the line of another task.
                writeln!(text, "{}", line.trim_end().replace('\n', "\\n").replace('\t', "\\t"))?;
            }
        }
        _ => {
            return Err(
                "say nothing, JOB, run JOB -- COMMAND, log JOB TASK, or cancel, again or forget JOB".into()
            );
        }
    }
    Ok(text)
}

/// Has a worker run a program, under the next number in its job, and tells what it said.
async fn run(orders: &Orders, job: &str, command: &[&str], files: &[&str]) -> Result<String, Failure> {
    let mut sent: Vec<Sent> = Vec::new();
    for file in files {
        let bytes = tokio::fs::read(file).await.map_err(|error| format!("cannot read {file}: {error}"))?;
        let name = Path::new(file).file_name().ok_or("a file needs a name")?.to_string_lossy();
        sent.push(orders.send(&name, Bytes::from(bytes), true).await?);
    }
    let mut seen = orders.look(job).await?;
    // Others may take the same number at the same moment.
    let name = format!("{:04}-{:04x}", seen.len() + 1, rand::random::<u16>());
    let order = Order {
        files: sent,
        attempts_max: 1,
        ..Order::new(job, &name, "program", json!({ "command": command }))
    };
    orders.hand_in(&[order]).await?;
    let task = loop {
        seen = orders.changed(job, &seen).await?;
        if let Some(task) = seen.iter().find(|task| task.order.name == name && task.state.is_over()) {
            break task;
        }
    };
    let lines = orders.log(job, &name, task.attempt, 0).await?;
    let text: String = lines.into_iter().map(|line| line.text + "\n").collect();
    match &task.state {
        State::Done { .. } => Ok(text),
        _ => Err(format!("{text}the program {}: {}", task.state.word(), telling(task)).into()),
    }
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

fn page_of(job: &str, task: Option<&str>) -> String {
    let task = task.map(|task| format!("&task={}", encoded(task))).unwrap_or_default();
    format!("/{SPACE}?job={}{task}", encoded(job))
}

/// Buttons, each of which posts to a path below the job's, or its task's.
fn deeds(job: &str, task: Option<&str>, deeds: &[(&str, &str)]) -> Markup {
    let task = task.map(|task| format!("/tasks/{}", encoded(task))).unwrap_or_default();
    html! {
        div.deeds {
            @for (path, word) in deeds {
                form method="post" action=(format!("/v1/{SPACE}/jobs/{}{task}/{path}", encoded(job))) data-stays { button { (word) } }
            }
        }
    }
}

/// `/work` in the console, of one job with `?job=…`, and of one task with `&task=…`.
pub(crate) async fn page(host: Host, request: PageRequest) -> Result<Markup, Failure> {
    let orders = Orders::new(host.client());
    let fresh = match (request.query.get("job"), request.query.get("task")) {
        (None, _) => all(&orders).await?,
        (Some(job), None) => one_job(job, &orders.look(job).await?),
        (Some(job), Some(task)) => {
            let known = orders.one(job, task).await?;
            let attempt = request.query.get("attempt").and_then(|attempt| attempt.parse().ok());
            let attempt = attempt.or(known.as_ref().map(|known| known.attempt)).unwrap_or_default();
            let lines = orders.log(job, task, attempt, 0).await?;
            one_task(job, task, known.as_ref(), attempt, &lines)
        }
    };
    Ok(html! {
        div #work data-fresh { (fresh) }
        script type="module" src="/v1/work/live.js" {}
    })
}

async fn all(orders: &Orders) -> Result<Markup, Failure> {
    let (mut jobs, workers) = (orders.jobs().await?, orders.workers().await?);
    jobs.retain(|job| !is_served(job));
    let mut rows = Vec::new();
    for Job { name, .. } in jobs.iter().take(JOBS_SHOWN) {
        rows.push((name, orders.look(name).await?));
    }
    Ok(html! {
        @if jobs.is_empty() {
            p.soft { "No job was handed in. " code { "flotilla work run greetings -- echo hello" } " has a worker run a program." }
        } @else {
            div.wide tabindex="0" role="region" aria-label="Jobs" {
                table.rows {
                    thead { tr { th { "job" } th { "tasks" } th { "over" } } }
                    tbody { @for (name, tasks) in &rows {
                        tr { td { a href=(page_of(name, None)) { (name) } } td { (summary(tasks)) } td { (bar(tasks)) } }
                    } }
                }
            }
            @if jobs.len() > JOBS_SHOWN { p.soft { "And " (jobs.len() - JOBS_SHOWN) " older ones." } }
        }
        section {
            h2 { "Workers" }
            @if workers.is_empty() {
                p.soft { "There is none. " code { "flotilla worker" } " starts one." }
            } @else {
                ul { @for Present { name, slots, kinds } in &workers {
                    li { (name) span.soft { " " (slots) " at a time: " (kinds.iter().cloned().collect::<Vec<_>>().join(", ")) } }
                } }
            }
        }
    })
}

/// How many of the tasks are over.
fn bar(tasks: &[Known]) -> Markup {
    let over = tasks.iter().filter(|task| task.state.is_over()).count();
    let percent = 100 * over / tasks.len().max(1);
    html! {
        svg.bar viewBox="0 0 100 4" preserveAspectRatio="none" role="img" aria-label=(format!("{percent} %")) {
            rect width="100" height="4" {}
            rect.done width=(percent) height="4" {}
        }
    }
}

fn one_job(job: &str, tasks: &[Known]) -> Markup {
    let is_over = tasks.iter().all(|task| task.state.is_over());
    // What goes on or went wrong comes first.
    let mut shown: Vec<&Known> = tasks.iter().collect();
    shown.sort_by_key(|task| match task.state {
        State::Failed { .. } => 0,
        State::Running { .. } => 1,
        State::Waiting => 2,
        State::Cancelled | State::Done { .. } => 3,
    });
    html! {
        h2 { (job) }
        p.above { a href="/work" { "All jobs" } }
        @if tasks.is_empty() { p.soft { "There is no such job." } } @else {
            p.above { (summary(tasks)) }
            (bar(tasks))
            (deeds(job, None, if is_over { &[("again", "Run failed tasks again"), ("forget", "Forget")] } else { &[("cancel", "Cancel")] }))
            section.wide tabindex="0" role="region" aria-label="Tasks" {
                table.rows {
                    thead { tr { th { "task" } th { "state" } th { "attempt" } th { "" } } }
                    tbody { @for task in shown.iter().take(TASKS_SHOWN) {
                        tr {
                            td { a href=(page_of(job, Some(&task.order.name))) { (task.order.name) } }
                            td { (task.state.word()) }
                            td { (task.attempt) }
                            td { (telling(task)) }
                        }
                    } }
                }
            }
            @if shown.len() > TASKS_SHOWN { p.soft { "And " (shown.len() - TASKS_SHOWN) " more." } }
        }
    }
}

fn one_task(job: &str, task: &str, known: Option<&Known>, attempt: u32, lines: &[Line]) -> Markup {
    let lines = &lines[lines.len().saturating_sub(LINES_SHOWN)..];
    html! {
        h2 { (task) }
        p.above { a href=(page_of(job, None)) { "All tasks of " (job) } }
        @if let Some(known) = known {
            dl.facts {
                div { dt { "state" } dd { (known.state.word()) } }
                div { dt { "attempt" } dd { (known.attempt) " of " (known.order.attempts_max) } }
                div { dt { "kind" } dd { (known.order.kind) } }
            }
            p { (telling(known)) }
            (deeds(job, Some(task), if known.state.is_over() { &[("again", "Run again")] } else { &[("cancel", "Cancel")] }))
            @if known.attempt > 1 {
                p { "Logs: " @for number in 1..=known.attempt {
                    a href=(format!("{}&attempt={number}", page_of(job, Some(task)))) { "attempt " (number) } " "
                } }
            }
            section {
                h2 { "Log of attempt " (attempt) }
                @if lines.is_empty() { p.soft { "It has said nothing." } } @else {
                    pre.bytes { @for line in lines { (line.text) "\n" } }
                }
            }
        } @else { p.soft { "There is no such task." } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Record;

    fn known(name: &str, state: State) -> Known {
        let record = Record::new(Order::new("a", name, "program", json!(1)), client::ClusterTime::exactly(5));
        Known { state, ..record.known(None, None, false) }
    }

    /// Names, results and what programs say are text, and addresses lead to what they name.
    #[test]
    fn text_stays_text() {
        let bad = "<img>/&\"";
        let task = known(bad, State::Failed { why: bad.to_owned() });
        let line = Line { number: 1, at_ms: 1, text: bad.to_owned() };
        let job = one_job(bad, std::slice::from_ref(&task)).into_string();
        let page = one_task(bad, bad, Some(&task), 1, &[line]).into_string();
        for page in [job, page] {
            assert!(!page.contains("<img") && page.contains("%3Cimg%3E%2F%26%22"), "{page}");
        }
    }

    /// A job is told in the order of what matters.
    #[test]
    fn jobs_are_summed_up() {
        let tasks = [known("a", State::Done { result: json!({"code": 0}) }), known("b", State::Waiting)];
        assert_eq!(summary(&tasks), "1 waiting, 1 done");
        assert_eq!(telling(&tasks[0]), r#"{"code":0}"#);
    }
}
