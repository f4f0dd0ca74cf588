//! `flotilla stream`: one description of a job, as a batch, every so often, or record by record.

use crate::arguments::{nodes_help, parse_time};
use crate::escape;
use crate::kv;
use crate::kv::Failure;
use crate::output::{OutputFormat, write_line};
use crate::program::Unfinished;
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use service_stream::{Description, Glance, Jobs, Names, Pace, Part, Refusal, Shown};
use service_work::{Known, State};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// How long one question to the cluster may take.
const CALL_TIME: Duration = Duration::from_secs(30);

/// How long a cluster that has just begun may be without a worker.
const WORKER_TIME: Duration = Duration::from_secs(15);

/// So many results of a batch are printed once it has ended.
const RESULTS_SHOWN: usize = 100;

/// Run a job over what lies there, over what is new, or record by record: all from one description.
#[derive(Debug, Args)]
pub(crate) struct StreamArgs {
    #[arg(long, global = true, value_name = "URL,URL", help = nodes_help())]
    pub(crate) nodes: Option<String>,
    /// What results look like
    #[arg(long, global = true, value_enum, default_value_t)]
    output: OutputFormat,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Begin a job, or go on with one that was stopped
    Run {
        /// Its description, in TOML or JSON
        file: PathBuf,
        /// Read all that is there, once, and wait for the results
        #[arg(long)]
        batch: bool,
        /// Take what is new every so often, as 5s, instead of record by record
        #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "batch")]
        every: Option<Duration>,
    },
    /// Say what is wrong with a description, and begin nothing
    Check {
        /// The description, in TOML or JSON
        file: PathBuf,
    },
    /// Print all jobs
    List,
    /// Print a job's results: what its last batch came to, and what came since
    Show {
        job: String,
        /// Only the group with these values
        #[arg(long, value_name = "VALUE")]
        group: Vec<String>,
        /// The latest so many
        #[arg(long, value_name = "COUNT", default_value_t = 100)]
        limit: usize,
        /// Print the records that came too late instead
        #[arg(long)]
        late: bool,
    },
    /// Stop a job: `run` goes on from where it was
    Stop { job: String },
    /// Remove a job with all that it has kept; what it has written to its sink stays
    Remove { job: String },
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Failed(error) => error.into(),
            other => Self::Failed(other.to_string()),
        }
    }
}

pub(crate) async fn run(args: StreamArgs) -> Result<ExitCode, Unfinished> {
    match carry_out(args).await {
        Ok(()) | Err(Failure::ClosedPipe) => Ok(ExitCode::SUCCESS),
        Err(failure) => {
            let code = if matches!(failure, Failure::Usage(_)) { 2 } else { 1 };
            Err(Unfinished { code, why: failure.to_string() })
        }
    }
}

async fn carry_out(args: StreamArgs) -> Result<(), Failure> {
    let StreamArgs { nodes, output, command } = args;
    if let Command::Check { file } = &command {
        return read(file).map(drop);
    }
    let client = kv::connect(nodes.as_deref(), CALL_TIME).await?;
    let jobs = Jobs::new(&client);
    match command {
        Command::Run { file, batch, every } => {
            let pace = match (batch, every) {
                (true, _) => Pace::Batch,
                (false, Some(every)) => Pace::Every(every),
                (false, None) => Pace::Stream,
            };
            begin(&jobs, &file, pace, output).await
        }
        Command::Check { .. } => Ok(()),
        Command::List => {
            for job in jobs.list().await? {
                let text = if output == OutputFormat::Json {
                    json!(job).to_string()
                } else {
                    escape::line(line(&job))
                };
                write_line(&text)?;
            }
            Ok(())
        }
        Command::Show { job, late: true, .. } => {
            for record in jobs.late(&job).await? {
                write_line(&record.to_string())?;
            }
            Ok(())
        }
        Command::Show { job, group, limit, .. } => print(&jobs.show(&job, &group, limit).await?, output),
        Command::Stop { job } => Ok(jobs.stop(&job).await?),
        Command::Remove { job } => Ok(jobs.remove(&job).await?),
    }
}

