//! `flotilla schedule`: work at its time.

use crate::arguments::{nodes_help, parse_time};
use crate::escape;
use crate::kv;
use crate::output::{write_bytes, write_text};
use crate::program::Unfinished;
use clap::{ArgGroup, Args, Subcommand};
use client::{Client, Error};
use service_scheduler::{
    Message, Missed, Overlap, Program, Request, Schedule, Schedules, Target, When, outcome, what, when,
};
use service_work::{Orders, Sent};
use std::fmt::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// How long one question to the cluster may take.
const CALL_TIME: Duration = Duration::from_secs(30);

/// Have work done at its time.
#[derive(Debug, Args)]
pub(crate) struct ScheduleArgs {
    #[arg(long, global = true, value_name = "URL,URL", help = nodes_help())]
    pub(crate) nodes: Option<String>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Make a schedule, or change it
    Add(Box<AddArgs>),
    /// List the schedules; `flotilla schedule` alone does the same
    List,
    /// Print the next times, and what happens where clocks are changed
    Next {
        #[command(flatten)]
        of: Named,
        /// How many times
        #[arg(long, default_value_t = 5)]
        count: usize,
    },
    /// Print how runs ended, the latest first
    History(Named),
    /// Print what a run has said
    Log(RunOf),
    /// Have a run begin now, and print its name
    Run(Named),
    /// Call off runs that have not ended
    Cancel(RunOf),
    /// Let times pass without a run
    Pause(Named),
    /// Go on after a pause; what passed is not made up for
    Resume(Named),
    /// Remove a schedule with all that is known of it
    Remove(Named),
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

const ADD_HELP: &str = "A program that is named by a path, as ./backup.sh, goes along where there is such a file here: workers need not have it.

Where clocks go forward, a time of day that is left out is made up for at the end of the gap; where they go back, one that comes
twice counts once. What has a * or a step in its seconds, minutes or hours goes by the hours that pass.";

#[derive(Debug, Args)]
#[command(after_help = ADD_HELP)]
#[command(group(ArgGroup::new("when").required(true).args(["cron", "every", "at", "after"])))]
#[command(group(ArgGroup::new("what").required(true).args(["url", "topic", "mapreduce", "command"])))]
struct AddArgs {
    /// Its name: letters, digits, -, _ and .
    name: String,
    /// When it is due: minute, hour, day, month and weekday, with seconds first where there are six; or @daily and the like
    #[arg(long, value_name = "EXPRESSION")]
    cron: Option<String>,
    /// The time zone that is meant
    #[arg(long, value_name = "ZONE", default_value = "UTC", requires = "cron")]
    zone: String,
    /// Again and again after so long: 30s, 5m
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    every: Option<Duration>,
    /// Once, at a moment like 2026-12-24T18:00:00+01:00
    #[arg(long, value_name = "MOMENT")]
    at: Option<String>,
    /// Whenever a run of that schedule has ended well
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// Ask there by HTTP instead of running a program
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Publish a message on that topic instead of running a program
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Have workers do the MapReduce job that a file describes as JSON
    #[arg(long, value_name = "FILE")]
    mapreduce: Option<PathBuf>,
    /// What is sent there; a request with a body is a POST
    #[arg(long, value_name = "TEXT", conflicts_with = "command")]
    body: Option<String>,
    /// A file that lies beside the program; may be given several times
    #[arg(long = "send", value_name = "FILE", requires = "command")]
    files: Vec<PathBuf>,
    /// The one worker that may run the program
    #[arg(long, value_name = "WORKER", requires = "command")]
    on: Option<String>,
    /// What happens where it is due and the run before has not ended
    #[arg(long, value_name = "allow|skip|replace|queue", default_value = "skip", value_parser = parse_overlap)]
    overlap: Overlap,
    /// What makes up for times at which the cluster was down: one run, a run for each, or nothing
    #[arg(long, value_name = "once|all|skip", default_value = "once", value_parser = parse_missed)]
    missed: Missed,
    /// How often a run that has failed is tried again
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    retries: u32,
    /// How long one try may take
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    time_limit: Option<Duration>,
    /// How long after its time a run may end, all tries included
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    deadline: Option<Duration>,
    /// Where to post word of a run that has failed
    #[arg(long, value_name = "URL")]
    failure_url: Option<String>,
    /// The topic on which to publish word of a run that has failed
    #[arg(long, value_name = "TOPIC", conflicts_with = "failure_url")]
    failure_topic: Option<String>,
    /// How many ended runs are remembered
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    keep: u32,
    /// The program and its arguments, which a worker runs
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

fn parse_overlap(text: &str) -> Result<Overlap, String> {
    match text {
        "allow" => Ok(Overlap::Allow),
        "skip" => Ok(Overlap::Skip),
        "replace" => Ok(Overlap::Replace),
        "queue" => Ok(Overlap::Queue),
        _ => Err("expected allow, skip, replace or queue".to_owned()),
    }
}

fn parse_missed(text: &str) -> Result<Missed, String> {
    match text {
        "once" => Ok(Missed::Once),
        "all" => Ok(Missed::All),
        "skip" => Ok(Missed::Skip),
        _ => Err("expected once, all or skip".to_owned()),
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Why nothing was done, for people.
struct Refusal(String);

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self(match error {
            // All that can be missing here.
            Error::NotFound => "there is no such schedule".to_owned(),
            error => escape::line(error.to_string()),
        })
    }
}

impl AddArgs {
    fn when(&self) -> When {
        match (&self.cron, self.every, &self.at, &self.after) {
            (Some(cron), ..) => When::Cron { cron: cron.clone(), zone: self.zone.clone() },
            (_, Some(every), ..) => When::Every { every_ms: ms(every) },
            (_, _, Some(at), _) => When::At { at: at.clone() },
            (_, _, _, after) => When::After { after: after.clone().unwrap_or_default() },
        }
    }

