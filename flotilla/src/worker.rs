//! `flotilla worker`: this machine does work for the cluster. Which kinds of it there are is said here, once for all workers.

use crate::arguments::{NO_ANSWER_ADVICE, nodes_help, parse_time};
use crate::program::Unfinished;
use crate::signals::Signals;
use crate::{credentials, kv};
use clap::Args;
use client::{Client, Code, Error};
use service_host::{Failure, found_space};
use service_work::{Environment, Hand, Program, SPACE, Worker, WorkerConfig};
use std::path::{self, Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long one question to the cluster may take: a node may be starting.
const CALL_TIME: Duration = Duration::from_secs(30);

/// The pause before a cluster that does not answer is asked again.
const PAUSE: Duration = Duration::from_millis(500);

/// How often it is said that the cluster is waited for.
const NOTICE_PACE: Duration = Duration::from_secs(60);

/// What workers can do that are all on this machine.
pub(crate) fn hands() -> Vec<Arc<dyn Hand>> {
    hands_at(service_mapreduce::LOOPBACK)
}

/// What workers can do of which others fetch at `lend` what was mapped here.
fn hands_at(lend: &str) -> Vec<Arc<dyn Hand>> {
    let own: [Arc<dyn Hand>; 2] = [Arc::new(Program), Arc::new(service_stream::Streaming)];
    own.into_iter().chain(service_mapreduce::hands(lend)).collect()
}

const HELP: &str = "A worker runs the programs that people hand in, as the user who started it: start it where that is wanted. Whoever may hand
in programs reads and changes what that user can. Programs get the worker's --nodes and --ca-file as FLOTILLA_NODES and
FLOTILLA_CA_FILE, but not its token: --env FLOTILLA_TOKEN_FILE=/a/file gives them one.

It waits for the cluster as long as no node answers, also at its start.

SIGTERM, SIGINT and SIGHUP have it take no further tasks. Those that have not ended after --drain are told to by SIGTERM, with all
that they have started, killed a second later, and left to other workers. A second signal ends the worker at once.";

/// Do work for the cluster on this machine: programs and jobs that people hand in.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct WorkerArgs {
    /// Its name, by which tasks may ask for it: no other worker should have it [default: this machine's name and the process's id]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// How many tasks it does at the same time [default: one for each processor]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    slots: Option<u16>,
    /// Where it makes a folder of its own for what tasks write, which it removes when it ends
    #[arg(long, value_name = "FOLDER", default_value = ".")]
    folder: PathBuf,
    /// Where workers on other machines fetch what this one has mapped of a MapReduce job, as 10.0.0.7:7500; port 0 is any
    #[arg(long, value_name = "HOST:PORT", default_value = service_mapreduce::LOOPBACK)]
    lend: String,
    /// How long tasks may go on once the worker is told to end
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_time)]
    drain: Duration,
    /// A variable that programs find in their environment, besides the worker's own; NAME alone hands on what the worker has there.
    /// May be given several times
    #[arg(long = "env", value_name = "NAME=VALUE", value_parser = parse_variable)]
    environment: Vec<(String, Option<String>)>,
    #[arg(long, value_name = "URL,URL", help = nodes_help())]
    pub(crate) nodes: Option<String>,
}

impl WorkerArgs {
    async fn work(self, stopping: impl Future<Output = ()>) -> Result<(), Unfinished> {
        let mut stopping = pin!(stopping);
        let cluster = kv::config(self.nodes.as_deref(), CALL_TIME)?;
        let environment =
            program_environment(self.nodes.as_deref(), credentials::ca_file(), &self.environment).map_err(
                |error| Unfinished { code: 1, why: format!("cannot make a file's path absolute: {error}") },
            )?;
        let name = self.name.unwrap_or_else(service_recipes::whoami);
        let slots = self.slots.map_or_else(processors, usize::from);
        let config = WorkerConfig { name, slots, folder: self.folder };
        let failed = |error: Failure| Unfinished { code: 1, why: error.to_string() };
        // Looked at first: to wait for the cluster would not mend it.
        config.check().map_err(failed)?;
        let client = tokio::select! {
            client = reach(&cluster) => client?,
            () = &mut stopping => return Ok(()),
        };
        tracing::info!(name = config.name, slots, folder = %config.folder.display(), "worker begins");
        let worker = Worker::new(&client, config, hands_at(&self.lend));
        worker.drain(self.drain).environment(environment).run(stopping).await.map_err(failed)
    }
}

