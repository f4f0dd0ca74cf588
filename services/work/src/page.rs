//! Jobs, tasks and workers in the console.

use crate::html::{attempt_links, job_url, live_view, post_button, progress_bar, task_table};
use crate::output::AttemptOutput;
use crate::roster::WorkerRoster;
use crate::task::TaskInfo;
use crate::work_client::{JobSummary, WorkClient};
use crate::{SPACE, summary};
use maud::html;
use service_host::html::{render_table, url_encode};
use service_host::{ConsolePageRequest, Failure, Host, Markup};

/// A page shows only the latest jobs and lines.
const JOBS_SHOWN: usize = 20;
const LINES_SHOWN: usize = 500;

/// The last lines of an attempt's output for a console page, with notices about everything that it leaves out.
pub fn render_output(output: &AttemptOutput) -> Markup {
    let bytes = output.bytes(None);
    let text = String::from_utf8_lossy(&bytes);
    let hidden = text.lines().count().saturating_sub(LINES_SHOWN);
    html! {
        @for notice in output.truncation_notices() { p.soft { (notice) } }
        @if hidden > 0 { p.soft { "This page shows the last " (LINES_SHOWN) " lines and leaves out " (hidden) "." } }
        @if text.is_empty() { p.soft { "No output." } } @else {
            pre.bytes { @for line in text.lines().skip(hidden) { (line) "\n" } }
        }
    }
}

/// Renders buttons that post to paths below the job's or the task's.
fn action_buttons(job: &str, task: Option<&str>, deeds: &[(&str, &str)]) -> Markup {
    let task = task.map(|task| format!("/tasks/{}", url_encode(task))).unwrap_or_default();
    let base = format!("/v1/{SPACE}/jobs/{}{task}", url_encode(job));
    html! { div.actions { @for (path, word) in deeds { (post_button(&format!("{base}/{path}"), word)) } } }
}

/// Renders `/work` in the console: one job with `?job=…`, and one task with `&task=…`.
pub(crate) async fn render_page(host: Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
    let orders = WorkClient::new(host.client());
    let roster = orders.fetch_worker_roster().await?;
    let fresh = match (request.query.get("job"), request.query.get("task")) {
        (None, _) => render_overview(&orders, &roster).await?,
        (Some(job), None) => render_job(job, &orders.look(job).await?, &roster),
        (Some(job), Some(task)) => {
            let known = orders.one(job, task).await?;
            let attempt = request.query.get("attempt").and_then(|attempt| attempt.parse().ok());
            let attempt = attempt.or(known.as_ref().map(|known| known.attempt)).unwrap_or_default();
            let output = match &known {
                Some(known) => orders.read_attempt_output(known, attempt).await?,
                None => AttemptOutput::default(),
            };
            render_task(job, task, known.as_ref(), attempt, &output, &roster)
        }
    };
    Ok(live_view("work", fresh))
}

async fn render_overview(orders: &WorkClient, roster: &WorkerRoster) -> Result<Markup, Failure> {
    let (mut jobs, workers) = (orders.jobs().await?, roster.workers());
    jobs.retain(|job| !summary::is_service_job(job));
    let mut rows = Vec::new();
    for JobSummary { name, .. } in jobs.iter().take(JOBS_SHOWN) {
        rows.push((name, orders.look(name).await?));
    }
    Ok(html! {
        @if jobs.is_empty() {
            p.soft { "No jobs have been submitted. " code { "flotilla work run greetings -- echo hello" } " has a worker run a program." }
        } @else {
            (render_table("Jobs", &["job", "tasks", "over"], html! { @for (name, tasks) in &rows {
                tr { td { a href=(job_url(SPACE, name, None)) { (name) } } td { (summary::summarize_job(tasks, roster)) } td { (render_job_progress(tasks)) } }
            } }))
            @if jobs.len() > JOBS_SHOWN { p.soft { "And " (jobs.len() - JOBS_SHOWN) " older ones." } }
        }
        section {
            h2 { "Workers" }
            @if workers.is_empty() {
                p.soft { "There is none. " code { "flotilla worker" } " starts one." }
            } @else {
                ul { @for worker in workers {
                    li { (worker.name) span.soft { " " (summary::summarize_worker(worker)) } }
                } }
            }
        }
    })
}

