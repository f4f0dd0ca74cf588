//! What a folder of restore points holds, and which points are damaged. It needs no passphrase.
//!
//! A name never gets other contents, so a refresh lists the folder and reads only the manifests that are new. Damage is recorded
//! by a marker file, through which every recorder, compactor and reader of the folder learns of it.

use crate::error::{Error, Result};
use crate::format::checksums::FileProblem;
use crate::format::manifest::{BackupManifest, CHAIN_MAX, StoredBackup};
use crate::observer::Observer;
use crate::retention::history::BackupCoverage;
use crate::retention::rollback::PINNED;
use crate::store::path::{BackupPath, MANIFEST, is_absent};
use crate::store::point_name::{DAMAGED, PointKey, PointName, group_generations};
use bytes::Bytes;
use std::collections::{HashMap, HashSet};
use std::io;

/// How often a refresh starts again because a compactor has removed a folder that it had listed.
const REFRESH_ATTEMPTS_MAX: usize = 10;

/// How many manifests are fetched from a bucket at once.
const PARALLEL_READS_MAX: usize = 16;

const MARKER_TEXT: &str =
    "This restore point is damaged: `flotilla backup check` says how. After a repair, delete this file.\n";

/// The part of a manifest that planning and listing need.
#[derive(Clone, Debug, Default)]
pub(super) struct PointSummary {
    pub(super) id: String,
    pub(super) cluster_id: Option<String>,
    pub(super) base: Option<PointKey>,
    pub(super) recorded_ms: u64,
    pub(super) stored_bytes: u64,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) coverage: BackupCoverage,
}

/// A point, in the generation that readers use.
#[derive(Clone, Debug)]
pub(super) struct CatalogPoint {
    pub(super) name: PointName,
    pub(super) summary: PointSummary,
    /// Its other generations.
    pub(super) superseded: Vec<PointName>,
    pub(super) is_pinned: bool,
    /// Below its own index; `None` if it is full or its base is missing.
    pub(super) base_index: Option<usize>,
    pub(super) chain_length: usize,
    /// Why it cannot be restored.
    pub(super) problem: Option<String>,
}

/// See the module.
#[derive(Clone, Default)]
pub(super) struct PointCatalog {
    pub(super) folder: BackupPath,
    /// The names in the folder, sorted.
    pub(super) entries: Vec<String>,
    /// The oldest first.
    pub(super) points: Vec<CatalogPoint>,
    /// The folders without a valid manifest, and why. In a bucket, these include the unfinished ones.
    pub(super) unreadable: Vec<(PointName, String)>,
    summaries: HashMap<PointName, PointSummary>,
}

impl PointSummary {
    fn from_manifest(manifest: &BackupManifest) -> Option<Self> {
        let position = manifest.point?;
        let base = match &manifest.since {
            Some(since) => Some(since.point_name()?.key),
            None => None,
        };
        Some(Self {
            id: manifest.id.clone(),
            cluster_id: manifest.cluster_id.clone(),
            base,
            recorded_ms: position.recorded_ms,
            stored_bytes: position.stored_bytes,
            keys: manifest.keys,
            bytes: manifest.bytes.saturating_add(manifest.file_bytes().unwrap_or(0)),
            coverage: manifest.into(),
        })
    }
}

impl CatalogPoint {
    pub(super) fn new(name: PointName, summary: PointSummary) -> Self {
        Self {
            name,
            summary,
            superseded: Vec::new(),
            is_pinned: false,
            base_index: None,
            chain_length: 1,
            problem: None,
        }
    }

    pub(super) fn is_intact(&self) -> bool {
        self.problem.is_none()
    }
}

impl PointCatalog {
    pub(super) fn read(folder: &BackupPath) -> Result<Self> {
        let mut catalog = Self { folder: folder.clone(), ..Self::default() };
        catalog.refresh()?;
        Ok(catalog)
    }

