//! `flotilla mapreduce`: submits, shows and cancels jobs.

mod hadoop;
mod job_files;
mod progress;
mod report;
mod wait;

pub use job_files::JobUploadFiles;

use crate::extension::TokenizerOptions;
use crate::job::{Job, Map, Reduce};
use crate::jobs::MapReduceClient;
use crate::record::JobState;
use clap::{Args, Subcommand};
use client::Client;
use hadoop::HadoopArgs;
use progress::ProgressLine;
use report::find_job;
use service_cli::arguments::{parse_bytes, parse_duration, to_millis};
use service_cli::output::write_text;
use service_cli::signals::ShutdownSignalReceiver;
use service_cli::terminal::print_note;
use service_cli::{Failure, NodesFlag};
use service_work::WorkClient;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use wait::check_workers;

const EXAMPLES: &str = "Examples:
  flotilla mapreduce run wordcount --lowercase --letters-only --input books/ --output counts/
  flotilla mapreduce run grep 'ERROR|FATAL' --input 'logs/*.gz' --output errors/
  flotilla mapreduce run --map ./mapper.py --reduce ./reducer.py --input 'logs/*' --output out/
  flotilla mapreduce run sort --input job:7 --output sorted/

A mapper reads lines and writes KEY<TAB>VALUE lines; a reducer reads them sorted, so that lines with the same key are adjacent. Files
in this folder that a command names are uploaded with the job. Ctrl-C cancels the job.
Exit codes: 0 done, 1 failed, cancelled or skipped input with --strict, 2 wrong command line, 130 Ctrl-C";

/// Count, search or sort text of any size on all workers, or process it with your own programs.
#[derive(Debug, Args)]
pub(crate) struct MapReduceArgs {
    #[command(flatten)]
    nodes: NodesFlag,
    #[command(subcommand)]
    command: MapReduceSubcommand,
}

#[derive(Debug, Subcommand)]
enum MapReduceSubcommand {
    /// Run a job and wait for it to finish
    #[command(after_help = EXAMPLES)]
    Run(Box<RunJobArgs>),
    /// List jobs, the latest first
    List,
    /// Show a job, its tasks and counters
    Show {
        /// The job's id or name, as `list` shows it
        id: String,
    },
    /// Cancel a job
    Cancel {
        /// The job's id or name, as `list` shows it
        id: String,
    },
    /// Resubmit a job under a new id and wait for it to finish
    Again {
        /// The job's id or name, as `list` shows it
        id: String,
        /// Exit with 1 if the job skipped files, lines or words
        #[arg(long)]
        strict: bool,
    },
    /// Print the logs of a job's tasks
    Logs {
        /// The job's id or name, as `list` shows it
        id: String,
        /// Show only this task, such as map/00007/1, with all its attempts
        task: Option<String>,
    },
    /// Emulate the `hadoop` command, for tools such as mrjob
    Hadoop(HadoopArgs),
}

#[derive(Debug, Args)]
struct RunJobArgs {
    /// A built-in function: wordcount, grep PATTERN, sort, or index
    #[arg(value_name = "FUNCTION", num_args = 0..=2)]
    function: Vec<String>,
    /// Files, folders or patterns; files://BUCKET/KEY for the cluster's files, space:NAME/PREFIX for keys, topic://NAME for a topic, job:ID for an earlier job's output
    #[arg(long, short, required = true, num_args = 1.., value_name = "PATH")]
    input: Vec<String>,
    /// Output folder, local or files://BUCKET/FOLDER; must be new or empty. topic://NAME appends to a topic
    #[arg(long, short, value_name = "FOLDER")]
    output: PathBuf,
    /// wordcount: convert words to lower case
    #[arg(long, aliases = ["lower", "lower-case"])]
    lowercase: bool,
    /// wordcount: a word is a run of letters, in any script; digits and punctuation separate words
    #[arg(long, alias = "letters")]
    letters_only: bool,
    /// The mapper's shell command
    #[arg(long, value_name = "COMMAND", conflicts_with = "function")]
    map: Option<String>,
    /// The combiner's shell command, which reduces map output before it leaves its worker
    #[arg(long, value_name = "COMMAND")]
    combine: Option<String>,
    /// The reducer's shell command; without one, the map output is the job's output
    #[arg(long, value_name = "COMMAND", conflicts_with = "function")]
    reduce: Option<String>,
    /// Number of reducers; each writes one file [default: based on the input size]
    #[arg(long, value_name = "COUNT")]
    reducers: Option<u32>,
    /// A file or folder to put into the programs' working directory; FILE#NAME gives it another name
    #[arg(long = "file", value_name = "FILE")]
    files: Vec<String>,
    /// Set an environment variable for the programs
    #[arg(long = "set", value_name = "NAME=VALUE")]
    variables: Vec<String>,
    /// Maximum number of input lines that each task may skip because the mapper fails on them
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    skip_bad: u64,
    /// Exit with 1 if the job skipped files, lines or words; its output stays
    #[arg(long, conflicts_with = "detach")]
    strict: bool,
    /// Timeout for one attempt at a task, such as 10m or 1h
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// Memory limit for sorting, per task
    #[arg(long, value_name = "BYTES", default_value = "256MiB", value_parser = parse_bytes)]
    memory: u64,
    /// Input size per map task
    #[arg(long, value_name = "BYTES", default_value = "64MiB", value_parser = parse_bytes)]
    split: u64,
    /// The job's name in lists
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Print the job's id and return without waiting
    #[arg(long)]
    detach: bool,
}

