//! Jobs, tasks and workers in the console.

use crate::html::{attempt_links, job_url, live_view, post_button, progress_bar, task_table};
use crate::order::Known;
use crate::orders::{Job, Orders};
use crate::output::Output;
use crate::roster::Roster;
use crate::{SPACE, summary};
use maud::html;
use service_host::html::{table, url_encode};
use service_host::{Failure, Host, Markup, PageRequest};

/// A page shows only the latest jobs and lines.
const JOBS_SHOWN: usize = 20;
const LINES_SHOWN: usize = 500;

/// The last lines of an attempt's output for a console page, with notices about everything that it leaves out.
pub fn output_section(output: &Output) -> Markup {
    let bytes = output.bytes(None);
    let text = String::from_utf8_lossy(&bytes);
    let hidden = text.lines().count().saturating_sub(LINES_SHOWN);
    html! {
        @for notice in output.notices() { p.soft { (notice) } }
        @if hidden > 0 { p.soft { "This page shows the last " (LINES_SHOWN) " lines and leaves out " (hidden) "." } }
        @if text.is_empty() { p.soft { "No output." } } @else {
            pre.bytes { @for line in text.lines().skip(hidden) { (line) "\n" } }
        }
    }
}

/// Renders buttons that post to paths below the job's or the task's.
fn deeds(job: &str, task: Option<&str>, deeds: &[(&str, &str)]) -> Markup {
    let task = task.map(|task| format!("/tasks/{}", url_encode(task))).unwrap_or_default();
    let base = format!("/v1/{SPACE}/jobs/{}{task}", url_encode(job));
    html! { div.deeds { @for (path, word) in deeds { (post_button(&format!("{base}/{path}"), word)) } } }
}

/// Renders `/work` in the console: one job with `?job=…`, and one task with `&task=…`.
pub(crate) async fn page(host: Host, request: PageRequest) -> Result<Markup, Failure> {
    let orders = Orders::new(host.client());
    let roster = orders.roster().await?;
    let fresh = match (request.query.get("job"), request.query.get("task")) {
        (None, _) => all(&orders, &roster).await?,
        (Some(job), None) => one_job(job, &orders.look(job).await?, &roster),
        (Some(job), Some(task)) => {
            let known = orders.one(job, task).await?;
            let attempt = request.query.get("attempt").and_then(|attempt| attempt.parse().ok());
            let attempt = attempt.or(known.as_ref().map(|known| known.attempt)).unwrap_or_default();
            let output = match &known {
                Some(known) => orders.output(known, attempt).await?,
                None => Output::default(),
            };
            one_task(job, task, known.as_ref(), attempt, &output, &roster)
        }
    };
    Ok(live_view("work", fresh))
}

async fn all(orders: &Orders, roster: &Roster) -> Result<Markup, Failure> {
    let (mut jobs, workers) = (orders.jobs().await?, roster.workers());
    jobs.retain(|job| !summary::is_served(job));
    let mut rows = Vec::new();
    for Job { name, .. } in jobs.iter().take(JOBS_SHOWN) {
        rows.push((name, orders.look(name).await?));
    }
    Ok(html! {
        @if jobs.is_empty() {
            p.soft { "No jobs have been submitted. " code { "flotilla work run greetings -- echo hello" } " has a worker run a program." }
        } @else {
            (table("Jobs", &["job", "tasks", "over"], html! { @for (name, tasks) in &rows {
                tr { td { a href=(job_url(SPACE, name, None)) { (name) } } td { (summary::of_job(tasks, roster)) } td { (bar(tasks)) } }
            } }))
            @if jobs.len() > JOBS_SHOWN { p.soft { "And " (jobs.len() - JOBS_SHOWN) " older ones." } }
        }
        section {
            h2 { "Workers" }
            @if workers.is_empty() {
                p.soft { "There is none. " code { "flotilla worker" } " starts one." }
            } @else {
                ul { @for worker in workers {
                    li { (worker.name) span.soft { " " (summary::of_worker(worker)) } }
                } }
            }
        }
    })
}

/// A progress bar of the tasks that have ended.
fn bar(tasks: &[Known]) -> Markup {
    let over = tasks.iter().filter(|task| task.state.is_over()).count();
    progress_bar(100 * over / tasks.len().max(1))
}

fn one_job(job: &str, tasks: &[Known], roster: &Roster) -> Markup {
    let is_over = tasks.iter().all(|task| task.state.is_over());
    html! {
        h2 { (job) }
        p.above { a href="/work" { "All jobs" } }
        @if tasks.is_empty() { p.soft { "There is no such job." } } @else {
            p.above { (summary::of_job(tasks, roster)) }
            (bar(tasks))
            (deeds(job, None, if is_over { &[("again", "Run failed tasks again"), ("forget", "Forget")] } else { &[("cancel", "Cancel")] }))
            section { (task_table(SPACE, job, tasks, |task| summary::of_task(task, roster))) }
        }
    }
}

fn one_task(
    job: &str,
    task: &str,
    known: Option<&Known>,
    attempt: u32,
    output: &Output,
    roster: &Roster,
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
            p { (summary::of_task(known, roster)) }
            (deeds(job, Some(task), if known.state.is_over() { &[("again", "Run again")] } else { &[("cancel", "Cancel")] }))
            (attempt_links(SPACE, job, known))
            section {
                h2 { "Log of attempt " (attempt) }
                (output_section(output))
                @if !output.chunks.is_empty() { p { a href=(download) download { "Download the exact output" } } }
            }
        } @else { p.soft { "There is no such task." } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::order::{Order, State};
    use crate::piece::Stream;
    use crate::record::Record;
    use serde_json::json;

    fn known(name: &str, state: State) -> Known {
        let record = Record::new(Order::new("a", name, "program", json!(1)), client::ClusterTime::exactly(5));
        Known { state, ..record.known(None, None, false) }
    }

    /// Names, results and program output are HTML-escaped, and links are URL-encoded.
    #[test]
    fn text_stays_text() {
        let bad = "<img>/&\"";
        let task = known(bad, State::Failed { why: bad.to_owned() });
        let output = Output { chunks: vec![(Stream::Stdout, bad.into())], ..Output::default() };
        let job = one_job(bad, std::slice::from_ref(&task), &Roster::default()).into_string();
        let page = one_task(bad, bad, Some(&task), 1, &output, &Roster::default()).into_string();
        for page in [job, page] {
            assert!(!page.contains("<img") && page.contains("%3Cimg%3E%2F%26%22"), "{page}");
        }
    }

    /// A job's summary lists the most important states first.
    #[test]
    fn jobs_are_summed_up() {
        let tasks = [known("a", State::Done { result: json!({"code": 0}) }), known("b", State::Waiting)];
        let roster = Roster::default();
        assert!(
            summary::of_job(&tasks, &roster)
                .starts_with("1 waiting, 1 done  waiting for a worker: none is running")
        );
        assert_eq!(summary::of_task(&tasks[0], &roster), r#"{"code":0}"#);
    }
}
