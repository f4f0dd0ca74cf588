//! The top-level command line, and `flotilla --help`, which lists the commands by group.

use clap::{Args, Command};
use service_cli::{CliCommand, GlobalFlagsAndEnv};

const ABOUT: &str = "A fault-tolerant, sharded key/value store that runs as one binary";

const DETAILS: &str = "flotilla replicates keys over the nodes of a cluster with Raft: a write that was acknowledged is on the disks of
a majority, a read sees every write acknowledged before it, and the cluster stays available while a majority of the replicas is up.";

const FIRST_STEPS: &str = "Start here:
  flotilla dev                                    a cluster of three on this machine, until Ctrl-C
  flotilla kv put greeting hello                  in another terminal
  curl http://127.0.0.1:7101/v1/kv/greeting       the same key, without a client
  flotilla status                                 leaders, replicas that lag, disk and memory
  flotilla doctor                                 what is wrong, and what to do

`flotilla help COMMAND` explains a command.
Environment: FLOTILLA_LOG is --log, FLOTILLA_NODES is --nodes; `flotilla server --help` names the rest.";

/// The whole command line.
pub(crate) fn root_command(commands: &[CliCommand]) -> Command {
    // clap can list subcommands only under one heading.
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n{}\nOptions:\n{{options}}{{after-help}}",
        format_command_list(commands)
    );
    GlobalFlagsAndEnv::augment_args(Command::new("flotilla"))
        .version(concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")"))
        .about(ABOUT)
        .long_about(format!("{ABOUT}.\n\n{DETAILS}"))
        .after_help(FIRST_STEPS)
        .help_template(template)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(commands.iter().map(|command| copy_exit_codes_help(command.definition.clone())))
}

/// Repeats a command's list of exit codes in the help of its subcommands, unless they have their own.
fn copy_exit_codes_help(command: Command) -> Command {
    let codes = command.get_after_help().filter(|help| help.to_string().starts_with("Exit codes:")).cloned();
    command.mut_subcommands(|subcommand| match &codes {
        Some(codes) if subcommand.get_after_help().is_none() => {
            copy_exit_codes_help(subcommand.after_help(codes.clone()))
        }
        _ => subcommand,
    })
}

/// A line for each command that is not hidden, under its group's heading.
fn format_command_list(commands: &[CliCommand]) -> String {
    let mut shown: Vec<_> = commands.iter().filter(|command| !command.definition.is_hide_set()).collect();
    shown.sort_by_key(|command| command.group);
    let width = shown.iter().map(|command| command.definition.get_name().len()).max().unwrap_or_default();
    let mut text = String::new();
    for group in shown.chunk_by(|one, next| one.group == next.group) {
        text += &format!("\n{}:\n", group[0].group.heading());
        for command in group {
            text += &format!("  {:width$}  {}\n", command.definition.get_name(), command.summary);
        }
    }
    text
}
