//! The commands `flotilla lab` and `flotilla check`: which subcommands exist, and which function runs each.

use crate::cap::{self, CapArgs};
use crate::check;
use crate::exercises::{self, ExerciseArgs};
use crate::learn::{self, LearnArgs};
use crate::output_flags::OutputFlags;
use crate::terminal::{self, DemonstrationArgs, ReplayArgs};
use clap::{Args, Subcommand};
use service_cli::{CliCommand, CommandHelpGroup, Failure, GlobalFlagsAndEnv};
use std::process::ExitCode;

pub(crate) fn commands() -> Vec<CliCommand> {
    let summary = "Step through Raft, gossip and more, and test your own programs";
    vec![CliCommand::new_standalone("lab", CommandHelpGroup::GettingStarted, summary, run), check::command()]
}

/// Explore distributed systems: step through seeded demonstrations, and test your own programs. Without a command, list them.
#[derive(Args)]
struct LabArgs {
    #[command(subcommand)]
    command: Option<LabCommand>,
}

/// The first line of a variant's comment is its line in the list.
#[derive(Subcommand)]
enum LabCommand {
    #[command(flatten)]
    Demonstration(DemonstrationArgs),
    /// List the demonstrations
    #[command(after_long_help = "Example:\n  flotilla lab list")]
    List(OutputFlags),
    /// Partition your `flotilla dev`, and see whether it gives up consistency or availability
    Cap(CapArgs),
    /// Print a page to learn from, or their index
    Learn(LearnArgs),
    /// Check your solution to a page's exercise, or list the exercises
    Exercise(ExerciseArgs),
    /// Print a node in Python from which to start your own
    #[command(after_long_help = "Example:\n  flotilla lab starter")]
    Starter,
    /// Step through a timeline that was saved as JSON
    #[command(after_long_help = "Example:\n  flotilla lab replay timeline.json --step 7")]
    Replay(ReplayArgs),
    /// Test your own program, in any language, under seeded faults
    Test(lab_workbench::TestArgs),
}

/// Runs outside of any runtime, as demonstrations must. An async command calls `service_cli::block_on`.
fn run(args: LabArgs, invocation: GlobalFlagsAndEnv) -> Result<ExitCode, Failure> {
    let list =
        |output| terminal::print_list(&LabCommand::augment_subcommands(clap::Command::new("lab")), output);
    match args.command {
        None => list(OutputFlags::default()),
        Some(LabCommand::List(output)) => list(output),
        Some(LabCommand::Demonstration(args)) => terminal::run_demonstration(args),
        Some(LabCommand::Cap(args)) => cap::run(args, &invocation),
        Some(LabCommand::Learn(args)) => learn::run(args),
        Some(LabCommand::Exercise(args)) => exercises::run(&args, &invocation),
        Some(LabCommand::Starter) => exercises::print_starter(),
        Some(LabCommand::Replay(args)) => terminal::replay(&args),
        Some(LabCommand::Test(args)) => service_cli::block_on(2, lab_workbench::run(args))?,
    }
}