    /// Fails if a manifest cannot be fetched: an outage must not pass for a point that nothing builds on.
    pub(super) fn refresh(&mut self) -> Result<()> {
        self.entries = self.folder.list()?;
        for _ in 0..REFRESH_ATTEMPTS_MAX {
            self.load_points()?;
            if self.unreadable.is_empty() {
                return Ok(());
            }
            let entries = self.folder.list()?;
            if entries == self.entries {
                return Ok(());
            }
            self.entries = entries;
        }
        Err(self.folder.io_failure("list", "its restore points keep changing"))
    }

    pub(super) fn path_of(&self, name: PointName) -> BackupPath {
        self.folder.join(name.to_string())
    }

    pub(super) fn has_entry(&self, name: &str) -> bool {
        self.entries.binary_search_by(|entry| entry.as_str().cmp(name)).is_ok()
    }

    pub(super) fn find_point(&self, key: PointKey) -> Option<&CatalogPoint> {
        index_of(&self.points, key).map(|index| &self.points[index])
    }

    /// The point `key` and its ancestors, latest first.
    pub(super) fn chain_of(&self, key: PointKey) -> impl Iterator<Item = &CatalogPoint> {
        let indexes =
            index_of(&self.points, key).into_iter().flat_map(|index| chain_indexes(&self.points, index));
        indexes.map(|index| &self.points[index])
    }

    /// Whether any generation of any point builds on `key`.
    pub(super) fn is_base(&self, key: PointKey) -> bool {
        self.summaries.values().any(|summary| summary.base == Some(key))
    }

    /// Makes the next refresh read the manifest of `name` again, if the folder is still there.
    pub(super) fn forget_manifest(&mut self, name: PointName) {
        self.summaries.remove(&name);
    }

    /// Opens exactly this generation. The outer error is the store's, and the inner one the folder's.
    pub(super) fn open_generation(&self, name: PointName) -> Result<Result<StoredBackup, String>> {
        self.parse_generation(name, self.path_of(name).join(MANIFEST).read_plain_file())
    }

    fn parse_generation(
        &self,
        name: PointName,
        manifest: io::Result<Bytes>,
    ) -> Result<Result<StoredBackup, String>> {
        let path = self.path_of(name).join(MANIFEST);
        match manifest {
            Ok(text) => {
                Ok(StoredBackup::parse_manifest(self.path_of(name), &text).map_err(|why| why.to_string()))
            }
            Err(error) if is_absent(&error) => Ok(Err(format!("{} is missing", path.display()))),
            Err(error) => Err(path.io_failure("read", error)),
        }
    }

    /// Reads all files of one generation, and returns whether it is intact. Marks it if it is damaged.
    pub(super) async fn verify_generation(
        &mut self,
        name: PointName,
        observer: &dyn Observer,
    ) -> Result<bool> {
        let Some(damage) = self.find_damage(name).await? else { return Ok(true) };
        self.refresh()?;
        // Otherwise another compactor has replaced or removed it meanwhile.
        if self.find_point(name.key).is_some_and(|point| point.name == name) {
            observer
                .warn(&format!("a restore point is damaged, and no new point will build on it: {damage}"));
            self.path_of(name).marker(DAMAGED).write_plain_file(MARKER_TEXT)?;
            self.refresh()?;
        }
        Ok(false)
    }

    /// Verifies the point `key` and its ancestors, and returns whether it can be restored.
    pub(super) async fn verify_chain(&mut self, key: PointKey, observer: &dyn Observer) -> Result<bool> {
        let mut verified = HashSet::new();
        // Another generation may take the place of one that fails.
        while self.find_point(key).is_some_and(CatalogPoint::is_intact) {
            let next = self.chain_of(key).map(|point| point.name).find(|name| verified.insert(*name));
            let Some(name) = next else { return Ok(true) };
            self.verify_generation(name, observer).await?;
        }
        Ok(false)
    }

