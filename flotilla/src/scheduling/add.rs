//! `flotilla schedule add`: from the command line to one schedule.

use super::options::{RunOptions, ms, parse_missed, parse_overlap};
use super::reply::{Refusal, note};
use super::{files, report, target};
use crate::arguments::parse_time;
use clap::{ArgGroup, Args};
use client::Client;
use service_scheduler::{
    ApplyOutcome, Message, Missed, Overlap, Program, Request, Schedule, Schedules, Target, When,
};
use service_work::Orders;
use std::path::PathBuf;
use std::time::Duration;

const ADD_HELP: &str = "A program that is named by a path, as ./backup.sh, goes along where there is such a file here: workers need not have it.
The program starts in the current directory on a worker that has that directory.

Where clocks go forward, a time of day that is left out is made up for at the end of the gap; where they go back, one that comes
twice counts once. What has a * or a step in its seconds, minutes or hours goes by the hours that pass.";

#[derive(Debug, Args)]
#[command(after_help = ADD_HELP)]
#[command(group(ArgGroup::new("when").required(true).args(["cron", "every", "at", "after"])))]
#[command(group(ArgGroup::new("what").required(true).args(["url", "topic", "mapreduce", "command"])))]
pub(super) struct AddArgs {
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
    /// The working directory of the program or job [default: the current one]
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["url", "topic"])]
    directory: Option<PathBuf>,
    /// The one worker that may run the program
    #[arg(long, value_name = "WORKER", requires = "command")]
    on: Option<String>,
    /// What happens where it is due and the run before has not ended
    #[arg(long, value_name = "allow|skip|replace|queue", default_value = "skip", value_parser = parse_overlap)]
    overlap: Overlap,
    /// What makes up for times at which the cluster was down: one run, a run for each, or nothing
    #[arg(long, value_name = "once|all|skip", default_value = "once", value_parser = parse_missed)]
    missed: Missed,
    #[command(flatten)]
    options: RunOptions,
    /// The program and its arguments, or one quoted command line for /bin/sh; a worker runs it
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl AddArgs {
    pub(super) async fn add(&self, client: &Client) -> Result<(), Refusal> {
        let (schedules, name) = (Schedules::new(client), &self.name);
        let schedule = self.options.applied_to(Schedule {
            overlap: self.overlap,
            missed: self.missed,
            ..Schedule::new(self.when(), self.target(&Orders::new(client)).await?)
        });
        match schedules.apply(name, &schedule).await? {
            ApplyOutcome::Unchanged => note(&format!("the schedule {name} exists and is unchanged"))?,
            ApplyOutcome::Changed => note(&format!("the schedule {name} existed and was changed"))?,
            _ => {}
        }
        report::next(&schedules, name, 1).await?;
        report::missing_worker(client, &schedule.target).await
    }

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
        let directory = files::directory(self.directory.as_deref())?;
        if !directory.is_dir() {
            note(&format!(
                "warning: this machine has no directory {}; the worker must have it",
                directory.display()
            ))?;
        }
        if let Some(file) = &self.mapreduce {
            return Ok(Target::MapReduce(Box::new(target::job(orders, file, &directory).await?)));
        }
        let program = target::program(orders, &self.command, &self.files, &directory).await?;
        Ok(Target::Program(Program { on: self.on.clone(), ..program }))
    }
}
