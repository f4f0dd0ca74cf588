//! `flotilla inspect`: shows a stopped node's replicas, shards and keys as `flotilla recover` would take them.

use crate::commands::kv::single::{append_formatted_record, record_json};
use crate::commands::offline::{OfflineArgs, OfflineReport, data_directory_parser, to_failure};
use bytes::Bytes;
use common::sort::SortIndirect;
use flotilla_backup::find_space_id;
use kvserver::offline::{StoppedCluster, ValueVerificationMode};
use proto::{DEFAULT_SPACE, SpaceId};
use serde_json::json;
use service_cli::Failure;
use service_cli::output::{OutputFormat, write_bytes, write_line, write_value};
use std::ffi::OsString;
use std::path::PathBuf;

/// How many keys are printed at once.
const PAGE_RECORDS: usize = 64;

/// Show what a stopped node's data directory holds, without changing it.
///
/// Without a subcommand it prints the node's identity, replicas, shards and spaces. The keys include the node's last writes, which
/// their clients may not have seen acknowledged.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 done, 1 failed, or the key's shard is not there, 2 wrong command line, 3 no such key."
)]
#[command(after_long_help = "Example:\n  flotilla inspect /var/lib/flotilla/data")]
pub(crate) struct InspectArgs {
    /// The node's data directory
    #[arg(value_parser = data_directory_parser())]
    directory: PathBuf,
    /// The space of the keys
    #[arg(long, global = true, value_name = "NAME", default_value = DEFAULT_SPACE)]
    space: String,
    #[command(flatten)]
    offline: OfflineArgs,
    #[command(subcommand)]
    command: Option<InspectCommand>,
}

#[derive(Debug, clap::Subcommand)]
enum InspectCommand {
    /// Print a key's value
    #[command(visible_alias = "show")]
    #[command(after_long_help = "Example:\n  flotilla inspect /var/lib/flotilla/data get greeting")]
    Get {
        /// The key
        key: OsString,
    },
    /// List keys in order, with their values
    #[command(visible_alias = "scan")]
    #[command(
        after_long_help = "Example:\n  flotilla inspect /var/lib/flotilla/data list --prefix users/ --keys-only"
    )]
    List {
        /// Only keys that begin with this
        #[arg(long)]
        prefix: Option<OsString>,
        /// Leave out the values
        #[arg(long)]
        keys_only: bool,
    },
}

/// Runs the command, by default with its scratch copy in the folder `temporary`.
pub(crate) async fn run(args: InspectArgs, temporary: PathBuf) -> Result<(), Failure> {
    let InspectArgs { directory, space, offline, command } = args;
    let (output, values) = (
        offline.output,
        if command.is_some() { ValueVerificationMode::WhenRead } else { ValueVerificationMode::All },
    );
    let inspect = async |cluster: StoppedCluster| {
        let Some(command) = command else {
            let report = OfflineReport::new(&cluster);
            return Ok(output.write_text_or_json(&report, json!(report))?);
        };
        cluster.problems.iter().for_each(|problem| tracing::warn!("{problem}"));
        let id = find_space_id(&cluster.spaces(), &space).map(SpaceId);
        let id =
            id.ok_or_else(|| Failure::Failed(format!("the directory knows no space of this name: {space}")))?;
        match command {
            InspectCommand::Get { key } => print_value(&cluster, id, key.as_encoded_bytes(), output).await,
            InspectCommand::List { prefix, keys_only } => {
                print_keys(&cluster, id, prefix.unwrap_or_default().as_encoded_bytes(), keys_only, output)
                    .await
            }
        }
    };
    offline.with_cluster(&[directory], &temporary, values, inspect).await
}

async fn print_value(
    cluster: &StoppedCluster,
    space: SpaceId,
    key: &[u8],
    output: OutputFormat,
) -> Result<(), Failure> {
    let shard = cluster.shard_of(key);
    let source = cluster.shards[shard.0 as usize];
    let source =
        source.ok_or_else(|| Failure::Failed(format!("the directory lacks the key's shard, {shard}")))?;
    let group = cluster.load_group(source.group).await.map_err(to_failure)?;
    let found = group.get(space, key).ok_or(Failure::NotFound)?;
    let (value, version, revision) = (&found.value().map_err(to_failure)?, found.version, found.revision);
    match output {
        OutputFormat::Text => Ok(write_value(value)?),
        OutputFormat::Json => Ok(write_line(&record_json(key, value, version, revision).to_string())?),
    }
}

/// Holds all groups at once, as their node did.
async fn print_keys(
    cluster: &StoppedCluster,
    space: SpaceId,
    prefix: &[u8],
    keys_only: bool,
    output: OutputFormat,
) -> Result<(), Failure> {
    let missing = cluster.shards_where(|source| source.is_none());
    if !missing.is_empty() {
        tracing::warn!("the directory lacks shards {missing}, so their keys are not listed");
    }
    let mut groups = Vec::new();
    for group in cluster.groups.keys() {
        groups.push(cluster.load_group(*group).await.map_err(to_failure)?);
    }
    let mut records = Vec::from_iter(groups.iter().flat_map(|group| group.keys(space, prefix)));
    records.sort_indirect_by_key(|record| record.key);
    for page in records.chunks(PAGE_RECORDS) {
        let mut lines = Vec::new();
        for found in page {
            let (key, version, revision) = (Bytes::copy_from_slice(found.key), found.version, found.revision);
            let value = if keys_only { Bytes::new() } else { found.value().map_err(to_failure)? };
            append_formatted_record(
                output,
                &client::Record { key, value, version, revision },
                keys_only,
                &mut lines,
            );
        }
        write_bytes(&lines)?;
        tokio::task::yield_now().await;
    }
    Ok(())
}
