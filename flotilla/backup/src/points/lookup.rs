//! Lists restore points, and finds the point or dated backup for a time or an id. It changes nothing.
//!
//! A search covers a folder and the subfolders that schedules have named after their clusters. It never takes another point in
//! place of a broken one, because that would lose writes which the operator expects back.

use super::catalog::{CatalogPoint, PointCatalog, PointSummary};
use super::time::PointTime;
use crate::error::{Error, Result};
use crate::format::manifest::StoredBackup;
use crate::listing::with_cluster_folders;
use crate::observer::Observer;
use crate::retention::{DatedBackupsFolder, format_utc};
use crate::store::path::{BackupPath, MANIFEST};
use crate::store::point_name::{PointName, group_generations};
use crate::store::s3::S3Folder;
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use raftstore::{SystemClock, WallClockSource};
use serde::Serialize;
use std::path::PathBuf;

/// How many points on each side of a broken one are opened to suggest another.
const SUGGESTION_ATTEMPTS_MAX: usize = 100;

/// A restore point.
#[derive(Clone, Debug, Serialize)]
pub struct ListedPoint {
    /// Its local path or `s3://` address, which commands also accept after compaction has renamed the folder.
    pub folder: PathBuf,
    /// Its id; empty if its manifest is unreadable.
    pub id: String,
    /// Its cluster's id, if known.
    pub cluster_id: Option<String>,
    /// Its place in its folder. Points that two recorders began at once have the same.
    pub number: u64,
    /// Its time in milliseconds since 1970.
    pub taken_ms: u64,
    /// The same time as `--at` takes it.
    pub taken: String,
    /// The cluster's key count.
    pub keys: u64,
    /// The size of the cluster's keys, values and files.
    pub bytes: u64,
    /// The size of its own parts and packs.
    pub stored_bytes: u64,
    /// Whether it builds on no other point.
    pub is_full: bool,
    /// Whether it lacks no shard, tree, value or chunk.
    pub is_complete: bool,
    /// Whether retention leaves it.
    pub is_pinned: bool,
    /// How many folders a restore reads.
    pub chain_length: usize,
    /// Why it cannot be restored, as far as is known without reading its data.
    pub problem: Option<String>,
}

/// A restore point or a dated backup.
#[derive(Clone, Debug)]
pub struct FoundBackup {
    /// Its folder, with the credentials and the passphrase of the search.
    pub path: BackupPath,
    /// Its id, which compaction does not change.
    pub id: String,
    /// Its time in milliseconds since 1970.
    pub taken_ms: u64,
    /// The same time as listings print it.
    pub taken: String,
}

/// A point or a dated backup that has not been opened.
struct BackupCandidate {
    path: BackupPath,
    cluster_id: Option<String>,
    taken_ms: u64,
    /// The time that listings print: whole seconds for a dated backup.
    listed_ms: u64,
    taken: String,
}

/// The points or the dated backups of one folder, in the order in which they were taken.
type CandidateSeries = Vec<BackupCandidate>;

/// The points in `folder` and its clusters' subfolders, each cluster's oldest first. That needs no passphrase.
pub fn list_points(folder: &BackupPath, observer: &dyn Observer) -> Result<Vec<ListedPoint>> {
    let mut listed = Vec::new();
    for folder in with_cluster_folders(folder)? {
        let catalog = PointCatalog::read(&folder)?;
        let mut points = catalog.points.clone();
        for (name, why) in &catalog.unreadable {
            // It may have been finished since the catalog was read.
            if is_unfinished(&catalog.path_of(*name))? || catalog.open_generation(*name)?.is_ok() {
                continue;
            }
            observer.warn(&format!("retention does not remove a folder that it cannot read: {why}"));
            if catalog.find_point(name.key).is_none() {
                points.push(CatalogPoint {
                    problem: Some(why.clone()),
                    ..CatalogPoint::new(*name, PointSummary::default())
                });
            }
        }
        points.sort_indirect_by_key(|point| point.name);
        listed.push(Vec::from_iter(points.into_iter().map(|point| describe_point(&catalog, point))));
    }
    listed.sort_indirect_by_key(|points| points.last().map(|point| point.taken_ms));
    Ok(listed.concat())
}

