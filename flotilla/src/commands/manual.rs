//! Generates shell completions and man pages from the command line's definition.

use clap::Command;
use clap_complete::Shell;
use service_cli::Failure;
use service_cli::terminal::print_text;
use std::path::PathBuf;

/// Print a shell completion script.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flotilla completions bash > /usr/share/bash-completion/completions/flotilla
  source <(flotilla completions bash)             in this shell alone

Exit codes: 0 done, 2 wrong command line.")]
pub(crate) struct CompletionsArgs {
    /// The shell.
    #[arg(value_enum)]
    shell: Shell,
}

/// Write a man page for each command.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  mkdir -p ~/.local/share/man/man1 && flotilla man ~/.local/share/man/man1
  man flotilla-kv-put

Exit codes: 0 done, 1 a file cannot be written, 2 wrong command line.")]
pub(crate) struct ManArgs {
    /// The output directory, which must exist.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

/// Prints the completions of `command`.
pub(crate) fn print_completions(args: &CompletionsArgs, mut command: Command) -> Result<(), Failure> {
    let name = command.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, name, &mut script);
    print_text(&String::from_utf8_lossy(&script))
}

/// Writes the pages of `command` and all below it.
pub(crate) fn write_man_pages(args: &ManArgs, command: Command) -> Result<(), Failure> {
    let directory = &args.directory;
    let refuse = |why| Failure::Failed(format!("cannot write the manual to {}: {why}", directory.display()));
    clap_mangen::generate_to(command, directory).map_err(refuse)
}
