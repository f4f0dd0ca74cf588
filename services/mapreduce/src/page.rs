//! `/mapreduce` in the console: all jobs, one with `?job=…`, and the log of a task with `&task=…`.

use crate::SPACE;
use crate::jobs::{JobStatus, MapReduceClient, PhaseProgress, skipped_files};
use crate::record::JobState;
use maud::html;
use service_host::html::{render_table, url_encode};
use service_host::{ConsolePageRequest, Failure, Host, Markup};
use service_work::html::{attempt_links, job_url, live_view, post_button, progress_bar, task_table};
use service_work::{TaskInfo, TaskState as Task, render_output};

/// The page shows only the latest jobs.
const JOBS_SHOWN: usize = 30;

pub(crate) async fn render_page(host: Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
    let jobs = MapReduceClient::new(host.client());
    let fresh = match (request.query.get("job"), request.query.get("task")) {
        (None, _) => render_job_list(&jobs.list().await?),
        (Some(id), None) => render_job(id, jobs.look(id).await?.as_ref(), &jobs.tasks(id).await?),
        (Some(id), Some(task)) => {
            let tasks = jobs.tasks(id).await?;
            let known = tasks.iter().find(|known| known.order.name == *task);
            let attempt = request.query.get("attempt").and_then(|attempt| attempt.parse().ok());
            let attempt = attempt.or(known.map(|known| known.attempt)).unwrap_or_default();
            match known {
                Some(known) => render_task(
                    id,
                    known,
                    attempt,
                    render_output(&jobs.read_attempt_output(known, attempt).await?),
                ),
                None => html! { p.soft { "There is no such task." } },
            }
        }
    };
    Ok(live_view("mapreduce", fresh))
}

fn render_job_list(jobs: &[JobStatus]) -> Markup {
    html! {
        @if jobs.is_empty() {
            p.soft {
                "No jobs have been submitted. " code { "flotilla mapreduce run wordcount --input FOLDER --output FOLDER" } " counts words."
            }
        } @else {
            (render_table("Jobs", &["job", "what", "state", "output"], html! { @for seen in jobs.iter().take(JOBS_SHOWN) {
                tr {
                    td { a href=(job_url(SPACE, &seen.id, None)) { (seen.id) } }
                    td { (seen.job.title()) }
                    td { (seen.display_state()) }
                    td { (seen.job.output.display()) }
                }
            } }))
            @if jobs.len() > JOBS_SHOWN { p.soft { "And " (jobs.len() - JOBS_SHOWN) " older ones." } }
        }
    }
}

/// Renders a phase's progress bar.
fn render_phase_progress(name: &str, share: Option<PhaseProgress>) -> Markup {
    let Some(PhaseProgress { done, all, part }) = share else { return html! {} };
    html! {
        p { (name) " " (done) " of " (all) }
        (progress_bar((100.0 * part) as usize))
    }
}

fn render_job(id: &str, seen: Option<&JobStatus>, tasks: &[TaskInfo]) -> Markup {
    let Some(seen) = seen else { return html! { p.soft { "There is no such job." } } };
    let (path, word) =
        if seen.state == JobState::Running { ("cancel", "Cancel") } else { ("again", "Run again") };
    html! {
        h2 { (id) " " (seen.job.title()) }
        p { a href=(format!("/{SPACE}")) { "All jobs" } }
        dl.facts {
            div { dt { "state" } dd { (seen.display_state()) } }
            div { dt { "input" } dd { (seen.job.input.join(" ")) } }
            div { dt { "output" } dd { (seen.job.output.display()) } }
            @if let Some(left_ms) = seen.left_ms { div { dt { "time left" } dd { (left_ms / 1000) " s" } } }
        }
        @if let Some(why) = &seen.why { p { (why) } }
        @for note in skipped_files(tasks).describe(&seen.counters) { p { (note) } }
        (render_phase_progress("Map tasks", seen.maps))
        (render_phase_progress("Reduce tasks", seen.reduces))
        div.actions { (post_button(&format!("/v1/{SPACE}/jobs/{}/{path}", url_encode(id)), word)) }
        @if !seen.counters.is_empty() {
            h2 { "Counters" }
            dl.facts { @for (name, amount) in &seen.counters { div { dt { (name) } dd { (amount) } } } }
        }
        h2 { "Tasks" }
        (task_table(SPACE, id, tasks, task_detail))
    }
}

/// A short description of a task's state.
fn task_detail(task: &TaskInfo) -> String {
    match &task.state {
        Task::Running { worker, .. } => {
            let part = task.progress["part"].as_f64().unwrap_or_default();
            format!("{worker}, {:.0} %", 100.0 * part)
        }
        Task::Failed { why } => why.clone(),
        Task::Waiting => task.why.clone().unwrap_or_default(),
        Task::Done { .. } | Task::Cancelled => String::new(),
    }
}

fn render_task(id: &str, known: &TaskInfo, attempt: u32, log: Markup) -> Markup {
    html! {
        h2 { (known.order.name) }
        p { a href=(job_url(SPACE, id, None)) { "All tasks of job " (id) } }
        p { (known.state.word()) " " (task_detail(known)) }
        (attempt_links(SPACE, id, known))
        h2 { "Log of attempt " (attempt) }
        (log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{Job, Map};
    use crate::record::Counters;

    /// Names, reasons and program output are HTML-escaped.
    #[test]
    fn text_stays_text() {
        let bad = "<img>/&\"";
        let job = Job { name: bad.into(), ..Job::new(Map::Program(bad.into()), None, vec![bad.into()], bad) };
        let seen = JobStatus {
            id: bad.into(),
            job,
            state: JobState::Failed,
            why: Some(bad.into()),
            since_ms: 1,
            until_ms: Some(2),
            counters: Counters::from([(bad.to_owned(), 1)]),
            maps: Some(PhaseProgress { done: 1, all: 3, part: 0.5 }),
            reduces: None,
            left_ms: None,
        };
        for page in [render_job_list(std::slice::from_ref(&seen)), render_job(bad, Some(&seen), &[])] {
            let page = page.into_string();
            assert!(!page.contains("<img") && page.contains("&lt;img&gt;"), "{page}");
        }
    }
}