/// A progress bar of the tasks that have ended.
fn render_job_progress(tasks: &[TaskInfo]) -> Markup {
    let over = tasks.iter().filter(|task| task.state.is_over()).count();
    progress_bar(100 * over / tasks.len().max(1))
}

fn render_job(job: &str, tasks: &[TaskInfo], roster: &WorkerRoster) -> Markup {
    let is_over = tasks.iter().all(|task| task.state.is_over());
    html! {
        h2 { (job) }
        p.above { a href="/work" { "All jobs" } }
        @if tasks.is_empty() { p.soft { "There is no such job." } } @else {
            p.above { (summary::summarize_job(tasks, roster)) }
            (render_job_progress(tasks))
            (action_buttons(job, None, if is_over { &[("again", "Run failed tasks again"), ("forget", "Forget")] } else { &[("cancel", "Cancel")] }))
            section { (task_table(SPACE, job, tasks, |task| summary::summarize_task(task, roster))) }
        }
    }
}

fn render_task(
    job: &str,
    task: &str,
    known: Option<&TaskInfo>,
    attempt: u32,
    output: &AttemptOutput,
    roster: &WorkerRoster,
) -> Markup {
    let download =
        format!("/v1/{SPACE}/jobs/{}/tasks/{}/output?attempt={attempt}", url_encode(job), url_encode(task));
    html! {
        h2 { (task) }
        p.above { a href=(job_url(SPACE, job, None)) { "All tasks of " (job) } }
        @if let Some(known) = known {
            dl.facts {
                div { dt { "state" } dd { (known.state.word()) } }
                div { dt { "attempt" } dd { (known.attempt) " of " (known.order.attempts_max) } }
                div { dt { "kind" } dd { (known.order.kind) } }
            }
            p { (summary::summarize_task(known, roster)) }
            (action_buttons(job, Some(task), if known.state.is_over() { &[("again", "Run again")] } else { &[("cancel", "Cancel")] }))
            (attempt_links(SPACE, job, known))
            section {
                h2 { "Log of attempt " (attempt) }
                (render_output(output))
                @if !output.chunks.is_empty() { p { a href=(download) download { "Download the exact output" } } }
            }
        } @else { p.soft { "There is no such task." } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_chunk::OutputStream;
    use crate::record::TaskRecord;
    use crate::task::{TaskSpec, TaskState};
    use serde_json::json;

    fn task_info(name: &str, state: TaskState) -> TaskInfo {
        let record = TaskRecord::new(
            TaskSpec::new("a", name, "program", json!(1)),
            client::ClusterTime::from_exact_ms(5),
        );
        TaskInfo { state, ..record.into_info(None, None, false) }
    }

    /// Names, results and program output are HTML-escaped, and links are URL-encoded.
    #[test]
    fn text_stays_text() {
        let bad = "<img>/&\"";
        let task = task_info(bad, TaskState::Failed { why: bad.to_owned() });
        let output =
            AttemptOutput { chunks: vec![(OutputStream::Stdout, bad.into())], ..AttemptOutput::default() };
        let job = render_job(bad, std::slice::from_ref(&task), &WorkerRoster::default()).into_string();
        let page = render_task(bad, bad, Some(&task), 1, &output, &WorkerRoster::default()).into_string();
        for page in [job, page] {
            assert!(!page.contains("<img") && page.contains("%3Cimg%3E%2F%26%22"), "{page}");
        }
    }

    /// A job's summary lists the most important states first.
    #[test]
    fn jobs_are_summed_up() {
        let tasks = [
            task_info("a", TaskState::Done { result: json!({"code": 0}) }),
            task_info("b", TaskState::Waiting),
        ];
        let roster = WorkerRoster::default();
        assert!(
            summary::summarize_job(&tasks, &roster)
                .starts_with("1 waiting, 1 done  waiting for a worker: none is running")
        );
        assert_eq!(summary::summarize_task(&tasks[0], &roster), r#"{"code":0}"#);
    }
}