/// The last point or dated backup at or before `time`. If `folder` holds those of several clusters, `cluster_id` decides.
pub fn find_backup_at(
    folder: &BackupPath,
    time: PointTime,
    cluster_id: Option<&str>,
    observer: &dyn Observer,
) -> Result<FoundBackup> {
    let mut series = list_candidates(folder, observer)?;
    retain_one_cluster(folder, &mut series, cluster_id, observer)?;
    loop {
        let mut by_time = Vec::from_iter(series.iter().flatten());
        by_time.sort_indirect_by_key(|candidate| candidate.taken_ms);
        let latest = series.iter().filter_map(|it| it.last()).max_by_key(|it| it.taken_ms);
        let chosen = match (latest, time) {
            (None, _) => return Err(explain_empty_folder(folder)),
            (Some(latest), PointTime::Latest) => latest,
            (Some(_), PointTime::At(at_ms)) => choose_by_time(&by_time, at_ms)?,
        };
        let path = chosen.path.clone();
        if is_unfinished_point(&path)? {
            series.iter_mut().for_each(|candidates| candidates.retain(|it| it.path != path));
            continue;
        }
        if let PointTime::At(at_ms) = time
            && series.iter().any(|it| !it.is_sorted_by_key(|candidate| candidate.taken_ms > at_ms))
        {
            observer.warn("the points' times are out of order, so a clock may have been wrong: see `flotilla restore-point list`");
        }
        return into_found(open_usable(&path).map_err(|why| {
            let advice = suggest_neighbours(&by_time, chosen);
            Error::Failed(format!(
                "the restore point of {} has a broken chain: {why}; {advice}",
                chosen.taken
            ))
        })?);
    }
}

/// The point or backup with this `id`: `folder` itself, or one in it.
pub fn find_backup_by_id(folder: &BackupPath, id: &str, observer: &dyn Observer) -> Result<FoundBackup> {
    if StoredBackup::open_backup(folder).is_ok_and(|backup| backup.manifest.id == id) {
        return into_found(open_usable(folder)?);
    }
    let mut failure = None;
    for candidate in list_candidates(folder, observer)?.iter().flatten().rev() {
        match StoredBackup::open_backup(&candidate.path) {
            Ok(backup) if backup.manifest.id == id => return into_found(open_usable(&backup.folder)?),
            Ok(_) => {}
            Err(error) => failure = Some(error),
        }
    }
    let missing = format!("{} holds no readable restore point or backup with the id {id}", folder.display());
    Err(match failure {
        Some(error) => Error::Failed(format!("{missing}: {error}")),
        None => Error::Missing(format!("{missing}; retention may have removed it")),
    })
}

/// Opens the backup that an operator has named, who may have forgotten `--at`.
pub(crate) fn open_named_backup(folder: &BackupPath, observer: &dyn Observer) -> Result<StoredBackup> {
    StoredBackup::open_backup(folder).map_err(|error| match list_candidates(folder, observer) {
        Ok(series) if series.iter().any(|it| !it.is_empty()) => Error::Failed(format!(
            "{error}; it holds restore points or dated backups: choose one with --at TIME or --at latest"
        )),
        Ok(_) | Err(_) => error,
    })
}

fn describe_point(catalog: &PointCatalog, point: CatalogPoint) -> ListedPoint {
    let CatalogPoint { name, summary, is_pinned, chain_length, problem, .. } = point;
    ListedPoint {
        folder: catalog.path_of(name).address,
        is_full: summary.base.is_none() && !summary.id.is_empty(),
        id: summary.id,
        cluster_id: summary.cluster_id,
        number: name.key.number,
        taken_ms: name.key.taken_ms(),
        taken: name.key.format_time(),
        keys: summary.keys,
        bytes: summary.bytes,
        stored_bytes: summary.stored_bytes,
        is_complete: summary.coverage.is_complete,
        is_pinned,
        chain_length,
        problem,
    }
}

/// Whether a folder in a bucket is being written or removed. A local one has a hidden name during that time.
fn is_unfinished(path: &BackupPath) -> Result<bool> {
    if !path.is_remote() {
        return Ok(false);
    }
    let names = path.list()?;
    let is_locked = names.iter().any(|name| S3Folder::is_lock_name(name));
    Ok(names.is_empty() || (is_locked && names.iter().all(|name| name != MANIFEST)))
}

