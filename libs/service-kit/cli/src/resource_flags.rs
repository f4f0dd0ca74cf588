//! The flags that all verbs of a resource share.

use crate::arguments::parse_duration;
use crate::failure::Failure;
use crate::nodes::NodesFlag;
use crate::output::OutputFormat;
use client::Client;
use std::time::Duration;

/// `--nodes`, `--timeout` and `--output`, before or after the verb. Flatten it into arguments that have their own doc comment.
#[derive(Debug, clap::Args)]
pub struct ResourceFlags {
    #[command(flatten)]
    nodes: NodesFlag,
    /// Timeout for one request, including retries
    #[arg(long, global = true, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    timeout: Duration,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    pub output: OutputFormat,
}

impl ResourceFlags {
    /// Connects a client whose deadline is `--timeout`.
    pub async fn connect(&self) -> Result<Client, Failure> {
        self.nodes.connect_with_timeout(self.timeout).await
    }
}
