//! `flotilla schedule`: its subcommands. Results go to stdout, notes and warnings to stderr.

mod add;
mod files;
mod format;
mod import;
mod options;
mod report;
mod target;

use crate::page::format_outcome;
use crate::status::RunStatus;
use crate::store::SchedulerClient;
use add::ScheduleAddArgs;
use clap::{Args, Subcommand};
use client::Client;
use import::CrontabImportArgs;
use service_cli::output::OutputFormat;
use service_cli::program::EXIT_CLUSTER;
use service_cli::terminal::{print_note, print_text};
use service_cli::{Failure, NodesFlag};

/// Run programs, HTTP requests and jobs at set times, like cron.
#[derive(Debug, Args)]
pub(crate) struct ScheduleArgs {
    #[command(flatten)]
    nodes: NodesFlag,
    /// The format of list and history [default: text]
    #[arg(long, global = true, value_enum)]
    output: Option<OutputFormat>,
    #[command(subcommand)]
    command: Option<ScheduleCommand>,
}

#[derive(Debug, Subcommand)]
enum ScheduleCommand {
    /// Create or change a schedule
    Add(Box<ScheduleAddArgs>),
    /// Create a schedule for each job of a crontab
    Import(Box<CrontabImportArgs>),
    /// List the schedules' definitions; `flotilla schedule` alone adds their next time and last result
    List,
    /// `flotilla schedule` alone.
    #[command(skip)]
    Overview,
    /// Print the next times, and the effect of daylight saving changes
    Next {
        #[command(flatten)]
        of: ScheduleNameArgs,
        /// The number of times to print
        #[arg(long, default_value_t = 5)]
        count: usize,
    },
    /// Print the runs in progress and the results of finished runs, latest first
    History(ScheduleNameArgs),
    /// Print the output of a run
    Log(RunSelectorArgs),
    /// Start a run now, and print its name
    Run(ScheduleNameArgs),
    /// Cancel runs in progress
    Cancel(RunSelectorArgs),
    /// Pause a schedule: skip its runs until `resume`
    Pause(ScheduleNameArgs),
    /// Resume a paused schedule; skipped runs are not caught up
    Resume(ScheduleNameArgs),
    /// Remove a schedule with its history and logs, and cancel its runs in progress
    Remove {
        #[command(flatten)]
        of: ScheduleNameArgs,
        /// Remove it even if other schedules run after it
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
struct ScheduleNameArgs {
    /// The schedule's name
    name: String,
}

#[derive(Debug, Args)]
struct RunSelectorArgs {
    /// The schedule's name
    name: String,
    /// The run's name, as `history` prints it [default: the latest; for cancel, all]
    run: Option<String>,
}

pub(crate) async fn run(args: ScheduleArgs) -> Result<(), Failure> {
    let command = args.command.unwrap_or(ScheduleCommand::Overview);
    if args.output == Some(OutputFormat::Json)
        && !matches!(command, ScheduleCommand::Overview | ScheduleCommand::List | ScheduleCommand::History(_))
    {
        return Err(Failure::Usage("only list and history have --output json".to_owned()));
    }
    let client = args.nodes.connect().await.map_err(|failure| failure.or_exit_code(EXIT_CLUSTER))?;
    execute_subcommand(&client, command, args.output.unwrap_or_default()).await.map_err(|failure| {
        match failure {
            // Only a schedule can be missing here.
            Failure::NotFound => {
                Failure::from_error("there is no such schedule; `flotilla schedule` lists them")
            }
            other => Failure::Failed(other.to_string()),
        }
    })
}

async fn execute_subcommand(
    client: &Client,
    command: ScheduleCommand,
    output: OutputFormat,
) -> Result<(), Failure> {
    let schedules = SchedulerClient::new(client);
    match command {
        ScheduleCommand::Add(args) => args.add_schedule(client).await,
        ScheduleCommand::Import(args) => args.import_crontab(client).await,
        ScheduleCommand::List if output == OutputFormat::Text => report::print_definitions(&schedules).await,
        ScheduleCommand::List | ScheduleCommand::Overview => report::print_overview(&schedules, output).await,
        ScheduleCommand::Next { of: ScheduleNameArgs { name }, count } => {
            report::print_next_times(&schedules, &name, count).await
        }
        ScheduleCommand::History(ScheduleNameArgs { name }) => {
            report::print_history(&schedules, &name, output).await
        }
        ScheduleCommand::Log(RunSelectorArgs { name, run }) => {
            report::print_run_log(client, &name, run.as_deref()).await
        }
        ScheduleCommand::Run(ScheduleNameArgs { name }) => {
            print_text(&(schedules.run(&name).await? + "\n"))?;
            match schedules.get(&name).await? {
                Some(known) => report::warn_if_no_worker(client, &known.schedule.target).await,
                None => Ok(()),
            }
        }
        ScheduleCommand::Cancel(RunSelectorArgs { name, run }) => {
            cancel_runs(&schedules, &name, run.as_deref()).await
        }
        ScheduleCommand::Pause(ScheduleNameArgs { name }) => Ok(schedules.pause(&name, true).await?),
        ScheduleCommand::Resume(ScheduleNameArgs { name }) => Ok(schedules.pause(&name, false).await?),
        ScheduleCommand::Remove { of: ScheduleNameArgs { name }, force } => {
            report::print_removal(&name, &schedules.delete_schedule(&name, force).await?)
        }
    }
}

async fn cancel_runs(schedules: &SchedulerClient, name: &str, run: Option<&str>) -> Result<(), Failure> {
    if run.is_some()
        && let RunStatus::Ended(ended) = schedules.run_status(name, run).await?
    {
        print_note(&format!("run {} has already ended: {}", ended.id, format_outcome(&ended)));
        return Ok(());
    }
    Ok(schedules.cancel(name, run).await?)
}
