//! The registry's commands: `flotilla run` registers a program, and `flotilla registry` lists the instances.

mod owner_file;
mod run;
mod script_check;

use crate::SPACE;
use crate::instance::Instance;
use crate::registry::Registry;
use crate::snapshot::InstanceWithHealth;
use client::Client;
use service_cli::program::EXIT_CLUSTER;
use service_cli::{CliCommand, CommandHelpGroup};
use service_host::{Command, Failure};
use std::fmt::Write as _;

pub(crate) fn cli_commands() -> Vec<CliCommand> {
    let run = async |args| {
        run::run_registered_program(args).await.map_err(|failure| failure.or_exit_code(EXIT_CLUSTER))
    };
    vec![
        CliCommand::new("run", CommandHelpGroup::Services, "Run a server and register it", run),
        list_command().into_cli(SPACE),
    ]
}

pub(crate) fn list_command() -> Command {
    Command::new("List the registered instances, all or those of a service", list_instances)
}

/// `flotilla registry`, and `flotilla registry web`.
async fn list_instances(client: Client, words: Vec<String>) -> Result<String, Failure> {
    let registry = Registry::new(client.space(SPACE));
    let mut found = Vec::new();
    match words.as_slice() {
        [] => found = registry.snapshot().await?.programs,
        services => {
            for service in services {
                found.extend(registry.programs(service).await?);
            }
        }
    }
    let mut text = String::new();
    for InstanceWithHealth { instance: Instance { service, instance, registration, .. }, health, .. } in found
    {
        let mut words: Vec<&str> = registration.tags.iter().map(String::as_str).collect();
        let health = health.to_string();
        words.extend(Some(&*health).filter(|health| *health != "passing"));
        let line = format!("{service}  {instance}  {}  {}", registration.endpoint(), words.join(","));
        writeln!(text, "{}", escape_controls(line.trim_end())).expect("text can be written to a string");
    }
    Ok(text)
}

/// Names registered through Consul's API may contain control characters.
fn escape_controls(text: &str) -> String {
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    text.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Listings escape control characters, so a registration cannot inject lines or terminal commands.
    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape_controls("wéb\n\x1b[2J\u{9b}"), r"wéb\n\u{1b}[2J\u{9b}");
    }
}
