//! The earlier backup on which a new one builds, so that it holds only what has changed.

use super::manifest::{Backup, CHAIN_MAX, Since};
use super::verify;
use service_cli::Failure;
use service_cli::arguments::folder_of;
use std::path::{Path, PathBuf};

/// See the [module](self).
pub(super) struct Base {
    /// It and all on which it builds, the latest first.
    chain: Vec<Backup>,
    /// Whether it was chosen for being the latest: where it is of no use, a whole backup is as good.
    is_latest: bool,
}

impl Base {
    /// The backup that somebody has named.
    ///
    /// # Errors
    /// Where it, or one on which it builds, is missing.
    pub(super) fn named(folder: &Path) -> Result<Self, Failure> {
        Ok(Self { chain: Backup::open(folder)?.with_earlier()?, is_latest: false })
    }

    pub(super) fn latest(chain: Vec<Backup>) -> Self {
        Self { chain, is_latest: true }
    }

    pub(super) fn chain(&self) -> &[Backup] {
        &self.chain
    }

    /// The same, where a backup of a cluster with so many shards can build on it.
    ///
    /// # Errors
    /// Why it cannot, unless a whole one is as good.
    pub(super) fn fit_for(self, shards: u32) -> Result<Option<Self>, Failure> {
        let folder = self.chain[0].folder.display();
        let why = match &self.chain[0].manifest {
            last if last.shards != shards => format!("{folder} is of a cluster with other shards"),
            _ if self.chain.len() >= CHAIN_MAX => {
                format!("{CHAIN_MAX} backups build on each other up to {folder}")
            }
            _ => return Ok(Some(self)),
        };
        if !self.is_latest {
            return Err(Failure::Usage(format!("{why}: make a whole one")));
        }
        say_why_whole(&why);
        Ok(None)
    }

    /// Gives it up after a backup that builds on it has failed, where one of its files is damaged and a whole backup is as good.
    ///
    /// # Errors
    /// The failure, where a whole one would not help, or somebody has named this one.
    pub(super) async fn give_up(self, failure: Failure) -> Result<(), Failure> {
        match verify(&self.chain).await {
            Err(damage) if self.is_latest => {
                say_why_whole(&damage);
                Ok(())
            }
            _ => Err(failure),
        }
    }

    /// How a backup at `place` names it.
    ///
    /// # Errors
    /// Where it is not found any more.
    pub(super) fn since(&self, place: &Path) -> Result<Since, Failure> {
        let last = &self.chain[0];
        Ok(Since { id: last.manifest.id.clone(), folder: way(place, &last.folder)? })
    }
}

/// Says why a backup does not build on the latest one.
pub(super) fn say_why_whole(why: &dyn std::fmt::Display) {
    tracing::warn!("a whole backup is made: {why}");
}

/// Where `folder` is, from the folder in which `place` is: by its name alone where both are in one, so that they can be moved
/// together.
fn way(place: &Path, folder: &Path) -> Result<PathBuf, Failure> {
    let whole = |path: &Path| path.canonicalize().map_err(|error| Failure::on_path("find", path, error));
    let folder = whole(folder)?;
    let name = folder
        .file_name()
        .filter(|_| whole(folder_of(place)).is_ok_and(|here| folder.parent() == Some(here.as_path())));
    Ok(name.map_or_else(|| folder.clone(), PathBuf::from))
}
