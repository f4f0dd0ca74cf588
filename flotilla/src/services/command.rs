//! `flotilla <name> …`: the commands that services bring, between those of the binary itself.

use super::all;
use crate::arguments::{nodes_help, parse_time};
use crate::kv::{self, Failure};
use crate::terminal::{print_data, say};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, Subcommand};
use std::sync::Arc;
use std::time::Duration;

const EXIT_CODES: &str =
    "Exit codes: 0 done, 1 the service or the cluster refused, with the reason, 2 wrong command line.";

/// What was asked of a service.
#[derive(Debug)]
pub(crate) struct ServiceArgs {
    /// The service's name.
    service: String,
    pub(crate) nodes: Option<String>,
    timeout: Duration,
    words: Vec<String>,
}

/// The services that have a command, by name. `work` has its own command line in [`crate::work`].
fn commands() -> impl Iterator<Item = (&'static str, service_host::Command)> {
    let generic = all().into_iter().filter(|service| service.name() != service_work::SPACE);
    generic.filter_map(|service| Some((service.name(), service.command()?)))
}

impl ServiceArgs {
    /// Has the service do what was asked, and prints what it says.
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (_, command) = commands().find(|(name, _)| *name == self.service).expect("clap knows no other");
        let tell = Arc::new(|line: &str| {
            if let Err(error) = say(&format!("{line}\n")) {
                tracing::debug!(%error, "nobody reads what this command says");
            }
        });
        let print = if self.prints_data() { print_data } else { say };
        let said = match command.run_alone(&self.words, tell) {
            Some(said) => said.await,
            None => command.run(kv::connect(self.nodes.as_deref(), self.timeout).await?, self.words).await,
        };
        let said = said.map_err(|error| Failure::Failed(error.to_string()))?;
        Ok(print(&said)?)
    }

    /// Whether the command prints a stored document, which a file or pipe must receive exactly.
    fn prints_data(&self) -> bool {
        let mut words = self.words.iter().map(String::as_str).filter(|word| !word.starts_with("--"));
        self.service == "balancer" && words.next().is_none()
    }
}

impl Subcommand for ServiceArgs {
    fn augment_subcommands(top: Command) -> Command {
        commands().fold(top, |top, (name, command)| {
            let nodes = Arg::new("nodes").long("nodes").value_name("URL,URL").help(nodes_help());
            let timeout = Arg::new("timeout").long("timeout").value_name("TIME").default_value("10s");
            let timeout = timeout.value_parser(parse_time).help("How long it may take, retries included");
            let words = Arg::new("words").num_args(0..).action(ArgAction::Append).value_name("WORD");
            let words = words.help("What the service is told; -- goes before words that begin with a dash");
            let service = Command::new(name).about(command.about()).after_help(EXIT_CODES);
            let options = command.options().iter().map(|option| {
                let arg = Arg::new(option.name).long(option.name).action(ArgAction::Append);
                arg.value_name(option.value).help(option.about)
            });
            top.subcommand(service.args([nodes, timeout, words]).args(options))
        })
    }

    fn augment_subcommands_for_update(top: Command) -> Command {
        Self::augment_subcommands(top)
    }

    fn has_subcommand(name: &str) -> bool {
        commands().any(|(known, _)| known == name)
    }
}

impl FromArgMatches for ServiceArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let (service, matches) =
            matches.subcommand().ok_or_else(|| clap::Error::new(ErrorKind::MissingSubcommand))?;
        let (_, command) = commands().find(|(name, _)| *name == service).expect("clap knows no other");
        let options = command.options().iter().flat_map(|option| {
            let values = matches.get_many::<String>(option.name).unwrap_or_default();
            values.map(|value| format!("--{}={value}", option.name))
        });
        let words = matches.get_many("words").unwrap_or_default().cloned();
        Ok(Self {
            service: service.to_owned(),
            nodes: matches.get_one("nodes").cloned(),
            timeout: matches.get_one("timeout").copied().expect("it has a default"),
            words: options.chain(words).collect(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Flags are taken wherever they stand, and never for what the service is told.
    #[test]
    fn flags_are_no_words() {
        let command = ServiceArgs::augment_subcommands(Command::new("flotilla"));
        let line = ["flotilla", "sample", "a", "--nodes", "x:1", "notice", "--", "-1"];
        let matches = command.try_get_matches_from(line).expect("a good command line");
        let args = ServiceArgs::from_arg_matches(&matches).expect("a service");
        assert_eq!((args.service.as_str(), args.nodes.as_deref()), ("sample", Some("x:1")));
        assert_eq!(args.words, ["a", "notice", "-1"]);
    }
}
