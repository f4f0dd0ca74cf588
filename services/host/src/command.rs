//! A service's command of the binary: `flotilla <name> …`, which asks the cluster from outside as any program does.

use crate::error::Failure;
use client::{Client, Error};
use futures_util::future::BoxFuture;
use std::sync::Arc;

type Run = dyn Fn(Client, Vec<String>) -> BoxFuture<'static, Result<String, Failure>> + Send + Sync;

/// Prints a line at once, for commands that go on.
pub type Tell = Arc<dyn Fn(&str) + Send + Sync>;

type RunAlone = fn(&[String], Tell) -> Option<BoxFuture<'static, Result<String, Failure>>>;

/// See the module.
pub struct Command {
    about: &'static str,
    options: Vec<CommandOption>,
    run: Box<Run>,
    alone: RunAlone,
}

/// An option of a command's own, which may be given several times.
#[derive(Clone, Copy, Debug)]
pub struct CommandOption {
    /// What follows the two dashes.
    pub name: &'static str,
    /// What its value is called.
    pub value: &'static str,
    /// What `--help` says of it.
    pub about: &'static str,
}

impl Command {
    /// A command that `--help` describes by `about`. It is given a client of the cluster and the words of the command line
    /// after the service's name; what it returns is printed.
    pub fn new<F, R>(about: &'static str, run: F) -> Self
    where
        F: Fn(Client, Vec<String>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<String, Failure>> + Send + 'static,
    {
        let run: Box<Run> = Box::new(move |client, words| Box::pin(run(client, words)));
        Self { about, options: Vec::new(), run, alone: |_, _| None }
    }

    /// Takes `--name VALUE` as well: it is the word `--name=VALUE` before all others.
    #[must_use]
    pub fn option(mut self, name: &'static str, value: &'static str, about: &'static str) -> Self {
        self.options.push(CommandOption { name, value, about });
        self
    }

    /// Does without a cluster what `run` takes on; `None` says that it needs one.
    #[must_use]
    pub fn alone(self, run: RunAlone) -> Self {
        Self { alone: run, ..self }
    }

    /// What `--help` says of it.
    pub fn about(&self) -> &'static str {
        self.about
    }

    /// Its own options.
    pub fn options(&self) -> &[CommandOption] {
        &self.options
    }

    /// What it does without a cluster; `None` where it needs one for these words.
    pub fn run_alone(
        &self,
        words: &[String],
        tell: Tell,
    ) -> Option<BoxFuture<'static, Result<String, Failure>>> {
        (self.alone)(words, tell)
    }

    /// What it prints.
    ///
    /// # Errors
    /// The service's own, for people.
    pub async fn run(&self, client: Client, words: Vec<String>) -> Result<String, Failure> {
        (self.run)(client, words).await
    }
}

/// Has a node create the space of a service's keys, as it does when its service is first asked: programs outside may not.
///
/// # Errors
/// Where no node runs the service, or none can be reached.
pub async fn found_space(client: &Client, service: &str) -> Result<(), Error> {
    client.look_anywhere(&format!("/v1/{service}")).await.map(drop)
}
