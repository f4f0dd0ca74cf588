//! Shows timelines in a terminal or a pipe: `flotilla lab NAME` and `flotilla lab replay`.
//!
//! `story` and `plot` lay a timeline out as styled `line`s, which escape all text. `player` shows those on a `screen`; without
//! a terminal they are printed without their styles.

mod arguments;
pub(crate) mod line;
mod player;
mod plot;
mod screen;
mod story;
#[cfg(test)]
mod tests;

pub(crate) use arguments::{DemonstrationArgs, ReplayArgs};

use crate::output_flags::{OutputFlags, print_json};
use crate::playback::Playback;
use crate::validation::{TIMELINE_BYTES_MAX, parse_timeline, run_validated};
use arguments::ViewArgs;
use common::text::read_text_file;
use lab_library::{DemonstrationRequest, demonstrations, find_demonstration};
use lab_timeline::Timeline;
use line::{plain_text, text_width};
use service_cli::escape::{escape_line, shell_quote};
use service_cli::terminal::{format_columns, print_text};
use service_cli::{Failure, block_on};
use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::sync::Arc;

/// Prints the demonstrations, and the other subcommands of `lab`.
pub(crate) fn print_list(lab: &clap::Command, output: OutputFlags) -> Result<ExitCode, Failure> {
    let row = |name: &str, summary: String| vec![format!("  {name:<13}"), summary];
    let shown = Vec::from_iter(demonstrations().map(|it| row(it.name, it.summary.to_owned())));
    let others = lab.get_subcommands().filter(|it| find_demonstration(it.get_name()).is_none());
    let others =
        others.map(|it| row(it.get_name(), it.get_about().map(ToString::to_string).unwrap_or_default()));
    let text = format!(
        "Demonstrations to step through; they need no cluster:\n{}\nOther commands:\n{}\n\
         Begin with:    flotilla lab raft\n\
         Its settings:  flotilla lab raft --help\n\
         In a browser:  flotilla dev, then http://127.0.0.1:7101/lab\n",
        format_columns(&shown),
        format_columns(&Vec::from_iter(others)),
    );
    output
        .print(&text, demonstrations().map(|it| serde_json::json!({"name": it.name, "summary": it.summary})))
}

pub(crate) fn run_demonstration(args: DemonstrationArgs) -> Result<ExitCode, Failure> {
    let given = args.settings.iter().map(|(name, value)| (*name, value.as_str()));
    let experiment = DemonstrationRequest::new(args.demonstration, given)?;
    let mut origin = experiment.command_line();
    origin.extend(args.beside.iter().map(|name| format!(" --beside {name}")));
    let experiments = experiment.with_counterpart(args.beside.as_deref())?;
    let timelines: Result<Vec<_>, _> = experiments.iter().map(|it| run_validated(it).map(Arc::new)).collect();
    let timelines = timelines.map_err(|why| Failure::Usage(escape_line(why)))?;
    show(timelines, &origin, &args.view)
}

pub(crate) fn replay(args: &ReplayArgs) -> Result<ExitCode, Failure> {
    let json = read_text_file(&args.file, TIMELINE_BYTES_MAX as usize)
        .map_err(|error| Failure::on_path("read", &args.file, error))?;
    let timeline = parse_timeline(json.as_bytes())
        .map_err(|why| Failure::on_path("replay", &args.file, escape_line(why)))?;
    let origin = format!("flotilla lab replay {}", shell_quote(&args.file.to_string_lossy()));
    show(vec![Arc::new(timeline)], &origin, &args.view)
}

/// `origin` is the command that repeats the run.
fn show(timelines: Vec<Arc<Timeline>>, origin: &str, view: &ViewArgs) -> Result<ExitCode, Failure> {
    if view.output.is_json() {
        if view.all || view.step.is_some() || timelines.len() > 1 {
            return Err(Failure::Usage(
                "JSON holds one whole timeline: omit --all, --step and --beside".to_owned(),
            ));
        }
        return print_json(&*timelines[0]).map(|()| ExitCode::SUCCESS);
    }
    let playback = &Playback::new(timelines);
    let count = playback.frame_count();
    if view.step.is_some_and(|step| !(1..=count).contains(&step)) {
        return Err(Failure::Usage(format!("--step is out of range: this run has {count} steps")));
    }
    let frame = view.step.map(|step| step - 1);
    let has_terminal = io::stdin().is_terminal() && io::stdout().is_terminal() && !console::is_dumb();
    let is_interactive = has_terminal && !view.all && count > 0;
    if is_interactive && let Some(signal) = block_on(1, player::play(playback, origin, frame.unwrap_or(0)))??
    {
        return Ok(signal.exit_code());
    }
    let width = text_width();
    let body = match frame {
        _ if is_interactive => story::conclusions(playback, width),
        Some(frame) => story::frame(playback, frame, width),
        None => story::whole(playback, width),
    };
    print_text(&(plain_text(&story::heading(playback, origin, width)) + &plain_text(&body)))?;
    Ok(ExitCode::SUCCESS)
}
