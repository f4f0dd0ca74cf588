//! What the `schedule` commands print about schedules and their runs.

use super::reply::{Refusal, note, print};
use crate::escape;
use crate::output::OutputFormat;
use client::{Client, Error};
use serde::Serialize;
use service_scheduler::{
    ActiveRun, Outcome, RunPhase, RunStatus, Schedules, Status, Target, When, next_time, outcome, what, when,
};
use service_work::{Orders, WaitReason};

/// A column is padded to at most this many characters; a longer cell moves the rest of its own line.
const COLUMN_CHARS_MAX: usize = 40;

/// One line for each definition. Scripts read this format, which is that of the last release.
pub(super) async fn list(schedules: &Schedules) -> Result<(), Refusal> {
    let all = schedules.statuses().await?;
    print(&text_lines(all.iter().map(|Status { known, .. }| {
        let paused = if known.state.is_paused { "  paused" } else { "" };
        format!("{}  {}  {}{paused}", known.name, when(&known.schedule.when), what(&known.schedule.target))
    })))?;
    print_warnings(&all)
}

/// The schedules with their next time and last result.
pub(super) async fn overview(schedules: &Schedules, output: OutputFormat) -> Result<(), Refusal> {
    let all = schedules.statuses().await?;
    if output == OutputFormat::Json {
        return print(&json_lines(&all));
    }
    let rows: Vec<_> = all.iter().map(row).collect();
    let width = |column: usize| {
        rows.iter().map(|row| row[column].chars().count()).filter(|chars| *chars <= COLUMN_CHARS_MAX).max()
    };
    let [names, whens, nexts, lasts] = [0, 1, 2, 3].map(|column| width(column).unwrap_or_default());
    let line = |[name, when, next, last, what]: &[String; 5]| {
        format!("{name:names$}  {when:whens$}  {next:nexts$}  {last:lasts$}  {what}\n")
    };
    print(&rows.iter().map(line).collect::<String>())?;
    print_warnings(&all)
}

fn print_warnings(all: &[Status]) -> Result<(), Refusal> {
    let warning =
        |status: &Status| Some(format!("warning: {}: {}", status.known.name, status.warning.as_ref()?));
    all.iter().filter_map(warning).try_for_each(|warning| note(&warning))
}

fn row(Status { known, active, last, .. }: &Status) -> [String; 5] {
    let last = last.as_ref().map_or_else(|| "none".to_owned(), outcome);
    let now = match &active[..] {
        [] => String::new(),
        [run] => format!("  now: {}", run.status),
        [run, more @ ..] => format!("  now: {} (and {} more)", run.status, more.len()),
    };
    let (next, results) = (format!("next: {}", next_time(known)), format!("last: {last}{now}"));
    [known.name.clone(), when(&known.schedule.when), next, results, what(&known.schedule.target)]
        .map(escape::line)
}

pub(super) async fn next(schedules: &Schedules, name: &str, count: usize) -> Result<(), Refusal> {
    let known = schedules.get(name).await?.ok_or(Error::NotFound)?;
    let preview = known.preview(schedules.now_ms().await?, count);
    let mut lines = preview.times;
    match &known.schedule.when {
        _ if known.state.is_paused => note(&format!("{name} is paused: its times pass without a run"))?,
        When::After { after } => note(&format!("{name} runs after each successful run of {after}"))?,
        When::At { at } if lines.is_empty() && count > 0 => {
            note(&format!("the time of {name} has passed: {at}"))?
        }
        _ => {}
    }
    for change in preview.clock_changes.into_iter().filter(|_| count > 1) {
        let times =
            if change.times.is_empty() { "no run around it".to_owned() } else { change.times.join(", ") };
        lines.push(format!("clocks change on {}: {times}", change.when));
    }
    print(&text_lines(lines))
}

pub(super) async fn history(schedules: &Schedules, name: &str, output: OutputFormat) -> Result<(), Refusal> {
    let mut active = schedules.status(name).await?.active;
    let ended = schedules.ended(name).await?;
    // A run may have ended between the two reads.
    active.retain(|run| ended.iter().all(|ended| ended.id != run.id));
    if output == OutputFormat::Json {
        return print(&(json_lines(&active) + &json_lines(&ended)));
    }
    let active = active.iter().map(|run| format!("{}  {}", run.id, run.status));
    print(&text_lines(active.chain(ended.iter().map(|run| format!("{}  {}", run.id, outcome(run))))))
}

/// Prints a run's exact output, and on stderr its status unless it has succeeded.
pub(super) async fn log(client: &Client, name: &str, id: Option<&str>) -> Result<(), Refusal> {
    let schedules = Schedules::new(client);
    let run = schedules.run_status(name, id).await?;
    if let Some(task) = schedules.task(name, run.id()).await?.filter(|task| task.attempt > 0) {
        let printed = crate::work::print_log(&Orders::new(client), &task, task.attempt).await;
        printed.map_err(|unfinished| Refusal(unfinished.why))?;
    }
    match &run {
        RunStatus::Active(run) => note(&format!("run {}: {}", run.id, run.status)),
        RunStatus::Ended(run) if run.outcome != Outcome::Done => {
            note(&format!("run {}: {}", run.id, outcome(run)))
        }
        _ => Ok(()),
    }
}

/// Says what the removal of a schedule did to its runs.
pub(super) fn removed(name: &str, runs: &[ActiveRun]) -> Result<(), Refusal> {
    let fate = |run: &ActiveRun| match run.phase {
        RunPhase::Running => format!(
            "run {} was {} and is cancelled: a program gets SIGTERM, and SIGKILL a second later",
            run.id, run.status
        ),
        RunPhase::Ending => format!("run {} was already ending", run.id),
        _ => format!("run {} was waiting and is cancelled", run.id),
    };
    let idle = if runs.is_empty() { "; no run was in progress" } else { "" };
    let first = format!("removed {name} with its history and logs{idle}");
    print(&text_lines([first].into_iter().chain(runs.iter().map(fate))))
}

/// Warns if no worker that could run `target` is present.
pub(super) async fn missing_worker(client: &Client, target: &Target) -> Result<(), Refusal> {
    let (kind, on) = match target {
        Target::Program(program) => ("program", program.on.as_deref()),
        Target::MapReduce(_) => ("map", None),
        Target::Request(_) | Target::Message(_) => return Ok(()),
    };
    match Orders::new(client).roster().await?.obstacle(kind, on) {
        None | Some(WaitReason::Busy) => Ok(()),
        Some(reason) => note(&format!("warning: a run would be {reason}")),
    }
}

fn text_lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| escape::line(line) + "\n").collect()
}

fn json_lines(values: &[impl Serialize]) -> String {
    text_lines(
        values.iter().map(|value| serde_json::to_string(value).expect("plain data with text keys is JSON")),
    )
}
