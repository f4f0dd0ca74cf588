//! `flotilla redis import`: reads a running Redis with `SCAN` and `DUMP`, and writes to the cluster's Redis port.

mod connection;
mod error;
mod redis_url;
mod resp;
mod source;
mod target;

use connection::RedisServer;
use serde_json::json;
use service_cli::arguments::parse_wait;
use service_cli::output::{OutputFormat, write_stderr};
use service_cli::{Failure, credentials};
use service_keyspace::DATABASES;
use source::ImportSource;
use std::path::PathBuf;
use std::time::Duration;
use target::ImportTarget;

/// Copy the keys of a running Redis or Valkey, with their TTLs, and its functions.
///
/// The source is only read. Each key is copied as it was at one moment, but later changes are not: stop the writers first.
/// The source's password comes from its URL or from REDISCLI_AUTH. The target gets the token.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  flotilla redis import redis://old.internal:6379 --to redis://127.0.0.1:6379
  flotilla redis import rediss://old.internal --to rediss://n1.internal --db 2 --match 'session:*' --replace")]
pub(crate) struct RedisImportArgs {
    /// The source: redis://HOST:PORT, or rediss://HOST:PORT for TLS
    #[arg(value_name = "URL")]
    source: String,
    /// A node's Redis endpoint
    #[arg(long, value_name = "URL")]
    to: String,
    /// Copy only these databases [default: all]
    #[arg(long, value_name = "NUMBER", value_delimiter = ',')]
    db: Vec<u16>,
    /// Copy only the keys that match this pattern of SCAN
    #[arg(long = "match", value_name = "PATTERN", default_value = "*")]
    pattern: String,
    /// Write to databases that have keys, and replace the keys and functions that the source has too
    #[arg(long)]
    replace: bool,
    /// The certificate of the source's CA [default: this machine's]
    #[arg(long, value_name = "FILE")]
    source_ca_file: Option<PathBuf>,
    /// How long to wait for a reply, and to retry after the target has failed
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_wait)]
    timeout: Duration,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(crate) fn run(args: &RedisImportArgs) -> Result<(), Failure> {
    let password = std::env::var("REDISCLI_AUTH").ok();
    let source =
        RedisServer::new("source", &args.source, password.as_deref(), args.source_ca_file.as_deref())?;
    let token = credentials::token_for_endpoint(&args.to, "rediss");
    let target = RedisServer::new("target", &args.to, token, credentials::ca_file())?;
    let (mut source, mut target) =
        (ImportSource::connect(source, args.timeout)?, ImportTarget::connect(target, args.timeout)?);
    let before = source.describe()?;
    let databases = if args.db.is_empty() { &before.databases } else { &args.db };
    for &db in databases {
        if db >= DATABASES {
            return Err(Failure::Failed(format!("the target has no database {db}; choose others with --db")));
        } else if !args.replace && target.has_keys(db)? {
            return Err(Failure::Failed(format!(
                "the target's database {db} has keys; add --replace to write to it"
            )));
        }
    }
    copy_all(args, databases, &mut source, &mut target).map_err(|failure| {
        Failure::Failed(format!("{failure}; the import is incomplete: repeat it with --replace"))
    })?;
    let has_changed = source.describe()?.write_marker != before.write_marker;
    if has_changed {
        write_stderr(
            "the source has changed or was saved during the import, so the copy may lack recent writes\n",
        )?;
    }
    if before.is_cluster_node {
        write_stderr(
            "the source is one node of a Redis Cluster: import its other primaries with --replace\n",
        )?;
    }
    let ImportTarget { keys, libraries, refused, .. } = target;
    args.output.write_text_or_json(
        format!("keys: {keys}, function libraries: {libraries}, refused: {refused}"),
        json!({"keys": keys, "libraries": libraries, "refused": refused, "source_changed": has_changed}),
    )?;
    if refused == 0 { Ok(()) } else { Err(Failure::Failed("not everything was copied; see above".into())) }
}

fn copy_all(
    args: &RedisImportArgs,
    databases: &[u16],
    source: &mut ImportSource,
    target: &mut ImportTarget,
) -> Result<(), Failure> {
    for &db in databases {
        target.select(db)?;
        let evicted = target.evicted_keys()?;
        source.dump_keys(db, &args.pattern, |key| target.write(key))?;
        target.flush()?;
        if target.evicted_keys()? != evicted {
            write_stderr(&format!(
                "the target has evicted keys meanwhile, so database {db} may lack some that were copied: compare DBSIZE, and raise its quota\n"
            ))?;
        }
    }
    source.libraries()?.iter().try_for_each(|(name, code)| target.load_library(name, code, args.replace))
}
