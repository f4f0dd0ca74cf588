//! A folder of restore points as a recorder sees it: what to build on, and where the next point goes.
//!
//! Two recorders may share a folder. Each builds on its own last point, and numbers the next above all that it finds.

use super::catalog::{PointCatalog, index_of};
use super::compaction::PointCompaction;
use super::compaction_plan::{CHAIN_TARGET, choose_merge};
use super::rewrite::rewrite_point;
use crate::error::{Error, Result};
use crate::format::draft::PartialBackupGuard;
use crate::format::manifest::{BackupManifest, BaseBackupRef, PointPosition, StoredBackup};
use crate::observer::{Observer, Stage, report_liveness};
use crate::retention::rollback::check_not_rolled_back;
use crate::store::path::BackupPath;
use crate::store::point_name::PointName;
use shardctrler::BackupRetention;
use std::sync::Arc;
use std::time::Duration;

/// At this length the compactor is busy or failing, so the recorder merges its newest links itself.
pub(super) const POINT_CHAIN_MAX: usize = 2 * CHAIN_TARGET;

/// See the module.
pub(crate) struct PointFolder {
    catalog: PointCatalog,
    pub(super) rule: BackupRetention,
    pub(super) interval: Duration,
    pub(super) observer: Arc<dyn Observer>,
}

/// A point to be written. It may rely only on the spaces and chunks that its base still owns: compaction drops the others.
pub(crate) struct NewPoint {
    pub(crate) draft: PartialBackupGuard,
    /// For [`BackupManifest::point`].
    pub(crate) position: PointPosition,
    /// For [`BackupManifest::since`].
    pub(crate) since: Option<BaseBackupRef>,
    /// Must be held until the draft is committed.
    pub(crate) base_lock: Option<StoredBackup>,
}

impl PointFolder {
    /// Opens or creates the folder. Without a `rule`, that of its latest point holds: the default could remove points that it keeps.
    ///
    /// # Errors
    /// [`Error::Invalid`] if its points are of another cluster, or have another passphrase.
    pub(crate) fn open(
        path: &BackupPath,
        cluster_id: Option<&str>,
        rule: Option<BackupRetention>,
        interval: Duration,
        observer: Arc<dyn Observer>,
    ) -> Result<Self> {
        path.create_folder()?;
        let catalog = PointCatalog::read(path)?;
        let mut folder = Self { catalog, rule: rule.clone().unwrap_or_default(), interval, observer };
        if let Some(latest) = latest_intact_manifest(&folder.catalog)? {
            if latest.manifest.is_of_other_cluster(cluster_id) {
                return Err(Error::Invalid(format!(
                    "{} holds the restore points of another cluster: use another folder",
                    path.display()
                )));
            }
            // New points then share its salt, so a chain costs one key derivation.
            latest.folder_with_key().map_err(|why| {
                Error::Invalid(format!("{why}; to change the passphrase, use another folder"))
            })?;
            if let (None, Some(stored)) = (rule, &latest.manifest.retention) {
                folder.rule = stored.parse().map_err(|why| {
                    Error::Invalid(format!("give --keep, because the folder's own rule is invalid: {why}"))
                })?;
            }
        }
        Ok(folder)
    }

    /// The latest point and its ancestors, verified and locked; `None` if the next point must be full.
    pub(crate) async fn latest_chain(&mut self) -> Result<Option<Vec<StoredBackup>>> {
        self.catalog.refresh()?;
        let Some(latest) = self.catalog.points.last().map(|point| point.name) else { return Ok(None) };
        self.catalog.verify_chain(latest.key, &*self.observer).await?;
        let Some(point) = self.catalog.find_point(latest.key) else { return Ok(None) };
        if let Some(problem) = &point.problem {
            self.observer.warn(&format!(
                "the next restore point is a full one, because the last is broken: {problem}"
            ));
            return Ok(None);
        }
        StoredBackup::open_chain(self.catalog.path_of(point.name)).map(Some)
    }

    /// Lists the folder, and returns whether a point can still build on the one with this `id`.
    pub(crate) fn has_intact_point(&mut self, id: &str) -> Result<bool> {
        self.catalog.refresh()?;
        Ok(self.catalog.points.iter().any(|point| point.summary.id == id && point.is_intact()))
    }

