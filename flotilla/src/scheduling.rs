//! `flotilla schedule`: work at its time. Owns the subcommands; results go to stdout, notes and warnings to stderr.

mod add;
mod files;
mod format;
mod import;
mod options;
mod reply;
mod report;
mod target;

use crate::arguments::nodes_help;
use crate::kv;
use crate::output::OutputFormat;
use crate::program::Unfinished;
use add::AddArgs;
use clap::{Args, Subcommand};
use client::Client;
use import::ImportArgs;
use reply::{Refusal, note, print};
use service_scheduler::{RunStatus, Schedules, outcome};
use std::process::ExitCode;
use std::time::Duration;

/// How long one question to the cluster may take.
const CALL_TIME: Duration = Duration::from_secs(30);

/// Have work done at its time.
#[derive(Debug, Args)]
pub(crate) struct ScheduleArgs {
    #[arg(long, global = true, value_name = "URL,URL", help = nodes_help())]
    pub(crate) nodes: Option<String>,
    /// The format of list and history [default: text]
    #[arg(long, global = true, value_enum)]
    output: Option<OutputFormat>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Make a schedule, or change it
    Add(Box<AddArgs>),
    /// Create a schedule for each job of a crontab
    Import(Box<ImportArgs>),
    /// List the schedules' definitions; `flotilla schedule` alone adds their next time and last result
    List,
    /// `flotilla schedule` alone.
    #[command(skip)]
    Overview,
    /// Print the next times, and what happens where clocks are changed
    Next {
        #[command(flatten)]
        of: Named,
        /// How many times
        #[arg(long, default_value_t = 5)]
        count: usize,
    },
    /// Print the runs in progress, and how runs ended, the latest first
    History(Named),
    /// Print the output of a run
    Log(RunOf),
    /// Have a run begin now, and print its name
    Run(Named),
    /// Call off runs that have not ended
    Cancel(RunOf),
    /// Let times pass without a run
    Pause(Named),
    /// Go on after a pause; what passed is not made up for
    Resume(Named),
    /// Remove a schedule with its history and logs, and cancel its runs in progress
    Remove {
        #[command(flatten)]
        of: Named,
        /// Remove it even if other schedules run after it
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
struct Named {
    /// The schedule's name
    name: String,
}

#[derive(Debug, Args)]
struct RunOf {
    /// The schedule's name
    name: String,
    /// The run's, as history tells it; the latest unless it is said, and all where runs are called off
    run: Option<String>,
}

pub(crate) async fn run(args: ScheduleArgs) -> Result<ExitCode, Unfinished> {
    let command = args.command.unwrap_or(Command::Overview);
    if args.output == Some(OutputFormat::Json)
        && !matches!(command, Command::Overview | Command::List | Command::History(_))
    {
        return Err(Unfinished { code: 2, why: "only list and history have --output json".to_owned() });
    }
    let client = kv::connect(args.nodes.as_deref(), CALL_TIME).await?;
    let executed = execute(&client, command, args.output.unwrap_or_default()).await;
    executed.map(|()| ExitCode::SUCCESS).map_err(|Refusal(why)| Unfinished { code: 1, why })
}

async fn execute(client: &Client, command: Command, output: OutputFormat) -> Result<(), Refusal> {
    let schedules = Schedules::new(client);
    match command {
        Command::Add(args) => args.add(client).await,
        Command::Import(args) => args.import(client).await,
        Command::List if output == OutputFormat::Text => report::list(&schedules).await,
        Command::List | Command::Overview => report::overview(&schedules, output).await,
        Command::Next { of: Named { name }, count } => report::next(&schedules, &name, count).await,
        Command::History(Named { name }) => report::history(&schedules, &name, output).await,
        Command::Log(RunOf { name, run }) => report::log(client, &name, run.as_deref()).await,
        Command::Run(Named { name }) => {
            print(&(schedules.run(&name).await? + "\n"))?;
            match schedules.get(&name).await? {
                Some(known) => report::missing_worker(client, &known.schedule.target).await,
                None => Ok(()),
            }
        }
        Command::Cancel(RunOf { name, run }) => cancel(&schedules, &name, run.as_deref()).await,
        Command::Pause(Named { name }) => Ok(schedules.pause(&name, true).await?),
        Command::Resume(Named { name }) => Ok(schedules.pause(&name, false).await?),
        Command::Remove { of: Named { name }, force } => {
            report::removed(&name, &schedules.delete(&name, force).await?)
        }
    }
}

async fn cancel(schedules: &Schedules, name: &str, run: Option<&str>) -> Result<(), Refusal> {
    if run.is_some()
        && let RunStatus::Ended(ended) = schedules.run_status(name, run).await?
    {
        return note(&format!("run {} has already ended: {}", ended.id, outcome(&ended)));
    }
    Ok(schedules.cancel(name, run).await?)
}
