//! flotilla: one binary to run a cluster and to use it. `main` owns the command line's first level, the process's
//! environment, the runtime and the exit code; each command lives in its own module and gets what it needs handed
//! in.

mod admin;
mod arguments;
mod backup;
mod bench;
mod cause;
mod cert;
mod config;
mod credentials;
mod delay_notice;
mod descriptors;
mod dev;
mod doctor;
mod drain;
mod error;
mod escape;
mod exporting;
mod figures;
mod group;
mod holding;
#[cfg(test)]
mod hostile;
mod idle_nodes;
mod kv;
mod likeness;
mod logging;
mod manual;
mod mapreduce;
mod node_command;
mod output;
mod ownership;
mod peer_check;
mod program;
mod readiness;
mod ready;
mod registering;
mod reload;
mod restore;
mod running;
mod scheduling;
mod script_check;
mod secured;
mod server;
mod services;
mod shard;
mod signals;
mod space;
mod status;
mod streaming;
mod supervisor;
mod talking;
mod terminal;
mod token;
mod top;
mod upgrade;
mod vocabulary;
mod waiting;
mod whole_file;
mod work;
mod worker;

use crate::admin::AdminCommand;
use crate::credentials::{Said, Secret};
use crate::error::Error;
use crate::supervisor::Supervisor;
use anyhow::Context;
use clap::{CommandFactory, Parser, Subcommand};
use std::fmt::Display;
use std::future::Future;
use std::io::IsTerminal;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{self, ExitCode};
use std::time::Duration;

/// A binary that people run keeps every guarantee: build it with `-p flotilla`, apart from the simulator.
const _: () = assert!(!raftstore::mutation::COMPILED || cfg!(debug_assertions), "built with mutations");

/// What a shard that left or a log that was applied took goes back to the system: glibc's allocator keeps it. Tests
/// count allocations with one of their own.
#[cfg(not(test))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long tasks that outlive their command may take to notice; data is safe on disk by then.
const RUNTIME_STOP: Duration = Duration::from_secs(1);

/// A fault-tolerant, sharded key/value store that runs as one binary.
///
/// flotilla replicates keys over the nodes of a cluster with Raft: a write that was acknowledged is on the disks of
/// a majority, a read sees every write acknowledged before it, and the cluster goes on while a majority of its
/// nodes does.
#[derive(Debug, Parser)]
#[command(
    name = "flotilla",
    version,
    after_help = "Start here:
  flotilla dev                                    a cluster of three on this machine, until Ctrl-C
  flotilla kv put greeting hello                  in another terminal
  curl http://127.0.0.1:7101/v1/kv/greeting       the same key, without a client
  flotilla status                                 leaders, replicas that lag, disk and memory
  flotilla doctor                                 what is wrong, and what to do

Environment: FLOTILLA_LOG is --log, FLOTILLA_NODES is --nodes; `flotilla server --help` names the rest."
)]
struct Cli {
    /// What to log, on stderr: a level (off, error, warn, info, debug, trace), or levels by module as in
    /// warn,raftstore=debug; libraries stay quiet unless named [env: FLOTILLA_LOG] [default: info for nodes, warn for other commands]
    #[arg(long, global = true, value_name = "FILTER")]
    log: Option<String>,
    /// A file with the token to ask nodes with; FLOTILLA_TOKEN may hold the token itself [env: FLOTILLA_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Encrypt, and trust nodes whose certificates come from the authority in this file [env: FLOTILLA_CA_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Dev(dev::DevArgs),
    Server(server::ServerArgs),
    Cert(cert::CertArgs),
    Doctor(doctor::DoctorArgs),
    #[command(flatten)]
    Asking(Asking),
    Completions(manual::CompletionsArgs),
    Man(manual::ManArgs),
}

