//! What `flotilla recover` and `flotilla inspect` share: opening the directories of stopped nodes, and reporting on them.

mod report;

pub(crate) use report::OfflineReport;

use crate::commands::backup_error::into_failure;
use clap::builder::{PathBufValueParser, TypedValueParser};
use flotilla_backup::{OfflineOptions, open_stopped_cluster};
use kvserver::offline::{OfflineError, StoppedCluster, ValueVerificationMode};
use proto::{GroupId, SpaceId, is_space_name};
use raftstore::SledDisk;
use service_cli::Failure;
use service_cli::arguments::parse_group;
use service_cli::output::OutputFormat;
use service_cli::signals::ShutdownSignalReceiver;
use std::path::{Path, PathBuf};

/// The flags of both commands.
#[derive(Debug, clap::Args)]
pub(crate) struct OfflineArgs {
    /// A folder with room for a temporary copy of the directories' `tables` [default: beside a backup, else $TMPDIR]
    #[arg(long, value_name = "FOLDER", global = true)]
    scratch: Option<PathBuf>,
    /// The name of a space that the report lists as unnamed; may be repeated
    #[arg(long, value_name = "ID=NAME", global = true, value_parser = parse_space_name)]
    space_name: Vec<(SpaceId, String)>,
    /// Read only this data group, such as one that is given up
    #[arg(long, value_name = "GROUP", global = true, value_parser = parse_group)]
    group: Option<u64>,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
}

impl OfflineArgs {
    /// Runs `work` on what `directories` hold. The scratch copy is removed afterwards, also after a signal.
    pub(crate) async fn with_cluster(
        &self,
        directories: &[PathBuf],
        default_scratch: &Path,
        values: ValueVerificationMode,
        work: impl AsyncFnOnce(StoppedCluster) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut signals = ShutdownSignalReceiver::install_handlers()?;
        let options = OfflineOptions {
            directories,
            scratch: self.scratch.as_deref().unwrap_or(default_scratch),
            space_names: &self.space_name,
            group: self.group.map(GroupId),
            values,
        };
        let working = async {
            let (_scratch, cluster) = open_stopped_cluster(options).await.map_err(into_failure)?;
            work(cluster).await
        };
        tokio::select! {
            done = working => done,
            signal = signals.recv() => Err(Failure::Interrupted(signal, format!("ended by {signal}, nothing was written"))),
        }
    }
}

/// Parses a data directory, or the volume in which the package and the image keep it as `data`.
pub(crate) fn data_directory_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|named: PathBuf| {
        let inner = named.join("data");
        if !SledDisk::was_used(&named) && SledDisk::was_used(&inner) { inner } else { named }
    })
}

pub(crate) fn to_failure(error: OfflineError) -> Failure {
    Failure::Failed(error.to_string())
}

fn parse_space_name(text: &str) -> Result<(SpaceId, String), &'static str> {
    let (id, name) = text
        .split_once('=')
        .filter(|(_, name)| is_space_name(name))
        .ok_or("expected ID=NAME, as in 3=billing")?;
    Ok((
        SpaceId(id.parse().ok().filter(|id| *id > 0).ok_or("a space's id is a number from 1")?),
        name.to_owned(),
    ))
}
