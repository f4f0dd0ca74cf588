//! `flotilla redis`.

use crate::import::{self, RedisImportArgs};
use service_cli::{CliCommand, CommandHelpGroup, Failure};

/// Move data from Redis to the cluster's Redis endpoint.
#[derive(Debug, clap::Args)]
struct RedisArgs {
    #[command(subcommand)]
    verb: RedisVerb,
}

#[derive(Debug, clap::Subcommand)]
enum RedisVerb {
    Import(RedisImportArgs),
}

pub(crate) fn command() -> CliCommand {
    CliCommand::new(
        "redis",
        CommandHelpGroup::Services,
        "Import the data of a running Redis",
        async |args: RedisArgs| {
            let RedisVerb::Import(args) = args.verb;
            common::task::spawn_blocking(move || import::run(&args)).await.map_err(Failure::from_error)?
        },
    )
}