    async fn find_damage(&self, name: PointName) -> Result<Option<String>> {
        let backup = match self.open_generation(name)? {
            Ok(backup) => backup,
            Err(damage) => return Ok(Some(damage)),
        };
        match backup.verify_all_files().await {
            Ok(()) => Ok(None),
            Err(FileProblem::Damaged(why)) => Ok(Some(why)),
            Err(FileProblem::Unreadable(why)) => Err(Error::Failed(why)),
        }
    }

    fn load_points(&mut self) -> Result<()> {
        let generations = group_generations(&self.entries);
        self.summaries.retain(|name, _| generations.get(&name.key).is_some_and(|names| names.contains(name)));
        self.unreadable.clear();
        let new = Vec::from_iter(
            generations.values().flatten().copied().filter(|name| !self.summaries.contains_key(name)),
        );
        new.chunks(PARALLEL_READS_MAX).try_for_each(|names| self.load_summaries(names))?;
        let pins = self.entries.iter().filter_map(|entry| PointName::parse_hidden(entry, PINNED));
        let pinned: HashSet<PointKey> = pins.map(|name| name.key).collect();
        let points = generations.into_values().filter_map(|names| {
            let mut readable = names.into_iter().filter(|name| self.summaries.contains_key(name));
            let name = readable.next()?;
            Some(CatalogPoint {
                superseded: readable.collect(),
                is_pinned: pinned.contains(&name.key),
                problem: self.has_entry(&name.damage_marker()).then(|| format!("{name} is damaged")),
                ..CatalogPoint::new(name, self.summaries[&name].clone())
            })
        });
        self.points = points.collect();
        link_points(&mut self.points);
        Ok(())
    }

    fn load_summaries(&mut self, names: &[PointName]) -> Result<()> {
        let paths = Vec::from_iter(names.iter().map(|name| self.path_of(*name).join(MANIFEST)));
        let manifests = self.folder.read_plain_files(&paths).map_err(self.folder.cannot("read"))?;
        names.iter().zip(manifests).try_for_each(|(name, manifest)| self.add_summary(*name, manifest))
    }

    fn add_summary(&mut self, name: PointName, manifest: io::Result<Bytes>) -> Result<()> {
        let summary = self.parse_generation(name, manifest)?.and_then(|backup| {
            PointSummary::from_manifest(&backup.manifest)
                .ok_or_else(|| format!("{name} is not a restore point"))
        });
        match summary {
            Ok(summary) => drop(self.summaries.insert(name, summary)),
            Err(why) => self.unreadable.push((name, why)),
        }
        Ok(())
    }
}

/// Finds each point's base, from which it inherits its chain's length and problem.
pub(super) fn link_points(points: &mut [CatalogPoint]) {
    for index in 0..points.len() {
        let (earlier, rest) = points.split_at_mut(index);
        let point = &mut rest[0];
        point.base_index = point.summary.base.and_then(|key| index_of(earlier, key));
        let base = point.base_index.map(|index| &earlier[index]);
        point.chain_length = base.map_or(1, |base| base.chain_length + 1);
        let inherited = match base {
            _ if point.chain_length > CHAIN_MAX => {
                Some(format!("its chain has more than {CHAIN_MAX} points"))
            }
            Some(base) => base.problem.clone(),
            None => {
                point.summary.base.map(|key| format!("its chain lacks the point of {}", key.format_time()))
            }
        };
        point.problem = point.problem.take().or(inherited);
    }
}

/// `index`, and the indexes of that point's ancestors.
pub(super) fn chain_indexes(points: &[CatalogPoint], index: usize) -> impl Iterator<Item = usize> {
    std::iter::successors(Some(index), move |index| points[*index].base_index)
}

pub(super) fn index_of(points: &[CatalogPoint], key: PointKey) -> Option<usize> {
    points.binary_search_by_key(&key, |point| point.name.key).ok()
}
