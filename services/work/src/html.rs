//! Markup that the console pages of all services with jobs share.

use crate::task::{TaskInfo, TaskState};
use maud::{Markup, html};
use service_host::html::{render_table, url_encode};

/// A job's page lists at most this many tasks.
const TASKS_SHOWN: usize = 200;

/// A page's content, which a script reloads while the page is open.
pub fn live_view(id: &str, content: Markup) -> Markup {
    html! {
        div id=(id) data-fresh { (content) }
        script type="module" src="/v1/work/live.js" {}
    }
}

/// A button in a [`live_view`] that posts to `path` without leaving the page.
pub fn post_button(path: &str, label: &str) -> Markup {
    html! { form method="post" action=(path) data-stays { button { (label) } } }
}

/// A bar that is filled to `percent`.
pub fn progress_bar(percent: usize) -> Markup {
    html! {
        svg.bar viewBox="0 0 100 4" preserveAspectRatio="none" role="img" aria-label=(format!("{percent} %")) {
            rect width="100" height="4" {}
            rect.done width=(percent) height="4" {}
        }
    }
}

/// The URL of a job's page in the console, or of one of its tasks.
pub fn job_url(service: &str, job: &str, task: Option<&str>) -> String {
    let task = task.map(|task| format!("&task={}", url_encode(task))).unwrap_or_default();
    format!("/{service}?job={}{task}", url_encode(job))
}

/// The tasks of a job, failed and running ones first. `note` fills the last column.
pub fn task_table(
    service: &str,
    job: &str,
    tasks: &[TaskInfo],
    note: impl Fn(&TaskInfo) -> String,
) -> Markup {
    let mut sorted: Vec<&TaskInfo> = tasks.iter().collect();
    sorted.sort_by_key(|task| match task.state {
        TaskState::Failed { .. } => 0,
        TaskState::Running { .. } => 1,
        TaskState::Waiting => 2,
        TaskState::Cancelled | TaskState::Done { .. } => 3,
    });
    html! {
        (render_table("Tasks", &["task", "state", "attempt", ""], html! { @for task in sorted.iter().take(TASKS_SHOWN) {
            tr {
                td { a href=(job_url(service, job, Some(&task.order.name))) { (task.order.name) } }
                td { (task.state.word()) }
                td { (task.attempt) }
                td { (note(task)) }
            }
        } }))
        @if tasks.len() > TASKS_SHOWN { p.soft { "And " (tasks.len() - TASKS_SHOWN) " more." } }
    }
}

/// Links to the logs of a task that has had several attempts.
pub fn attempt_links(service: &str, job: &str, task: &TaskInfo) -> Markup {
    let url = job_url(service, job, Some(&task.order.name));
    html! {
        @if task.attempt > 1 {
            p { "Logs: " @for number in 1..=task.attempt {
                a href=(format!("{url}&attempt={number}")) { "attempt " (number) } " "
            } }
        }
    }
}