    /// Fails if the latest point has writes that `snapshot` lacks, and pins it. It looks only at the points that were listed last,
    /// which must have been before the snapshot began.
    pub(crate) fn check_not_rolled_back(&self, snapshot: &BackupManifest) -> Result<()> {
        check_not_rolled_back(snapshot, latest_intact_manifest(&self.catalog)?.iter())
    }

    /// Begins a point on the one with `base_id`, or a full one; `None` if that base is gone or broken.
    pub(crate) async fn begin_point(
        &mut self,
        taken_ms: u64,
        base_id: Option<&str>,
    ) -> Result<Option<NewPoint>> {
        self.catalog.refresh()?;
        let mut base_lock = None;
        if let Some(id) = base_id {
            let Some(base) = self.lock_base(id).await? else { return Ok(None) };
            base_lock = Some(base);
        }
        let position = self.next_position(taken_ms);
        let draft =
            PartialBackupGuard::new(self.catalog.path_of(PointName::new(position.number, taken_ms)?))?;
        let since = base_lock.as_ref().map(StoredBackup::sibling_reference);
        Ok(Some(NewPoint { draft, position, since, base_lock }))
    }

    pub(super) fn new_compaction(&self) -> PointCompaction {
        PointCompaction::new(self.catalog.clone(), self.rule.clone(), self.observer.clone())
    }

    /// Locks the point `id`, once its chain has room for another link. Its ancestors stay as long as it does.
    async fn lock_base(&mut self, id: &str) -> Result<Option<StoredBackup>> {
        let found = self.catalog.points.iter().rfind(|point| point.summary.id == id);
        let Some(key) = found.map(|point| point.name.key) else { return Ok(None) };
        for _ in 0..POINT_CHAIN_MAX {
            let points = &self.catalog.points;
            let Some(index) = index_of(points, key).filter(|index| points[*index].is_intact()) else { break };
            let name = points[index].name;
            if points[index].chain_length >= POINT_CHAIN_MAX {
                let Some(merge) = choose_merge(points, index, &self.rule) else { break };
                // A node ends a recorder that shows no progress.
                let progress = self.observer.begin_stage(Stage::WriteKeys);
                report_liveness(
                    &*progress,
                    Box::pin(rewrite_point(&mut self.catalog, merge, &*self.observer)),
                )
                .await?;
                continue;
            }
            let error = match StoredBackup::open_backup(self.catalog.path_of(name))
                .and_then(StoredBackup::lock_shared)
            {
                Ok(base) => return Ok(Some(base)),
                Err(error) => error,
            };
            // The generation may be damaged, or have just been replaced.
            self.catalog.verify_generation(name, &*self.observer).await?;
            self.catalog.refresh()?;
            if self.catalog.find_point(key).is_some_and(|point| point.name == name && point.is_intact()) {
                return Err(error);
            }
        }
        Ok(None)
    }

    fn next_position(&self, taken_ms: u64) -> PointPosition {
        let PointCatalog { points, unreadable, .. } = &self.catalog;
        let names = unreadable.iter().map(|(name, _)| *name).chain(points.last().map(|point| point.name));
        let number = names.map(|name| name.key.number).max().unwrap_or(0).saturating_add(1);
        // The time in a damaged manifest could expire all other points.
        let previous = points.iter().rfind(|point| !self.catalog.has_entry(&point.name.damage_marker()));
        let recorded_ms = previous.map_or(taken_ms, |previous| {
            let gap_ms = self.rule.counted_gap_ms(previous.name.key.taken_ms(), taken_ms, self.interval);
            previous.summary.recorded_ms.saturating_add(gap_ms)
        });
        PointPosition { number, recorded_ms, stored_bytes: 0 }
    }
}

/// The retention rule of the latest point in the folder at `path`; `None` if there is no such point, or its rule is invalid.
pub fn read_folder_retention(path: &BackupPath) -> Result<Option<BackupRetention>> {
    if path.list_if_present()?.is_empty() {
        return Ok(None);
    }
    let latest = latest_intact_manifest(&PointCatalog::read(path)?)?;
    Ok(latest.and_then(|latest| latest.manifest.retention.as_ref()?.parse().ok()))
}

fn latest_intact_manifest(catalog: &PointCatalog) -> Result<Option<StoredBackup>> {
    for point in catalog.points.iter().rev() {
        if let Some(backup) =
            catalog.open_generation(point.name)?.ok().filter(StoredBackup::has_intact_manifest)
        {
            return Ok(Some(backup));
        }
    }
    Ok(None)
}
