//! `flotilla mapreduce …`: jobs over large text, handed in, watched and called off from the command line. Owns the arguments and the
//! way from a job's end to the exit code.

mod hadoop;
mod progress;
mod sending;
mod showing;

use crate::arguments::{nodes_help, parse_bytes, parse_time};
use crate::escape;
use crate::kv;
use crate::kv::Failure;
use crate::program::Unfinished;
use crate::signals::Signals;
use clap::{Args, Subcommand};
use client::Client;
use hadoop::HadoopArgs;
use progress::Progress;
use sending::Sending;
use service_host::found_space;
use service_mapreduce::{Job, Jobs, Map, Reduce, Seen, State};
use service_work::Orders;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long one question to the cluster may take.
const CALL_TIME: Duration = Duration::from_secs(30);

/// How long a worker is waited for, and the pause between looks.
const WORKER_TIME: Duration = Duration::from_secs(5);
const WORKER_PAUSE: Duration = Duration::from_millis(100);

/// The exit code of a command that was told to end.
const INTERRUPTED: u8 = 130;

const EXAMPLES: &str = "Examples:
  flotilla mapreduce run wordcount --input books/ --output counts/
  flotilla mapreduce run grep 'ERROR|FATAL' --input 'logs/*.gz' --output errors/
  flotilla mapreduce run --map ./mapper.py --reduce ./reducer.py --input 'logs/*' --output out/
  flotilla mapreduce run sort --input job:7 --output sorted/

A mapper reads lines and writes KEY<TAB>VALUE lines; a reducer reads them sorted, so that those with one key follow each other. Files
of this folder that a command names are sent along. Ctrl-C calls the job off.
Exit codes: 0 done, 1 failed or called off, 2 wrong command line, 130 Ctrl-C";

/// Count, search, sort or put through your own programs text of any size, on all workers.
#[derive(Debug, Args)]
pub(crate) struct MapReduceArgs {
    #[arg(long, global = true, value_name = "URL,URL", help = nodes_help())]
    pub(crate) nodes: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a job and wait for its end
    #[command(after_help = EXAMPLES)]
    Run(Box<RunArgs>),
    /// List jobs, the latest first
    List,
    /// Show a job, its tasks and counters
    Show {
        /// The job, as `list` shows it
        id: String,
    },
    /// Call a job off
    Cancel {
        /// The job, as `list` shows it
        id: String,
    },
    /// Run a job once more, as a new one, and wait for its end
    Again {
        /// The job, as `list` shows it
        id: String,
    },
    /// Print what a job's tasks have said
    Logs {
        /// The job, as `list` shows it
        id: String,
        /// Of this task alone, as map/00007/1: all its attempts
        task: Option<String>,
    },
    /// Be the `hadoop` command for programs that want one, such as mrjob's
    Hadoop(HadoopArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// What to do without a program: wordcount, grep PATTERN, sort, or index
    #[arg(value_name = "FUNCTION", num_args = 0..=2)]
    function: Vec<String>,
    /// Files, folders or patterns; space:NAME/PREFIX for keys, job:ID for an earlier job's output
    #[arg(long, short, required = true, num_args = 1.., value_name = "PATH")]
    input: Vec<String>,
    /// The folder for the output: a new one, or an empty one
    #[arg(long, short, value_name = "FOLDER")]
    output: PathBuf,
    /// The command that maps
    #[arg(long, value_name = "COMMAND", conflicts_with = "function")]
    map: Option<String>,
    /// A command that reduces what was mapped before it leaves its worker
    #[arg(long, value_name = "COMMAND")]
    combine: Option<String>,
    /// The command that reduces; without it the output is what was mapped
    #[arg(long, value_name = "COMMAND", conflicts_with = "function")]
    reduce: Option<String>,
    /// How many reducers, each of which writes one file [default: by the input's size]
    #[arg(long, value_name = "COUNT")]
    reducers: Option<u32>,
    /// A file or folder that lies beside the programs; FILE#NAME gives it another name
    #[arg(long = "file", value_name = "FILE")]
    files: Vec<String>,
    /// A variable of the programs' environment
    #[arg(long = "set", value_name = "NAME=VALUE")]
    variables: Vec<String>,
    /// How many lines of each task may be left out over which the mapper fails
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    skip_bad: u64,
    /// How long one attempt at a task may take: 10m, 1h
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    timeout: Option<Duration>,
    /// How much memory each task may sort in
    #[arg(long, value_name = "BYTES", default_value = "256MiB", value_parser = parse_bytes)]
    memory: u64,
    /// How much input each map task reads
    #[arg(long, value_name = "BYTES", default_value = "64MiB", value_parser = parse_bytes)]
    split: u64,
    /// What people call the job
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Print the job's id and do not wait for its end
    #[arg(long)]
    detach: bool,
}

pub(crate) async fn run(args: MapReduceArgs) -> Result<ExitCode, Unfinished> {
    match act(args).await {
        Ok(()) | Err(Failure::ClosedPipe) => Ok(ExitCode::SUCCESS),
        Err(failure) => {
            let code = match failure {
                Failure::Usage(_) => 2,
                Failure::Interrupted(..) => INTERRUPTED,
                _ => 1,
            };
            Err(Unfinished { code, why: failure.to_string() })
        }
    }
}

async fn act(args: MapReduceArgs) -> Result<(), Failure> {
    let nodes = args.nodes.as_deref();
    if let Command::Hadoop(args) = args.command {
        return hadoop::run(args, nodes).await;
    }
    let client = kv::connect(nodes, CALL_TIME).await?;
    let jobs = Jobs::new(&client);
    match args.command {
        Command::Run(args) => {
            let detaches = args.detach;
            let job = args.job(&client).await?;
            check_workers(&client).await?;
            let id = jobs.hand_in(None, &job).await?;
            if detaches { showing::say(&format!("{id}\n")) } else { wait(&jobs, &id).await }
        }
        Command::Again { id } => {
            check_workers(&client).await?;
            let id = jobs.again(&id).await.map_err(|error| about(&id, error))?;
            wait(&jobs, &id).await
        }
        Command::List => showing::list(&jobs).await,
        Command::Show { id } => showing::show(&jobs, &id).await,
        Command::Cancel { id } => jobs.cancel(&id).await.map_err(|error| about(&id, error)),
        Command::Logs { id, task } => showing::logs(&jobs, &id, task.as_deref()).await,
        Command::Hadoop(_) => unreachable!("it is answered above"),
    }
}

/// An error over a job that was named.
fn about(id: &str, error: client::Error) -> Failure {
    match error {
        client::Error::NotFound => Failure::Failed(format!("there is no job {id}")),
        error => error.into(),
    }
}

/// Refuses a job that nobody would begin. A worker that has just started is seen a moment later.
async fn check_workers(client: &Client) -> Result<(), Failure> {
    let orders = Orders::new(client);
    found_space(client, service_work::SPACE).await?;
    let until = Instant::now() + WORKER_TIME;
    loop {
        let workers = orders.workers().await?;
        let can = |kind: &str| workers.iter().any(|worker| worker.kinds.contains(kind));
        if can("map") && can("reduce") {
            return Ok(());
        }
        if Instant::now() >= until {
            let why = "no worker is there to do the job: `flotilla worker` starts one";
            return Err(Failure::Failed(why.to_owned()));
        }
        sleep(WORKER_PAUSE).await;
    }
}

/// Waits for a job's end, and shows meanwhile how far it is.
async fn wait(jobs: &Jobs, id: &str) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let mut progress = Progress::new(id);
    let ended = tokio::select! {
        ended = jobs.wait(id, |seen| progress.show(seen)) => ended.map_err(|error| about(id, error))?,
        signal = signals.recv() => {
            progress.end();
            jobs.cancel(id).await?;
            return Err(Failure::Interrupted(signal, format!("job {id} was called off")));
        }
    };
    progress.end();
    outcome(&ended)
}