    async fn target(&self, orders: &Orders) -> Result<Target, Refusal> {
        if let Some(url) = &self.url {
            return Ok(Target::Request(Request {
                url: url.clone(),
                body: self.body.clone(),
                ..Request::default()
            }));
        }
        if let Some(topic) = &self.topic {
            return Ok(Target::Message(Message { topic: topic.clone(), payload: self.body.clone() }));
        }
        if let Some(file) = &self.mapreduce {
            let read = std::fs::read(file).map_err(|error| error.to_string());
            let job = read.and_then(|text| serde_json::from_slice(&text).map_err(|error| error.to_string()));
            let job = job.map_err(|why| Refusal(format!("{}: {why}", file.display())))?;
            return Ok(Target::MapReduce(Box::new(job)));
        }
        let mut command = self.command.clone();
        let mut files = self.files.clone();
        if let Some(program) = command.first_mut()
            && program.contains('/')
            && Path::new(&*program).is_file()
        {
            let path = PathBuf::from(&*program);
            // It lies in the folder in which it begins.
            if let Some(name) = path.file_name().filter(|_| !path.is_absolute()) {
                *program = format!("./{}", name.to_string_lossy());
                files.push(path);
            }
        }
        let mut sent = Vec::new();
        for file in files {
            sent.push(send(orders, &file).await?);
        }
        Ok(Target::Program(Program { command, files: sent, on: self.on.clone(), ..Program::default() }))
    }

