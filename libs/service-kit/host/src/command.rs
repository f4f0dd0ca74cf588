//! The simple form of a service's command: `flotilla <name> WORD…`, which takes words and returns text. It uses the cluster from
//! outside, as any program does. A command with flags and subcommands of its own is a [`CliCommand`].

use crate::error::Failure;
use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches};
use client::{Client, Error};
use futures_util::future::BoxFuture;
use reqwest::Method;
use serde_json::Value;
use service_cli::arguments::parse_duration;
use service_cli::terminal::{print_data, print_text};
use service_cli::{CliCommand, CommandHelpGroup, NodesFlag, RouteCall, block_on};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

type Run = dyn Fn(Client, Vec<String>) -> BoxFuture<'static, Result<String, Failure>> + Send + Sync;

/// Prints a line immediately, for long-running commands.
pub type LinePrinter = Arc<dyn Fn(&str) + Send + Sync>;

type RunAlone = fn(&[String], LinePrinter) -> Option<BoxFuture<'static, Result<String, Failure>>>;

/// A service's command that takes words and returns text.
pub struct Command {
    about: &'static str,
    options: Vec<CommandOption>,
    run: Box<Run>,
    alone: RunAlone,
    prints_data: fn(&[String]) -> bool,
    is_hidden: bool,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 done, 1 the service or the cluster refused, with the reason, 2 wrong command line."
)]
struct WordCommandArgs {
    #[command(flatten)]
    nodes: NodesFlag,
    /// Timeout for one request, including retries
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    timeout: Duration,
    /// The action and its arguments; put -- before any that begin with a dash
    #[arg(value_name = "WORD")]
    words: Vec<String>,
}

/// A command-specific option, which may be repeated.
#[derive(Clone, Copy, Debug)]
pub struct CommandOption {
    /// The long name, without dashes.
    pub name: &'static str,
    /// The value's placeholder.
    pub value: &'static str,
    /// The help text.
    pub about: &'static str,
}

impl Command {
    /// A command whose help is `about`; `flotilla --help` lists it with the first line. `run` gets a client and the words after the
    /// service's name, and returns the text to print.
    pub fn new<F, R>(about: &'static str, run: F) -> Self
    where
        F: Fn(Client, Vec<String>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<String, Failure>> + Send + 'static,
    {
        let run: Box<Run> = Box::new(move |client, words| Box::pin(run(client, words)));
        Self { about, options: Vec::new(), run, alone: |_, _| None, prints_data: |_| false, is_hidden: false }
    }

    /// Adds the option `--name VALUE`, passed as the word `--name=VALUE` before all others.
    #[must_use]
    pub fn option(mut self, name: &'static str, value: &'static str, about: &'static str) -> Self {
        self.options.push(CommandOption { name, value, about });
        self
    }

    /// Lets `run` handle words without a cluster; it returns `None` if they need one.
    #[must_use]
    pub fn alone(self, run: RunAlone) -> Self {
        Self { alone: run, ..self }
    }

    /// For the words that `is_data` accepts, the command prints a stored document, which a file or pipe receives exactly.
    #[must_use]
    pub fn with_data_output(self, is_data: fn(&[String]) -> bool) -> Self {
        Self { prints_data: is_data, ..self }
    }

    /// Leaves the command out of `flotilla --help`.
    #[must_use]
    pub fn hidden(self) -> Self {
        Self { is_hidden: true, ..self }
    }

    /// The help text.
    pub fn about(&self) -> &'static str {
        self.about
    }

    /// Its own options.
    pub fn options(&self) -> &[CommandOption] {
        &self.options
    }

    /// Runs the command without a cluster; `None` if these words need one.
    pub fn run_alone(
        &self,
        words: &[String],
        printer: LinePrinter,
    ) -> Option<BoxFuture<'static, Result<String, Failure>>> {
        (self.alone)(words, printer)
    }

    /// Runs the command and returns the text to print.
    ///
    /// # Errors
    /// The service's error, for display.
    pub async fn run(&self, client: Client, words: Vec<String>) -> Result<String, Failure> {
        (self.run)(client, words).await
    }

    /// The subcommand `flotilla <name>`, in the group of services.
    pub fn into_cli(self, name: &'static str) -> CliCommand {
        let options = self.options.iter().map(|CommandOption { name, value, about }| {
            Arg::new(name).long(name).action(ArgAction::Append).value_name(value).help(about)
        });
        let definition = WordCommandArgs::augment_args(clap::Command::new(name))
            .about(self.about)
            .args(options)
            .hide(self.is_hidden);
        let summary = self.about.lines().next().unwrap_or_default();
        CliCommand::with_definition(definition, CommandHelpGroup::Services, summary, move |matches, _| {
            block_on(0, self.run_and_print(self.parse_args(&matches)))?.map(|()| ExitCode::SUCCESS)
        })
    }

    /// The arguments, with this command's options as the first words.
    fn parse_args(&self, matches: &ArgMatches) -> WordCommandArgs {
        let args = WordCommandArgs::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
        let options = self.options.iter().flat_map(|option| {
            let values = matches.get_many::<String>(option.name).unwrap_or_default();
            values.map(|value| format!("--{}={value}", option.name))
        });
        WordCommandArgs { words: options.chain(args.words).collect(), ..args }
    }

    async fn run_and_print(&self, args: WordCommandArgs) -> Result<(), service_cli::Failure> {
        let print_line = Arc::new(|line: &str| {
            if let Err(error) = print_text(&format!("{line}\n")) {
                tracing::debug!(%error, "a line of output is lost");
            }
        });
        let print = if (self.prints_data)(&args.words) { print_data } else { print_text };
        let text = match self.run_alone(&args.words, print_line) {
            Some(text) => text.await,
            None => self.run(args.nodes.connect_with_timeout(args.timeout).await?, args.words).await,
        };
        print(&text.map_err(|error| service_cli::Failure::Failed(error.to_string()))?)
    }
}

/// Sends a change with a JSON `body` to a service's route, as [`RouteCall::send`] does, for a [`Command`]. `path` follows
/// `/v1/<service>`.
///
/// # Errors
/// The client's error if no node serves; otherwise a boxed [`service_cli::Failure`].
pub async fn send_change(
    client: &Client,
    (method, service, path): (Method, &str, &str),
    body: Vec<u8>,
    if_unknown: &str,
) -> Result<Value, Failure> {
    let call = RouteCall::new(method, format!("/v1/{service}{path}")).with_body(body);
    Ok(call.if_unknown(if_unknown).send_change(client).await??)
}

/// Asks a node to create a service's space, which external clients may not do.
///
/// # Errors
/// If no node runs the service, or none is reachable.
pub async fn ensure_service_space(client: &Client, service: &str) -> Result<(), Error> {
    client.get_from_any_node(&format!("/v1/{service}")).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Flags are accepted anywhere on the line and are never words; the command's own options come first.
    #[test]
    fn flags_are_no_words() {
        let command = || Command::new("", async |_, _| Ok(String::new())).option("host", "NAME", "");
        let line = ["sample", "a", "--nodes", "x:1", "notice", "--host", "h", "--", "-1"];
        let args = command().parse_args(&command().into_cli("sample").definition.get_matches_from(line));
        assert_eq!(args.nodes.explicit_list(), Some("x:1"));
        assert_eq!(args.words, ["--host=h", "a", "notice", "-1"]);
    }
}