/// Whether `path` is a point that has no finished generation.
fn is_unfinished_point(path: &BackupPath) -> Result<bool> {
    let Some(name) = path.point_name() else { return Ok(false) };
    let folder = path.parent();
    for generation in group_generations(&folder.list()?).remove(&name.key).unwrap_or_default() {
        if !is_unfinished(&folder.join(generation.to_string()))? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn explain_empty_folder(folder: &BackupPath) -> Error {
    match StoredBackup::open_backup(folder) {
        Ok(_) => Error::Invalid(format!(
            "{} is a single backup: name no time, or the folder above it",
            folder.display()
        )),
        Err(_) => Error::Missing(format!("{} holds no restore point and no dated backup", folder.display())),
    }
}

fn list_candidates(folder: &BackupPath, observer: &dyn Observer) -> Result<Vec<CandidateSeries>> {
    let mut series = Vec::new();
    for folder in with_cluster_folders(folder)? {
        let dated = DatedBackupsFolder::new(&folder, None, observer).list_in_order()?;
        series.push(Vec::from_iter(dated.into_iter().map(|StoredBackup { folder, manifest, .. }| {
            BackupCandidate {
                path: folder,
                cluster_id: manifest.cluster_id,
                taken_ms: manifest.taken_ms,
                listed_ms: manifest.taken_ms - manifest.taken_ms % 1_000,
                taken: manifest.taken,
            }
        })));
        series.push(list_point_candidates(&folder)?);
    }
    Ok(series)
}

/// Goes by the names, and reads one manifest for the cluster's id.
fn list_point_candidates(folder: &BackupPath) -> Result<CandidateSeries> {
    let names = Vec::from_iter(group_generations(&folder.list()?).into_values().map(|names| names[0]));
    let path_of = |name: &PointName| folder.join(name.to_string());
    let latest = names.iter().rev().find_map(|name| StoredBackup::open_backup(path_of(name)).ok());
    let cluster_id = latest.and_then(|backup| backup.manifest.cluster_id);
    let candidates = names.iter().map(|name| BackupCandidate {
        path: path_of(name),
        cluster_id: cluster_id.clone(),
        taken_ms: name.key.taken_ms(),
        listed_ms: name.key.taken_ms(),
        taken: name.key.format_time(),
    });
    Ok(candidates.collect())
}

fn retain_one_cluster(
    folder: &BackupPath,
    series: &mut [CandidateSeries],
    preferred: Option<&str>,
    observer: &dyn Observer,
) -> Result<()> {
    let ids = series.iter().flatten().filter_map(|it| it.cluster_id.clone()).collect_set();
    if let Some(id) = preferred.filter(|id| ids.contains(*id)) {
        for candidates in series {
            candidates.retain(|it| it.cluster_id.as_deref().is_none_or(|own| own == id));
        }
    } else if ids.len() > 1 {
        return Err(Error::Invalid(format!(
            "{} holds the backups of several clusters; name one's subfolder, or a single backup: {}",
            folder.display(),
            Vec::from_iter(ids).join(", ")
        )));
    } else if let (Some(other), Some(_)) = (ids.first(), preferred) {
        observer.warn(&format!("{} holds only the backups of another cluster: {other}", folder.display()));
    }
    Ok(())
}

/// `by_time` is not empty.
fn choose_by_time<'a>(by_time: &[&'a BackupCandidate], at_ms: u64) -> Result<&'a BackupCandidate> {
    let (first, last) = (by_time[0], by_time[by_time.len() - 1]);
    let at = format_utc(at_ms, "%Y-%m-%dT%H:%M:%S%.fZ")?;
    // This machine's clock may be behind the nodes'.
    if at_ms > SystemClock.now_ms().max(last.taken_ms) {
        return Err(Error::Invalid(format!(
            "{at} is in the future; the last restore point is of {}",
            last.taken
        )));
    }
    let listed = by_time.iter().find(|it| it.listed_ms == at_ms);
    let found = listed.or_else(|| by_time.iter().rfind(|it| it.taken_ms <= at_ms));
    found.copied().ok_or_else(|| {
        Error::Missing(format!("{at} is before the first restore point, which is of {}", first.taken))
    })
}

/// Opens a backup whose chain has all its files, and no known damage.
fn open_usable(path: &BackupPath) -> Result<StoredBackup> {
    let entries = path.parent().list()?;
    let mut chain = StoredBackup::open_backup(path)?.map_chain(&|link| {
        let marker = link.folder.point_name().map(PointName::damage_marker);
        let why = match marker.filter(|marker| entries.contains(marker)) {
            Some(marker) => format!("is damaged, as {marker} beside it says"),
            // Without its packs, a backup still restores its keys.
            None if !link.folder.has_files(link.manifest.parts.iter()) => {
                "lacks some of its files".to_owned()
            }
            None => return Ok(link),
        };
        Err(Error::Failed(format!("{} {why}", link.folder.display())))
    })?;
    Ok(chain.swap_remove(0))
}

fn into_found(backup: StoredBackup) -> Result<FoundBackup> {
    backup.folder_with_key()?;
    let StoredBackup { folder, manifest, .. } = backup;
    Ok(FoundBackup { path: folder, id: manifest.id, taken_ms: manifest.taken_ms, taken: manifest.taken })
}

fn suggest_neighbours(by_time: &[&BackupCandidate], broken: &BackupCandidate) -> String {
    let (earlier, later) = by_time.split_at(by_time.partition_point(|it| it.taken_ms < broken.taken_ms));
    // The catalog rules out most points of a broken chain at once. Without it, they are tried one by one.
    let catalog = PointCatalog::read(&broken.path.parent()).unwrap_or_default();
    let nearest = |side: &str, candidates: &mut dyn Iterator<Item = &&BackupCandidate>| {
        let plausible = candidates.filter(|it| {
            it.path
                .point_name()
                .and_then(|name| catalog.find_point(name.key))
                .is_none_or(CatalogPoint::is_intact)
        });
        let usable = plausible.take(SUGGESTION_ATTEMPTS_MAX).find(|it| open_usable(&it.path).is_ok())?;
        Some(format!("the nearest usable one {side} it is --at {}", usable.taken))
    };
    let advice = [nearest("before", &mut earlier.iter().rev()), nearest("after", &mut later.iter())];
    let advice = advice.into_iter().flatten().reduce(|one, other| format!("{one}, and {other}"));
    advice.unwrap_or_else(|| "no usable one was found near it".to_owned())
}
