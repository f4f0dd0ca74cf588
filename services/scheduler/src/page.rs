//! Schedules in the console.

use crate::model::{EndedRun, RunOutcome};
use crate::preview::format_local_time;
use crate::schedule::{ProgramTarget, RunTarget};
use crate::status::{ActiveRunStatus, RunPhase, ScheduleStatus};
use crate::store::{SPACE, ScheduleWithState, SchedulerClient, run_job_name};
use crate::times::{ParsedTrigger, ScheduleTrigger};
use maud::html;
use service_cli::escape::shell_quote;
use service_host::html::{render_table, url_encode};
use service_host::{ConsolePageRequest, Failure, Host, Markup};
use service_work::WORKDIR_VARIABLE;
use service_work::html::{live_view, post_button};

/// The number of upcoming times shown.
const TIMES: usize = 5;

/// Formats a schedule's times as the user wrote them.
pub fn format_trigger(when: &ScheduleTrigger) -> String {
    match when {
        ScheduleTrigger::Cron { cron, zone } => {
            // The `+` of the stored form is left out where cron's rule implies it.
            let typed = cron.replace(" +", " ");
            let is_implied =
                ScheduleTrigger::Cron { cron: typed.clone(), zone: zone.clone() }.normalized() == *when;
            format!("{} {zone}", if is_implied { &typed } else { cron })
        }
        ScheduleTrigger::Every { every_ms } if every_ms % 1_000 == 0 => {
            format!("every {} s", every_ms / 1_000)
        }
        ScheduleTrigger::Every { every_ms } => format!("every {every_ms} ms"),
        ScheduleTrigger::At { at } => format!("at {at}"),
        ScheduleTrigger::After { after } => format!("after {after}"),
    }
}

/// A short description of a target.
pub fn format_target(target: &RunTarget) -> String {
    match target {
        RunTarget::Program(ProgramTarget { command, .. }) => match &command[..] {
            [shell, option, line] if shell == "/bin/sh" && option == "-c" => line.clone(),
            words => words.iter().map(|word| shell_quote(word)).collect::<Vec<_>>().join(" "),
        },
        RunTarget::Request(request) => request.url.clone(),
        RunTarget::Message(message) => format!("message on {}", message.topic),
        RunTarget::MapReduce(job) => format!("MapReduce: {}", job.title()),
    }
}

/// A short description of how a run ended.
pub fn format_outcome(ended: &EndedRun) -> String {
    let word = match ended.outcome {
        RunOutcome::Done => "done",
        RunOutcome::Failed => "failed",
        RunOutcome::Cancelled => "cancelled",
        RunOutcome::Replaced => "replaced",
        RunOutcome::Skipped => "skipped",
        RunOutcome::Missed => "missed",
    };
    let code = ended.code.map(|code| format!(" {code}")).unwrap_or_default();
    let why = if ended.why.is_empty() { String::new() } else { format!(": {}", ended.why) };
    format!("{word}{code}{why}")
}

fn action_button(path: &str, word: &str) -> Markup {
    post_button(&format!("/v1/{SPACE}/{path}"), word)
}

/// Renders `/schedule` in the console, or one schedule with `?name=…`.
pub(crate) async fn render_page(host: Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
    let schedules = SchedulerClient::new(host.client());
    let fresh = match request.query.get("name") {
        None => render_schedule_list(&schedules.list_schedule_statuses().await?),
        Some(name) => match schedules.fetch_schedule_status(name).await {
            Ok(status) => render_schedule(&status, schedules.now_ms().await?, &schedules.ended(name).await?),
            Err(client::Error::NotFound) => {
                html! { p.soft { "There is no such schedule." } p { a href="/schedule" { "All schedules" } } }
            }
            Err(error) => return Err(error.into()),
        },
    };
    Ok(live_view("schedule", fresh))
}

/// When a schedule is due next, in its own zone, or why no time is known.
pub fn format_next_time(known: &ScheduleWithState) -> String {
    let times =
        ParsedTrigger::new(&known.schedule.when, known.state.since_ms).unwrap_or(ParsedTrigger::Never);
    match (known.next_ms, &known.schedule.when) {
        _ if known.state.is_paused => "paused".to_owned(),
        (Some(next_ms), _) => format_local_time(next_ms, &times),
        (None, ScheduleTrigger::After { after }) => format!("after {after}"),
        (None, _) => "never".to_owned(),
    }
}