/// A command for a cluster that runs.
#[derive(Debug, Subcommand)]
enum Asking {
    Status(status::StatusArgs),
    Ready(ready::ReadyArgs),
    Top(top::TopArgs),
    Kv(kv::KvArgs),
    /// Look at shards and move them.
    Shard(AdminCommand<shard::Command>),
    /// Add groups and remove them.
    Group(AdminCommand<group::Command>),
    /// Create, limit and remove spaces: named sets of keys.
    Space(AdminCommand<space::Command>),
    /// Look at nodes, empty them and forget them.
    Node(AdminCommand<node_command::Command>),
    Upgrade(upgrade::UpgradeArgs),
    /// Make tokens, by which nodes know who asks, and revoke them.
    Token(AdminCommand<token::Command>),
    Audit(token::AuditArgs),
    Lock(holding::LockArgs),
    Elect(holding::ElectArgs),
    Run(registering::RunArgs),
    Pub(talking::PubArgs),
    Sub(talking::SubArgs),
    Work(work::WorkArgs),
    Worker(worker::WorkerArgs),
    #[command(name = "mapreduce")]
    MapReduce(mapreduce::MapReduceArgs),
    Schedule(scheduling::ScheduleArgs),
    Stream(streaming::StreamArgs),
    Backup(backup::BackupArgs),
    Restore(restore::RestoreArgs),
    Bench(bench::BenchArgs),
    #[command(flatten)]
    Service(services::ServiceArgs),
}

/// Variables whose names or values are not UTF-8 cannot be ours, except to be refused; those that every program reads are passed
/// over then. An empty one counts as unset.
fn environment() -> Result<Vec<(String, String)>, Error> {
    let mut ours = Vec::new();
    for (name, value) in std::env::vars_os() {
        let Ok(name) = name.into_string() else { continue };
        let is_standard = config::STANDARD_VARIABLES.contains(&&*name) && value.to_str().is_some();
        if (name.starts_with("FLOTILLA_") || is_standard) && !value.is_empty() {
            // The value may be a token, or a password in a setting.
            let value = value.into_string().map_err(|_| Error::Usage(format!("{name} is not UTF-8")))?;
            ours.push((name, value));
        }
    }
    Ok(ours)
}

fn main() -> ExitCode {
    let cli = vocabulary::parse(std::env::args_os().collect());
    match environment().and_then(|environment| dispatch(cli, environment)) {
        Ok(code) => code,
        Err(error) => complain(&error, error.exit_code()),
    }
}

/// Whether the log goes to a terminal that shows colours, and its user wants them.
fn in_colours() -> bool {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let has_colours = variable("TERM").is_some_and(|terminal| terminal != "dumb");
    std::io::stderr().is_terminal() && has_colours && variable("NO_COLOR").is_none()
}

fn dispatch(cli: Cli, environment: Vec<(String, String)>) -> Result<ExitCode, Error> {
    let variable =
        |name: &str| environment.iter().find(|(known, _)| known == name).map(|(_, value)| value.clone());
    let filter = cli.log.clone().or_else(|| variable("FLOTILLA_LOG")).unwrap_or_default();
    let (file, token) = (variable("FLOTILLA_TOKEN_FILE"), variable("FLOTILLA_TOKEN"));
    let client_flags = [
        ("--token-file", &cli.token_file, "access.first_token_file"),
        ("--ca-file", &cli.ca_file, "tls.authority"),
    ];
    let client_flags: Vec<String> = client_flags
        .iter()
        .filter(|(_, file, _)| file.is_some())
        .map(|(flag, _, field)| {
            format!("{flag} is for commands that ask a cluster, and a server ignores it: set {field}")
        })
        .collect();
    let token_file = cli.token_file.or_else(|| file.map(PathBuf::from));
    let ca_file = cli.ca_file.or_else(|| variable("FLOTILLA_CA_FILE").map(PathBuf::from));
    let said = Said { token_file, token: token.map(Secret), ca_file };
    match cli.command {
        // What a server logs is one of its settings.
        Command::Server(args) => serve(&args, cli.log, &client_flags, environment),
        Command::Dev(args) => {
            let log = logging::start(&filter, logging::DEV_FILTER, in_colours())?;
            running::close_files();
            args.check_ports()?;
            // Dropped last: nothing writes there any more once the runtime is gone.
            let mut place = None;
            match on_runtime(dev::run(args, &mut place, descriptors::raise(), log.tail()))? {
                // Nothing supervises it.
                Err(Error::Permanent(why)) => Err(Error::Failed(why)),
                ended => ended,
            }
        }
        Command::Doctor(args) => {
            logging::start(&filter, logging::COMMAND_FILTER, in_colours())?;
            credentials::take(said)?;
            examine(args, environment)
        }
        Command::Cert(args) => {
            logging::start(&filter, logging::COMMAND_FILTER, in_colours())?;
            cert::run(&args)
        }
        Command::Asking(asking) => {
            logging::start(&filter, logging::COMMAND_FILTER, in_colours())?;
            descriptors::raise();
            credentials::take(said)?;
            ask(asking, variable("FLOTILLA_NODES"))
        }
        Command::Completions(args) => manual::completions(&args, Cli::command()).map(|()| ExitCode::SUCCESS),
        Command::Man(args) => manual::pages(&args, Cli::command()).map(|()| ExitCode::SUCCESS),
    }
}