/// What lets programs reach the cluster as the worker does, overridden by the `--env` variables. Paths become absolute, because programs
/// start in another directory.
fn program_environment(
    nodes: Option<&str>,
    ca_file: Option<&Path>,
    variables: &[(String, Option<String>)],
) -> std::io::Result<Environment> {
    let mut environment = Environment::default();
    for (name, _) in variables.iter().filter(|(_, value)| value.is_none()) {
        environment.share(name);
    }
    if let Some(nodes) = nodes {
        environment.set("FLOTILLA_NODES", nodes);
    }
    if let Some(file) = ca_file {
        environment.set("FLOTILLA_CA_FILE", path::absolute(file)?);
    }
    for (name, value) in variables {
        match (name.as_str(), value) {
            ("FLOTILLA_CA_FILE" | "FLOTILLA_TOKEN_FILE", Some(file)) if !file.is_empty() => {
                environment.set(name, path::absolute(file)?);
            }
            (_, Some(value)) => environment.set(name, value),
            (_, None) => {}
        }
    }
    Ok(environment)
}

/// The way into the cluster, once that answers: a machine may start its worker before its node.
async fn reach(cluster: &client::Config) -> Result<Client, Unfinished> {
    let mut told: Option<Instant> = None;
    loop {
        let why = match connect(cluster).await {
            Err(Error::Unavailable { last: why, .. }) => why,
            // A node answers whose cluster has no leader yet to make the space of tasks.
            Err(Error::Rejected { code: Code::UnknownSpace, message: why }) => why,
            connected => return connected.map_err(|error| kv::Failure::from(error).into()),
        };
        if told.is_none_or(|told| told.elapsed() >= NOTICE_PACE) {
            tracing::warn!("worker waits for the cluster: {why}; {NO_ANSWER_ADVICE}");
            told = Some(Instant::now());
        }
        sleep(PAUSE).await;
    }
}

async fn connect(cluster: &client::Config) -> Result<Client, Error> {
    let client = Client::builder().config(cluster.clone()).connect().await?;
    found_space(&client, SPACE).await?;
    Ok(client)
}

/// A variable, with its value where one is said.
fn parse_variable(text: &str) -> Result<(String, Option<String>), String> {
    let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
    match (name, value) {
        ("", _) => Err("a variable has a name".to_owned()),
        ("FLOTILLA_TOKEN", Some(_)) => {
            Err("other users read command lines: put the token into a file, and say FLOTILLA_TOKEN_FILE=FILE"
                .to_owned())
        }
        _ => Ok((name.to_owned(), value.map(str::to_owned))),
    }
}

fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

pub(crate) async fn run(args: WorkerArgs) -> Result<ExitCode, Unfinished> {
    let mut signals = Signals::catch()?;
    let (tell, told) = tokio::sync::oneshot::channel::<()>();
    let stopping = async {
        // An error would say that nobody can tell any more.
        drop(told.await);
    };
    let mut work = pin!(args.work(stopping));
    let signal = tokio::select! {
        ended = &mut work => return ended.map(|()| ExitCode::SUCCESS),
        signal = signals.recv() => signal,
    };
    tracing::info!(%signal, "worker ends");
    drop(tell);
    tokio::select! {
        ended = &mut work => ended.map(|()| ExitCode::SUCCESS),
        order = signals.recv_order() => Ok(order.exit_code()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Programs get the worker's nodes and authority with absolute paths, no token unless `--env` gives one, and `--env` has the last word.
    #[test]
    fn programs_get_the_connection_settings() {
        let path = |name| std::env::current_dir().unwrap().join(name);
        let actual = |variables: &[&str]| {
            let variables: Vec<_> = variables.iter().map(|text| parse_variable(text).unwrap()).collect();
            program_environment(Some("db1:7101"), Some(Path::new("ca.pem")), &variables).unwrap()
        };
        let mut expected = Environment::default();
        expected.set("FLOTILLA_NODES", "db1:7101");
        expected.set("FLOTILLA_CA_FILE", path("ca.pem"));
        assert_eq!(actual(&["FLOTILLA_CA_FILE"]), expected);
        expected.set("FLOTILLA_TOKEN_FILE", path("token"));
        expected.set("FLOTILLA_CA_FILE", "");
        assert_eq!(actual(&["FLOTILLA_TOKEN_FILE=token", "FLOTILLA_CA_FILE="]), expected);
    }

    /// Programs are given variables by name and value, and a token by its file alone.
    #[test]
    fn variables_are_read() {
        let parsed = |text| parse_variable(text).ok();
        assert_eq!(parsed("A=b=c"), Some(("A".to_owned(), Some("b=c".to_owned()))));
        assert_eq!(parsed("FLOTILLA_TOKEN"), Some(("FLOTILLA_TOKEN".to_owned(), None)));
        assert!(parsed("=b").is_none() && parsed("FLOTILLA_TOKEN=fl_a_0").is_none());
    }
}
