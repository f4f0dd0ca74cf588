//! `flotilla schedule`: its subcommands. Results go to stdout, notes and warnings to stderr.

mod add;
mod files;
mod format;
mod import;
mod options;
mod report;
mod target;

use crate::page::outcome;
use crate::status::RunStatus;
use crate::store::Schedules;
use add::AddArgs;
use clap::{Args, Subcommand};
use client::Client;
use import::ImportArgs;
use service_cli::output::OutputFormat;
use service_cli::program::EXIT_CLUSTER;
use service_cli::terminal::{print_note, print_text};
use service_cli::{Failure, Nodes};

/// Run programs, HTTP requests and jobs at set times, like cron.
#[derive(Debug, Args)]
pub(crate) struct ScheduleArgs {
    #[command(flatten)]
    nodes: Nodes,
    /// The format of list and history [default: text]
    #[arg(long, global = true, value_enum)]
    output: Option<OutputFormat>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create or change a schedule
    Add(Box<AddArgs>),
    /// Create a schedule for each job of a crontab
    Import(Box<ImportArgs>),
    /// List the schedules' definitions; `flotilla schedule` alone adds their next time and last result
    List,
    /// `flotilla schedule` alone.
    #[command(skip)]
    Overview,
    /// Print the next times, and the effect of daylight saving changes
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
    /// Start a run now, and print its name
    Run(Named),
    /// Cancel runs in progress
    Cancel(RunOf),
    /// Skip all times until `resume`
    Pause(Named),
    /// End a pause; skipped times are not run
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
    /// The run's name, as `history` prints it [default: the latest; for cancel, all]
    run: Option<String>,
}

pub(crate) async fn run(args: ScheduleArgs) -> Result<(), Failure> {
    let command = args.command.unwrap_or(Command::Overview);
    if args.output == Some(OutputFormat::Json)
        && !matches!(command, Command::Overview | Command::List | Command::History(_))
    {
        return Err(Failure::Usage("only list and history have --output json".to_owned()));
    }
    let client = args.nodes.connect().await.map_err(|failure| failure.or_exit_code(EXIT_CLUSTER))?;
    execute(&client, command, args.output.unwrap_or_default()).await.map_err(|failure| match failure {
        // Only a schedule can be missing here.
        Failure::NotFound => Failure::failed("there is no such schedule; `flotilla schedule` lists them"),
        other => Failure::Failed(other.to_string()),
    })
}

async fn execute(client: &Client, command: Command, output: OutputFormat) -> Result<(), Failure> {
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
            print_text(&(schedules.run(&name).await? + "\n"))?;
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

async fn cancel(schedules: &Schedules, name: &str, run: Option<&str>) -> Result<(), Failure> {
    if run.is_some()
        && let RunStatus::Ended(ended) = schedules.run_status(name, run).await?
    {
        print_note(&format!("run {} has already ended: {}", ended.id, outcome(&ended)));
        return Ok(());
    }
    Ok(schedules.cancel(name, run).await?)
}