pub(crate) async fn run(args: MapReduceArgs) -> Result<(), Failure> {
    if let MapReduceSubcommand::Hadoop(hadoop) = args.command {
        return hadoop::run(hadoop, &args.nodes).await;
    }
    let client = args.nodes.connect().await?;
    let jobs = MapReduceClient::new(&client);
    match args.command {
        MapReduceSubcommand::Run(args) => {
            let (detaches, is_strict) = (args.detach, args.strict);
            let job = args.build_job(&client).await?;
            check_workers(&client).await?;
            if detaches {
                return Ok(write_text(&format!("{}\n", jobs.hand_in(None, &job).await?))?);
            }
            let signals = ShutdownSignalReceiver::install_handlers()?;
            follow_job(&jobs, &jobs.hand_in(None, &job).await?, signals, is_strict).await
        }
        MapReduceSubcommand::Again { id, strict } => {
            let earlier = find_job(&jobs, &id).await?;
            check_workers(&client).await?;
            let signals = ShutdownSignalReceiver::install_handlers()?;
            follow_job(&jobs, &jobs.again(&earlier.id).await?, signals, strict).await
        }
        MapReduceSubcommand::List => report::print_jobs(&jobs).await,
        MapReduceSubcommand::Show { id } => report::print_job(&client, &find_job(&jobs, &id).await?).await,
        MapReduceSubcommand::Cancel { id } => {
            print_note(&wait::cancel_job(&jobs, &find_job(&jobs, &id).await?.id).await?);
            Ok(())
        }
        MapReduceSubcommand::Logs { id, task } => {
            report::print_logs(&jobs, &find_job(&jobs, &id).await?.id, task.as_deref()).await
        }
        MapReduceSubcommand::Hadoop(_) => unreachable!("it is answered above"),
    }
}

/// Waits for a job to finish and shows its progress.
async fn follow_job(
    jobs: &MapReduceClient,
    id: &str,
    signals: ShutdownSignalReceiver,
    is_strict: bool,
) -> Result<(), Failure> {
    let mut progress = ProgressLine::new(id);
    let ended = wait::wait_for_job(jobs, id, signals, |seen| progress.show(seen)).await;
    progress.clear();
    let ended = ended?;
    // A closed stdout must not hide what was skipped.
    let outcome = wait::report_outcome(&ended);
    if ended.state == JobState::Done {
        wait::report_skipped(jobs, &ended, is_strict).await?;
    }
    outcome
}

impl RunJobArgs {
    /// Builds the job and uploads its files.
    async fn build_job(self, client: &Client) -> Result<Job, Failure> {
        let folder = job_files::current_folder()?;
        let mut files = JobUploadFiles::new(&folder);
        self.files.iter().try_for_each(|file| files.add_file(file))?;
        let (map, reduce) = self.parse_functions(&mut files)?;
        let combine = self.combine.as_deref().map(|command| files.add_command_files(command)).transpose()?;
        let mut variables = BTreeMap::new();
        for variable in &self.variables {
            let (name, value) = variable
                .split_once('=')
                .ok_or_else(|| Failure::Usage(format!("--set takes NAME=VALUE, not {variable}")))?;
            variables.insert(name.to_owned(), value.to_owned());
        }
        let mut input = self.input;
        for wanted in &mut input {
            if let Some(name) = wanted.strip_prefix("job:") {
                *wanted = format!("job:{}", find_job(&MapReduceClient::new(client), name).await?.id);
            }
        }
        let files = files.upload_all(&WorkClient::new(client)).await?;
        Ok(Job {
            name: self.name.unwrap_or_default(),
            combine,
            reducers: self.reducers,
            files,
            variables,
            skips_max: self.skip_bad,
            attempt_ms_max: self.timeout.map(to_millis),
            memory_bytes: self.memory,
            split_bytes: self.split,
            folder,
            ..Job::new(map, reduce, input, self.output)
        })
    }

    fn parse_functions(&self, files: &mut JobUploadFiles) -> Result<(Map, Option<Reduce>), Failure> {
        let words: Vec<&str> = self.function.iter().map(String::as_str).collect();
        let sorted = self.reducers.map(|_| Reduce::Lines);
        let mut rules = TokenizerOptions::default();
        (rules.lowercase, rules.letters_only) = (self.lowercase, self.letters_only);
        if rules != TokenizerOptions::default() && words != ["wordcount"] {
            return Err(Failure::Usage("--lowercase and --letters-only are options of wordcount".to_owned()));
        }
        match *words {
            ["wordcount"] => Ok((rules.to_map(), Some(Reduce::Count))),
            ["sort"] => Ok((Map::Lines, Some(Reduce::Lines))),
            ["index"] => Ok((Map::Index, Some(Reduce::Index))),
            ["grep", pattern] => Ok((Map::Grep(pattern.to_owned()), sorted)),
            ["grep"] => Err(Failure::Usage("grep needs a pattern".to_owned())),
            [] => {
                let map = self.map.as_deref().map(|command| files.add_command_files(command)).transpose()?;
                let reduce =
                    self.reduce.as_deref().map(|command| files.add_command_files(command)).transpose()?;
                if map.is_none() && reduce.is_none() {
                    let why =
                        "specify a function: wordcount, grep PATTERN, sort, index, or --map and --reduce";
                    return Err(Failure::Usage(why.to_owned()));
                }
                Ok((map.map_or(Map::Lines, Map::Program), reduce.map(Reduce::Program).or(sorted)))
            }
            [other, ..] => {
                let known = "the known functions are wordcount, grep PATTERN, sort and index";
                Err(Failure::Usage(format!("{known}, not {other}")))
            }
        }
    }
}