fn render_schedule_list(all: &[ScheduleStatus]) -> Markup {
    html! {
        @if all.is_empty() {
            p.soft { "Nothing is scheduled. " code { "flotilla schedule add backup --cron '0 3 * * *' -- ./backup.sh" } " has a worker run a program each night." }
        } @else {
            (render_table("Schedules", &["schedule", "when", "what", "next", "last result", "in progress"], html! {
                @for ScheduleStatus { known, active, last, warning } in all {
                    tr {
                        td { a href=(format!("/schedule?name={}", url_encode(&known.name))) { (known.name) } }
                        td { (format_trigger(&known.schedule.when)) @if let Some(warning) = warning { p.soft { (warning) } } }
                        td { (format_target(&known.schedule.target)) }
                        td { (format_next_time(known)) }
                        td { (last.as_ref().map(format_outcome).unwrap_or_default()) }
                        td { (active.len()) @if let Some(run) = active.first() { ": " (run.status) } }
                    }
                }
            }))
        }
    }
}

fn render_schedule(
    ScheduleStatus { known, active, warning, .. }: &ScheduleStatus,
    now_ms: u64,
    ended: &[EndedRun],
) -> Markup {
    let ScheduleWithState { name, schedule, state, .. } = known;
    let directory = match &schedule.target {
        RunTarget::Program(program) => program.env.get(WORKDIR_VARIABLE),
        _ => None,
    };
    html! {
        h2 { (name) }
        p { a href="/schedule" { "All schedules" } }
        dl.facts {
            div { dt { "when" } dd { (format_trigger(&schedule.when)) } }
            div { dt { "what" } dd { (format_target(&schedule.target)) } }
            @if let Some(directory) = directory { div { dt { "directory" } dd { (directory) } } }
            div { dt { "next" } dd { (format_next_time(known)) } }
            @if let Some(warning) = warning { div { dt { "warning" } dd { (warning) } } }
        }
        div.actions {
            (action_button(&format!("{name}/runs"), "Run now"))
            @if state.is_paused { (action_button(&format!("{name}/resume"), "Resume")) } @else { (action_button(&format!("{name}/pause"), "Pause")) }
            details.ask {
                summary { "Remove" }
                p.soft { "Runs in progress are cancelled, and the history and logs are deleted." }
                (action_button(&format!("{name}/remove"), "Remove permanently"))
            }
        }
        @if !active.is_empty() { section { h2 { "In progress" } (render_active_runs(name, active)) } }
        section { h2 { "Next" } (render_preview(known, now_ms)) }
        section { h2 { "Ended" } (render_history(name, ended)) }
    }
}

/// The URL of a run's log.
fn log_url(name: &str, id: &str) -> String {
    format!("/work?job={}&task=run", url_encode(&run_job_name(name, id)))
}

fn render_active_runs(name: &str, runs: &[ActiveRunStatus]) -> Markup {
    html! {
        ul { @for run in runs {
            li {
                @if run.phase == RunPhase::Queued { (run.id) } @else { a href=(log_url(name, &run.id)) { (run.id) } }
                " " (run.status)
                (action_button(&format!("{name}/runs/{}/cancel", url_encode(&run.id)), "Cancel"))
            }
        } }
    }
}

fn render_preview(known: &ScheduleWithState, now_ms: u64) -> Markup {
    let preview = known.preview(now_ms, TIMES);
    html! {
        ul { @for time in &preview.times { li { (time) } } }
        @for change in &preview.clock_changes {
            p.soft {
                (change.when)
                @if change.times.is_empty() { ", which changes nothing here." } @else { ", with runs at " (change.times.join(", ")) }
            }
        }
    }
}

fn render_history(name: &str, ended: &[EndedRun]) -> Markup {
    html! {
        @if ended.is_empty() { p.soft { "None yet." } } @else {
            table.rows {
                thead { tr { th { "run" } th { "outcome" } th { "tries" } } }
                tbody { @for ended in ended {
                    tr {
                        td { @if ended.attempts == 0 { (ended.id) } @else { a href=(log_url(name, &ended.id)) { (ended.id) } } }
                        td { (format_outcome(ended)) }
                        td { (ended.attempts) }
                    }
                } }
            }
        }
    }
}
