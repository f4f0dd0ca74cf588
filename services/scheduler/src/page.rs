//! Schedules in the console.

use crate::model::{Ended, Outcome};
use crate::preview::shown;
use crate::schedule::{Program, Target};
use crate::status::{ActiveRun, RunPhase, Status};
use crate::store::{Known, SPACE, Schedules, job};
use crate::times::{Times, When};
use maud::html;
use service_cli::escape::shell_quote;
use service_host::html::{table, url_encode};
use service_host::{Failure, Host, Markup, PageRequest};
use service_work::WORKDIR_VARIABLE;
use service_work::html::{live_view, post_button};

/// The number of upcoming times shown.
const TIMES: usize = 5;

/// Formats a schedule's times as the user wrote them.
pub fn when(when: &When) -> String {
    match when {
        When::Cron { cron, zone } => {
            // The `+` of the stored form is left out where cron's rule implies it.
            let typed = cron.replace(" +", " ");
            let is_implied = When::Cron { cron: typed.clone(), zone: zone.clone() }.normalized() == *when;
            format!("{} {zone}", if is_implied { &typed } else { cron })
        }
        When::Every { every_ms } if every_ms % 1_000 == 0 => format!("every {} s", every_ms / 1_000),
        When::Every { every_ms } => format!("every {every_ms} ms"),
        When::At { at } => format!("at {at}"),
        When::After { after } => format!("after {after}"),
    }
}

/// A short description of a target.
pub fn what(target: &Target) -> String {
    match target {
        Target::Program(Program { command, .. }) => match &command[..] {
            [shell, option, line] if shell == "/bin/sh" && option == "-c" => line.clone(),
            words => words.iter().map(|word| shell_quote(word)).collect::<Vec<_>>().join(" "),
        },
        Target::Request(request) => request.url.clone(),
        Target::Message(message) => format!("message on {}", message.topic),
        Target::MapReduce(job) => format!("MapReduce: {}", job.title()),
    }
}

/// A short description of how a run ended.
pub fn outcome(ended: &Ended) -> String {
    let word = match ended.outcome {
        Outcome::Done => "done",
        Outcome::Failed => "failed",
        Outcome::Cancelled => "cancelled",
        Outcome::Replaced => "replaced",
        Outcome::Skipped => "skipped",
        Outcome::Missed => "missed",
    };
    let code = ended.code.map(|code| format!(" {code}")).unwrap_or_default();
    let why = if ended.why.is_empty() { String::new() } else { format!(": {}", ended.why) };
    format!("{word}{code}{why}")
}

fn deed(path: &str, word: &str) -> Markup {
    post_button(&format!("/v1/{SPACE}/{path}"), word)
}

/// Renders `/schedule` in the console, or one schedule with `?name=…`.
pub(crate) async fn page(host: Host, request: PageRequest) -> Result<Markup, Failure> {
    let schedules = Schedules::new(host.client());
    let fresh = match request.query.get("name") {
        None => list(&schedules.statuses().await?),
        Some(asked) => match schedules.status(asked).await {
            Ok(status) => one(&status, schedules.now_ms().await?, &schedules.ended(asked).await?),
            Err(client::Error::NotFound) => {
                html! { p.soft { "There is no such schedule." } p { a href="/schedule" { "All schedules" } } }
            }
            Err(error) => return Err(error.into()),
        },
    };
    Ok(live_view("schedule", fresh))
}

/// When a schedule is due next, in its own zone, or why no time is known.
pub fn next_time(known: &Known) -> String {
    let times = Times::new(&known.schedule.when, known.state.since_ms).unwrap_or(Times::Never);
    match (known.next_ms, &known.schedule.when) {
        _ if known.state.is_paused => "paused".to_owned(),
        (Some(next_ms), _) => shown(next_ms, &times),
        (None, When::After { after }) => format!("after {after}"),
        (None, _) => "never".to_owned(),
    }
}

fn list(all: &[Status]) -> Markup {
    html! {
        @if all.is_empty() {
            p.soft { "Nothing is scheduled. " code { "flotilla schedule add backup --cron '0 3 * * *' -- ./backup.sh" } " has a worker run a program each night." }
        } @else {
            (table("Schedules", &["schedule", "when", "what", "next", "last result", "in progress"], html! {
                @for Status { known, active, last, warning } in all {
                    tr {
                        td { a href=(format!("/schedule?name={}", url_encode(&known.name))) { (known.name) } }
                        td { (when(&known.schedule.when)) @if let Some(warning) = warning { p.soft { (warning) } } }
                        td { (what(&known.schedule.target)) }
                        td { (next_time(known)) }
                        td { (last.as_ref().map(outcome).unwrap_or_default()) }
                        td { (active.len()) @if let Some(run) = active.first() { ": " (run.status) } }
                    }
                }
            }))
        }
    }
}

fn one(Status { known, active, warning, .. }: &Status, now_ms: u64, ended: &[Ended]) -> Markup {
    let Known { name, schedule, state, .. } = known;
    let directory = match &schedule.target {
        Target::Program(program) => program.env.get(WORKDIR_VARIABLE),
        _ => None,
    };
    html! {
        h2 { (name) }
        p { a href="/schedule" { "All schedules" } }
        dl.facts {
            div { dt { "when" } dd { (when(&schedule.when)) } }
            div { dt { "what" } dd { (what(&schedule.target)) } }
            @if let Some(directory) = directory { div { dt { "directory" } dd { (directory) } } }
            div { dt { "next" } dd { (next_time(known)) } }
            @if let Some(warning) = warning { div { dt { "warning" } dd { (warning) } } }
        }
        div.deeds {
            (deed(&format!("{name}/runs"), "Run now"))
            @if state.is_paused { (deed(&format!("{name}/resume"), "Resume")) } @else { (deed(&format!("{name}/pause"), "Pause")) }
            details.ask {
                summary { "Remove" }
                p.soft { "Runs in progress are cancelled, and the history and logs are deleted." }
                (deed(&format!("{name}/remove"), "Remove permanently"))
            }
        }
        @if !active.is_empty() { section { h2 { "In progress" } (under_way(name, active)) } }
        section { h2 { "Next" } (ahead(known, now_ms)) }
        section { h2 { "Ended" } (history(name, ended)) }
    }
}

/// The URL of a run's log.
fn log(name: &str, id: &str) -> String {
    format!("/work?job={}&task=run", url_encode(&job(name, id)))
}

fn under_way(name: &str, runs: &[ActiveRun]) -> Markup {
    html! {
        ul { @for run in runs {
            li {
                @if run.phase == RunPhase::Queued { (run.id) } @else { a href=(log(name, &run.id)) { (run.id) } }
                " " (run.status)
                (deed(&format!("{name}/runs/{}/cancel", url_encode(&run.id)), "Cancel"))
            }
        } }
    }
}

fn ahead(known: &Known, now_ms: u64) -> Markup {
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

fn history(name: &str, ended: &[Ended]) -> Markup {
    html! {
        @if ended.is_empty() { p.soft { "None yet." } } @else {
            table.rows {
                thead { tr { th { "run" } th { "outcome" } th { "tries" } } }
                tbody { @for ended in ended {
                    tr {
                        td { @if ended.attempts == 0 { (ended.id) } @else { a href=(log(name, &ended.id)) { (ended.id) } } }
                        td { (outcome(ended)) }
                        td { (ended.attempts) }
                    }
                } }
            }
        }
    }
}