/// Tells how a job has ended.
fn outcome(ended: &Seen) -> Result<(), Failure> {
    let id = &ended.id;
    match ended.state {
        State::Done => {
            let seconds =
                ended.until_ms.unwrap_or(ended.since_ms).saturating_sub(ended.since_ms) as f64 / 1e3;
            let folder = ended.job.folder.join(&ended.job.output);
            showing::say(&format!("job {id} done in {seconds:.1}s, its output is in {}\n", folder.display()))
        }
        State::Cancelled => Err(Failure::Failed(format!("job {id} was called off"))),
        State::Failed | State::Running => {
            let why = escape::line(ended.why.as_deref().unwrap_or("nobody knows why"));
            Err(Failure::Failed(format!("job {id} failed: {why}; `flotilla mapreduce logs {id}` tells more")))
        }
    }
}

impl RunArgs {
    /// The job, with its files sent to the cluster.
    async fn job(self, client: &Client) -> Result<Job, Failure> {
        let folder = std::env::current_dir()
            .map_err(|error| Failure::Failed(format!("this folder is not there any more: {error}")))?;
        let mut sending = Sending::new(&folder);
        let (map, reduce) = self.functions(&mut sending)?;
        let combine = self.combine.as_deref().map(|command| sending.command(command)).transpose()?;
        self.files.iter().try_for_each(|file| sending.file(file))?;
        let mut variables = BTreeMap::new();
        for variable in &self.variables {
            let (name, value) = variable
                .split_once('=')
                .ok_or_else(|| Failure::Usage(format!("--set takes NAME=VALUE, not {variable}")))?;
            variables.insert(name.to_owned(), value.to_owned());
        }
        let files = sending.send(&Orders::new(client)).await?;
        Ok(Job {
            name: self.name.unwrap_or_default(),
            combine,
            reducers: self.reducers,
            files,
            variables,
            skips_max: self.skip_bad,
            attempt_ms_max: self.timeout.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            memory_bytes: self.memory,
            split_bytes: self.split,
            folder,
            ..Job::new(map, reduce, self.input, self.output)
        })
    }

    fn functions(&self, sending: &mut Sending) -> Result<(Map, Option<Reduce>), Failure> {
        let words: Vec<&str> = self.function.iter().map(String::as_str).collect();
        let sorted = self.reducers.map(|_| Reduce::Lines);
        match *words {
            ["wordcount"] => Ok((Map::Words, Some(Reduce::Count))),
            ["sort"] => Ok((Map::Lines, Some(Reduce::Lines))),
            ["index"] => Ok((Map::Index, Some(Reduce::Index))),
            ["grep", pattern] => Ok((Map::Grep(pattern.to_owned()), sorted)),
            ["grep"] => Err(Failure::Usage("grep needs a pattern".to_owned())),
            [] => {
                let map = self.map.as_deref().map(|command| sending.command(command)).transpose()?;
                let reduce = self.reduce.as_deref().map(|command| sending.command(command)).transpose()?;
                if map.is_none() && reduce.is_none() {
                    let why = "say what to do: wordcount, grep PATTERN, sort, index, or --map and --reduce";
                    return Err(Failure::Usage(why.to_owned()));
                }
                Ok((map.map_or(Map::Lines, Map::Program), reduce.map(Reduce::Program).or(sorted)))
            }
            [other, ..] => {
                let known = "wordcount, grep PATTERN, sort and index are known";
                Err(Failure::Usage(format!("{known}, not {other}")))
            }
        }
    }
}
