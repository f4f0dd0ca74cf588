//! `flotilla lab exercise`: tells whether the exercise of a page in `docs/learn` is solved. Each exercise has its page's name.
//! It is either a goal to reach in a demonstration, or something to achieve in the learner's own cluster.

mod cluster_checks;
mod goals;
mod learner_cluster;
mod verdict;

use crate::exercises::cluster_checks::CLUSTER_EXERCISES;
use crate::exercises::goals::GOALS;
use crate::output_flags::OutputFlags;
use serde_json::json;
use service_cli::arguments::parse_timeout;
use service_cli::escape::escape_line;
use service_cli::output::write_text;
use service_cli::{Failure, GlobalFlagsAndEnv};
use std::process::ExitCode;
use std::time::Duration;
use verdict::ExerciseVerdict;

const STARTER: &str = include_str!("../../../examples/workbench/echo.py");

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
#[command(
    after_help = "Exercises on a cluster use that of `flotilla dev`, or the nodes in FLOTILLA_NODES.\n\n\
                  Example:\n  flotilla lab exercise hashing --virtual-nodes 50\n\n\
                  Exit codes: 0 solved, 1 not solved or not checked, 2 wrong command line, 3 show found no such exercise."
)]
pub(crate) struct ExerciseArgs {
    #[command(subcommand)]
    command: Option<ExerciseCommand>,
    /// The name of the exercise's page; without one, list the exercises
    name: Option<String>,
    /// The answer or the flags that the exercise asks for; they come after all other options
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    answer: Vec<String>,
    /// How long a request to the cluster may take, an election included
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = parse_timeout)]
    timeout: Duration,
    #[command(flatten)]
    output: OutputFlags,
}

#[derive(clap::Subcommand)]
enum ExerciseCommand {
    /// List the exercises
    #[command(after_long_help = "Example:\n  flotilla lab exercise list")]
    List(OutputFlags),
    /// Print an exercise's task
    #[command(after_long_help = "Example:\n  flotilla lab exercise show hashing")]
    Show {
        /// The name of the exercise's page
        name: String,
        #[command(flatten)]
        output: OutputFlags,
    },
}

#[derive(serde::Serialize)]
struct ExerciseSummary {
    name: &'static str,
    usage: String,
    task: &'static str,
    needs_cluster: bool,
}

/// Must be called outside any runtime, as it may run a demonstration.
pub(crate) fn run(args: &ExerciseArgs, invocation: &GlobalFlagsAndEnv) -> Result<ExitCode, Failure> {
    match (&args.command, &args.name) {
        (Some(ExerciseCommand::List(output)), _) => print_list(*output),
        (Some(ExerciseCommand::Show { name, output }), _) => print_exercise(name, *output),
        (None, Some(name)) => check(name, args, invocation),
        (None, None) => print_list(args.output),
    }
}

fn check(name: &str, args: &ExerciseArgs, invocation: &GlobalFlagsAndEnv) -> Result<ExitCode, Failure> {
    let verdict = if let Some(goal) = GOALS.iter().find(|goal| goal.name == name) {
        goal.check(&args.answer)?
    } else if let Some(exercise) = CLUSTER_EXERCISES.iter().find(|exercise| exercise.name == name) {
        exercise.check(&args.answer, args.timeout, invocation)?
    } else {
        return Err(Failure::Usage(describe_unknown(name)));
    };
    let (text, hint, code) = match verdict {
        ExerciseVerdict::Solved => ("Solved.\n".to_owned(), None, ExitCode::SUCCESS),
        ExerciseVerdict::Unsolved(hint) => (format!("Not yet. {hint}\n"), Some(hint), ExitCode::FAILURE),
    };
    // The exit code is the result, even if nobody reads the line.
    match args.output.print(&text, [json!({"name": name, "solved": hint.is_none(), "hint": hint})]) {
        Ok(_) | Err(Failure::ClosedPipe) => Ok(code),
        Err(failure) => Err(failure),
    }
}

/// Prints a node for the workbench, for a learner who has the binary but not the repository.
pub(crate) fn print_starter() -> Result<ExitCode, Failure> {
    write_text(STARTER)?;
    Ok(ExitCode::SUCCESS)
}

fn print_list(output: OutputFlags) -> Result<ExitCode, Failure> {
    let [simulated, on_cluster] = [false, true].map(|needs_cluster| {
        let exercises = summaries().filter(|it| it.needs_cluster == needs_cluster);
        String::from_iter(exercises.map(|it| format!("  {}\n      {}\n", it.usage, it.task)))
    });
    let text = format!(
        "Check one with `flotilla lab exercise NAME`. Read its page with `flotilla lab learn NAME`.\n\n\
         In a demonstration:\n{simulated}\nOn a running `flotilla dev`:\n{on_cluster}\n\
         The other pages have exercises that `flotilla check` and `lab test` judge.\n"
    );
    output.print(&text, summaries())
}

fn print_exercise(name: &str, output: OutputFlags) -> Result<ExitCode, Failure> {
    let exercise =
        summaries().find(|it| it.name == name).ok_or_else(|| Failure::Missing(describe_unknown(name)))?;
    output
        .print(&format!("{}\nCheck: flotilla lab exercise {}\n", exercise.task, exercise.usage), [&exercise])
}

fn summaries() -> impl Iterator<Item = ExerciseSummary> {
    let summary = |name, usage, task, needs_cluster| ExerciseSummary { name, usage, task, needs_cluster };
    let goals = GOALS.iter().map(move |it| summary(it.name, it.usage(), it.task, false));
    goals.chain(CLUSTER_EXERCISES.iter().map(move |it| summary(it.name, it.usage(), it.task, true)))
}

fn describe_unknown(name: &str) -> String {
    format!("there is no exercise {}; `flotilla lab exercise list` lists them", escape_line(name))
}