/// Looks at the cluster, or at this machine as a node with the same settings would.
fn examine(mut args: doctor::DoctorArgs, environment: Vec<(String, String)>) -> Result<ExitCode, Error> {
    let files = descriptors::raise();
    if !args.machine {
        let mut nodes = environment.into_iter().filter(|(name, _)| name == "FLOTILLA_NODES");
        args.nodes = args.nodes.or_else(|| nodes.next().map(|(_, nodes)| nodes));
        return on_runtime(doctor::of_cluster(args))?;
    }
    let layers = config::Layers { environment, flags: &args.set };
    let loaded = config::Unit::packaged().load(args.config.as_deref(), layers)?;
    on_runtime(doctor::of_machine(loaded, files, args.output))?
}

/// Asks `nodes` where the command line names none.
fn ask(asking: Asking, nodes: Option<String>) -> Result<ExitCode, Error> {
    match asking {
        Asking::Status(mut args) => {
            args.nodes = args.nodes.or(nodes);
            on_runtime(status::run(args))?
        }
        Asking::Ready(mut args) => {
            args.nodes = args.nodes.or(nodes);
            on_runtime(ready::run(args))?
        }
        Asking::Top(mut args) => {
            args.nodes = args.nodes.or(nodes);
            on_runtime(top::run(args))?
        }
        Asking::Kv(mut args) => {
            args.nodes = args.nodes.or(nodes);
            Ok(ended(on_runtime(kv::run(args))?))
        }
        Asking::Shard(asked) => Ok(ended(on_runtime(shard::run(asked.or_nodes(nodes)))?)),
        Asking::Group(asked) => Ok(ended(on_runtime(group::run(asked.or_nodes(nodes)))?)),
        Asking::Space(asked) => Ok(ended(on_runtime(space::run(asked.or_nodes(nodes)))?)),
        Asking::Node(asked) => Ok(ended(on_runtime(node_command::run(asked.or_nodes(nodes)))?)),
        Asking::Upgrade(mut args) => {
            args.admin.nodes = args.admin.nodes.or(nodes);
            Ok(ended(on_runtime(upgrade::run(args))?))
        }
        Asking::Token(asked) => Ok(ended(on_runtime(token::run(asked.or_nodes(nodes)))?)),
        Asking::Audit(mut args) => {
            args.admin.nodes = args.admin.nodes.or(nodes);
            Ok(ended(on_runtime(token::audit(args))?))
        }
        Asking::Lock(args) => Ok(on_runtime(holding::lock(args.or_nodes(nodes)))?.unwrap_or_else(unfinished)),
        Asking::Elect(args) => {
            Ok(on_runtime(holding::elect(args.or_nodes(nodes)))?.unwrap_or_else(unfinished))
        }
        Asking::Run(args) => {
            Ok(on_runtime(registering::run(args.or_nodes(nodes)))?.unwrap_or_else(unfinished))
        }
        Asking::Pub(mut args) => {
            args.nodes = args.nodes.or(nodes);
            Ok(ended(on_runtime(talking::publish(args))?))
        }
        Asking::Sub(mut args) => {
            args.nodes = args.nodes.or(nodes);
            Ok(ended(on_runtime(talking::subscribe(args))?))
        }
        Asking::Work(mut args) => {
            args.nodes = args.nodes.or(nodes);
            Ok(ended(on_runtime(work::run(args))?))
        }
        Asking::Worker(mut args) => {
            args.nodes = args.nodes.or(nodes);
            Ok(on_runtime(worker::run(args))?.unwrap_or_else(unfinished))
        }
        Asking::MapReduce(mut args) => {
            args.nodes = args.nodes.or(nodes);
            Ok(on_runtime(mapreduce::run(args))?.unwrap_or_else(unfinished))
        }
        Asking::Schedule(mut args) => {
            args.nodes = args.nodes.or(nodes);
            Ok(on_runtime(scheduling::run(args))?.unwrap_or_else(unfinished))
        }
        Asking::Stream(mut args) => {
            args.nodes = args.nodes.or(nodes);
            Ok(on_runtime(streaming::run(args))?.unwrap_or_else(unfinished))
        }
        Asking::Backup(mut args) => {
            args.nodes = args.nodes.or(nodes);
            backup::step_back();
            Ok(ended(on_threads(1, backup::run(args))?))
        }
        Asking::Restore(mut args) => {
            args.nodes = args.nodes.or(nodes);
            Ok(ended(on_runtime(restore::run(args))?))
        }
        Asking::Bench(mut args) => {
            args.nodes = args.nodes.or(nodes);
            Ok(ended(on_runtime(bench::run(args))?))
        }
        Asking::Service(mut args) => {
            args.nodes = args.nodes.or(nodes);
            Ok(ended(on_runtime(args.run())?))
        }
    }
}