    async fn add(&self, client: &Client, schedules: &Schedules) -> Result<String, Refusal> {
        let on_failure = match (&self.failure_url, &self.failure_topic) {
            (Some(url), _) => Some(Target::Request(Request { url: url.clone(), ..Request::default() })),
            (_, Some(topic)) => Some(Target::Message(Message { topic: topic.clone(), payload: None })),
            _ => None,
        };
        let schedule = Schedule {
            overlap: self.overlap,
            missed: self.missed,
            retries: self.retries,
            time_max_ms: self.time_limit.map(ms),
            deadline_ms: self.deadline.map(ms),
            on_failure,
            keep: self.keep,
            ..Schedule::new(self.when(), self.target(&Orders::new(client)).await?)
        };
        schedules.put(&self.name, &schedule).await?;
        next(schedules, &self.name, 1).await
    }
}

async fn send(orders: &Orders, file: &Path) -> Result<Sent, Refusal> {
    let bytes =
        std::fs::read(file).map_err(|error| Refusal(format!("cannot read {}: {error}", file.display())))?;
    let mode = std::fs::metadata(file).map_or(0, |known| known.permissions().mode());
    let name = file.file_name().ok_or_else(|| Refusal("a file needs a name".to_owned()))?.to_string_lossy();
    Ok(orders.send(&name, bytes.into(), mode & 0o111 != 0).await?)
}

async fn next(schedules: &Schedules, name: &str, count: usize) -> Result<String, Refusal> {
    let known = schedules.get(name).await?.ok_or(Error::NotFound)?;
    let preview = known.preview(schedules.now_ms().await?, count);
    let mut text = String::new();
    for time in preview.times {
        writeln!(text, "{time}").expect("text can be written to a string");
    }
    if count > 1 {
        for change in preview.clock_changes {
            let times =
                if change.times.is_empty() { "no run around it".to_owned() } else { change.times.join(", ") };
            writeln!(text, "clocks change on {}: {times}", change.when)
                .expect("text can be written to a string");
        }
    }
    Ok(text)
}

async fn list(schedules: &Schedules) -> Result<String, Refusal> {
    let mut text = String::new();
    for known in schedules.all().await? {
        let state = if known.state.is_paused { "  paused" } else { "" };
        let (when, what) = (when(&known.schedule.when), what(&known.schedule.target));
        let line = escape::line(format!("{}  {when}  {what}{state}", known.name));
        writeln!(text, "{line}").expect("text can be written to a string");
    }
    Ok(text)
}

async fn history(schedules: &Schedules, name: &str) -> Result<String, Refusal> {
    let mut text = String::new();
    let known = schedules.get(name).await?.ok_or(Error::NotFound)?;
    for run in known.state.runs {
        let word = if run.is_waiting { "waits" } else { "runs" };
        writeln!(text, "{}  {word}", run.id).expect("text can be written to a string");
    }
    for ended in schedules.ended(name).await? {
        writeln!(text, "{}  {}", ended.id, escape::line(outcome(&ended)))
            .expect("text can be written to a string");
    }
    Ok(text)
}

async fn log(schedules: &Schedules, name: &str, run: Option<String>) -> Result<String, Refusal> {
    let run = match run {
        Some(run) => run,
        None => {
            let going = schedules.get(name).await?.ok_or(Error::NotFound)?.state.runs.pop().map(|run| run.id);
            let ended = schedules.ended(name).await?.into_iter().next().map(|ended| ended.id);
            going.or(ended).unwrap_or_default()
        }
    };
    let lines = schedules.log(name, &run).await?;
    Ok(lines.into_iter().map(|line| line.text + "\n").collect())
}

/// What a command prints.
async fn answer(client: &Client, command: Command) -> Result<String, Refusal> {
    let schedules = Schedules::new(client);
    Ok(match command {
        Command::Add(args) => args.add(client, &schedules).await?,
        Command::List => list(&schedules).await?,
        Command::Next { of: Named { name }, count } => next(&schedules, &name, count).await?,
        Command::History(Named { name }) => history(&schedules, &name).await?,
        Command::Log(RunOf { name, run }) => log(&schedules, &name, run).await?,
        Command::Run(Named { name }) => schedules.run(&name).await? + "\n",
        Command::Cancel(RunOf { name, run }) => {
            schedules.cancel(&name, run.as_deref()).await?;
            String::new()
        }
        Command::Pause(Named { name }) => {
            schedules.pause(&name, true).await?;
            String::new()
        }
        Command::Resume(Named { name }) => {
            schedules.pause(&name, false).await?;
            String::new()
        }
        Command::Remove(Named { name }) => {
            schedules.remove(&name).await?;
            String::new()
        }
    })
}

pub(crate) async fn run(args: ScheduleArgs) -> Result<ExitCode, Unfinished> {
    let client = kv::connect(args.nodes.as_deref(), CALL_TIME).await?;
    let is_program_output = matches!(args.command, Some(Command::Log(_)));
    let answered = answer(&client, args.command.unwrap_or(Command::List)).await;
    let text = answered.map_err(|Refusal(why)| Unfinished { code: 1, why })?;
    let written = if is_program_output { write_bytes(text.as_bytes()) } else { write_text(&text) };
    match written.map_err(kv::Failure::from) {
        Ok(()) | Err(kv::Failure::ClosedPipe) => Ok(ExitCode::SUCCESS),
        Err(failure) => Err(failure.into()),
    }
}
