//! What `flotilla recover` and `flotilla inspect` share: opening the directories of stopped nodes, and reporting on them.

mod report;

pub(crate) use report::OfflineReport;

use clap::builder::{PathBufValueParser, TypedValueParser};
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
        let parent = self.scratch.as_deref().unwrap_or(default_scratch);
        check_outside(parent, directories)?;
        let scratch =
            tempfile::Builder::new().prefix(".flotilla-scratch.").suffix(".partial").tempdir_in(parent);
        let scratch = scratch.map_err(|error| Failure::on_path("make a folder in", parent, error))?;
        let opening = StoppedCluster::open(
            directories,
            scratch.path(),
            &self.space_name,
            self.group.map(GroupId),
            values,
        );
        tokio::select! {
            done = async { work(opening.await.map_err(to_failure)?).await } => done,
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

/// Refuses a `folder` for output that is within one of the data `directories`.
pub(crate) fn check_outside(folder: &Path, directories: &[PathBuf]) -> Result<(), Failure> {
    let resolved = folder.canonicalize().map_err(|error| Failure::on_path("write in", folder, error))?;
    match directories
        .iter()
        .find(|directory| directory.canonicalize().is_ok_and(|it| resolved.starts_with(it)))
    {
        None => Ok(()),
        Some(directory) => Err(Failure::Usage(format!(
            "this command writes nothing into a data directory: choose a place outside {}",
            directory.display()
        ))),
    }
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