/// The description in a file, with paths as they are meant from there.
fn read(file: &Path) -> Result<Description, Failure> {
    let wrong = |why: String| Failure::Usage(format!("{}: {why}", file.display()));
    let text = std::fs::read_to_string(file).map_err(|error| wrong(error.to_string()))?;
    let mut description = Description::parse(&text).map_err(wrong)?;
    let folder = std::path::absolute(folder_of(file)).map_err(|error| wrong(error.to_string()))?;
    let whole = |path: &String| folder.join(path).to_string_lossy().into_owned();
    if !description.source.files.all().is_empty() {
        description.source.files = Names::Several(description.source.files.all().iter().map(whole).collect());
    }
    description.sink.file = description.sink.file.as_ref().map(whole);
    description.check().map_err(wrong)?;
    Ok(description)
}

fn folder_of(file: &Path) -> &Path {
    file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

async fn begin(jobs: &Jobs, file: &Path, pace: Pace, output: OutputFormat) -> Result<(), Failure> {
    let description = read(file)?;
    if pace == Pace::Batch && !jobs.has_worker(WORKER_TIME).await? {
        return Err(Failure::Failed("there is no worker to do it: `flotilla worker` starts one".to_owned()));
    }
    let files = jobs.send(&description, folder_of(file)).await;
    let files = files.map_err(|error| Failure::Failed(error.to_string()))?;
    let begun = jobs.begin(&description, pace, &files).await?;
    let name = &begun.name;
    if pace != Pace::Batch {
        let said = format!(
            "{name} begins: `flotilla stream list` says how far it is, `flotilla stream show {name}` what it came to"
        );
        return Ok(write_line(&said)?);
    }
    let mut seen = Vec::new();
    loop {
        seen = jobs.changed(name, &seen).await?;
        let ours: Vec<&Known> = seen.iter().filter(|task| begun.tasks.contains(&task.order.name)).collect();
        if let Some(why) = ours.iter().find_map(|task| failure(&task.state)) {
            return Err(Failure::Failed(format!("{name} {why}")));
        }
        if ours.len() == begun.tasks.len() && ours.iter().all(|task| task.state.is_over()) {
            return print(&jobs.show(name, &[], RESULTS_SHOWN).await?, output);
        }
    }
}

fn failure(state: &State) -> Option<String> {
    match state {
        State::Failed { why } => Some(format!("failed: {}", escape::line(why))),
        State::Cancelled => Some("was stopped".to_owned()),
        State::Waiting | State::Running { .. } | State::Done { .. } => None,
    }
}

/// A job in one line.
fn line(Glance { name, state, why, pace, parts }: &Glance) -> String {
    let sum = |of: fn(&Part) -> u64| parts.iter().map(of).sum::<u64>();
    let mut line = format!("{name}  {pace} {state}  {} records", sum(|part| part.records));
    for (count, word) in [
        (sum(|part| part.late), "late"),
        (sum(|part| part.unread), "unread"),
        (sum(|part| part.missing), "missing"),
        (sum(|part| part.lag.unwrap_or_default()), "behind"),
    ] {
        if count > 0 {
            line.push_str(&format!(", {count} {word}"));
        }
    }
    if let Some(why) = parts.iter().find_map(|part| part.unread_why.as_ref()) {
        line.push_str(&format!(" ({why})"));
    }
    if let Some(mark) = parts.iter().filter_map(|part| part.watermark.as_ref()).min() {
        line.push_str(&format!("  up to {mark}"));
    }
    if let Some(why) = why {
        line.push_str(&format!("  {why}"));
    }
    line
}

/// Results as lines, each with its fields in their order and two spaces between them.
fn print(shown: &Shown, output: OutputFormat) -> Result<(), Failure> {
    if output == OutputFormat::Json {
        return Ok(write_line(&json!(shown).to_string())?);
    }
    let said = |value: &Value| match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let row = |result: &Map<String, Value>| {
        let known = shown.columns.iter().filter_map(|column| Some((column, result.get(column)?)));
        let open = result.get("complete").map(|_| "open".to_owned());
        let fields = known.map(|(name, value)| format!("{name}={}", said(value)));
        fields.chain(open).collect::<Vec<_>>().join("  ")
    };
    shown.results.iter().try_for_each(|result| write_line(&escape::line(row(result))))?;
    if shown.has_more {
        write_line("…")?;
    }
    Ok(())
}