/// Runs a node, whose settings may be said anew while it runs. `client_flags` are warnings about flags that it ignores.
fn serve(
    args: &server::ServerArgs,
    log: Option<String>,
    client_flags: &[String],
    environment: Vec<(String, String)>,
) -> Result<ExitCode, Error> {
    let Some(origin) = server::origin(args, log, environment)? else { return Ok(ExitCode::SUCCESS) };
    // Standard input is read to its end: another process finds no settings there, and would be another node.
    let can_begin_anew = origin.file.as_deref().is_none_or(|file| file.as_os_str() != "-");
    let (config, warnings) = origin.load()?;
    let log = logging::start(&config.log, logging::NODE_FILTER, in_colours())?;
    for warning in warnings.iter().chain(client_flags) {
        tracing::warn!("{warning}");
    }
    running::close_files();
    let tail = log.tail();
    let reload = reload::Reload::new(origin, config.clone(), log)?;
    let supervisor = Supervisor::new(std::env::var_os("NOTIFY_SOCKET"));
    let threads = config.worker_threads;
    match on_threads(threads, server::serve(config, reload, descriptors::raise(), tail, supervisor))? {
        Err(Error::Full(why) | Error::Outdated(why)) if can_begin_anew => Err(begin_anew(&why)),
        ended => ended,
    }
}

/// Has the same program take this process's place, with the same arguments and environment; returns only where that
/// fails. `why` is for that case.
fn begin_anew(why: &str) -> Error {
    let program = std::env::current_exe().ok().filter(|program| program.exists());
    let mut command = process::Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    let error = command.args(arguments).exec();
    Error::Failed(format!("{why}; nor can it start again by itself: {error}"))
}

/// The exit code of a command that failed, and a word about it.
fn refused(failure: kv::Failure) -> ExitCode {
    complain(&failure, failure.exit_code())
}

/// The exit code of a program that did not run to its end, and a word about it.
fn unfinished(why: program::Unfinished) -> ExitCode {
    complain(&why, why.exit_code())
}

/// The exit code of a command that ended, and a word where it ended badly.
fn ended(result: Result<(), kv::Failure>) -> ExitCode {
    match result {
        Ok(()) | Err(kv::Failure::ClosedPipe) => ExitCode::SUCCESS,
        Err(failure) => refused(failure),
    }
}

/// Runs `command` to its end on as many threads as there are processors.
fn on_runtime<T>(command: impl Future<Output = T>) -> Result<T, Error> {
    on_threads(0, command)
}

/// Runs `command` to its end on so many threads, 0 being one for each processor; what it left running is dropped after
/// [`RUNTIME_STOP`].
fn on_threads<T>(threads: usize, command: impl Future<Output = T>) -> Result<T, Error> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if threads > 0 {
        builder.worker_threads(threads);
    }
    let runtime = builder
        .enable_all()
        .build()
        .context("cannot start the runtime")
        .map_err(|error| Error::Failed(format!("{error:#}")))?;
    let result = runtime.block_on(command);
    runtime.shutdown_timeout(RUNTIME_STOP);
    Ok(result)
}

/// One line on stderr. Where even that is closed, the exit code alone has to say it.
fn complain(error: &dyn Display, code: ExitCode) -> ExitCode {
    match output::write_stderr(&format!("flotilla: {error}\n")) {
        Ok(()) | Err(_) => code,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Work is done on as many threads as were asked for.
    #[test]
    fn threads_are_as_many_as_said() {
        let count = async || tokio::runtime::Handle::current().metrics().num_workers();
        for threads in [1, 3] {
            assert_eq!(on_threads(threads, count()).expect("a runtime"), threads);
        }
    }

    /// The command line's definition contradicts itself nowhere.
    #[test]
    fn command_line_is_well_formed() {
        Cli::command().debug_assert();
    }
}
