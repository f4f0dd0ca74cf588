//! One pass of compaction over a folder of restore points: scrub, rewrite, remove.
//!
//! Each step adds or removes one folder atomically, and the next pass plans from what it finds. So a pass may stop anywhere, and
//! several may run at once. A generation goes only while its verified successor is locked. A point goes only if a listing, made
//! under its exclusive lock, shows that nothing builds on it; a writer holds its base's lock until it is listed itself.

use super::catalog::{CatalogPoint, PointCatalog};
use super::compaction_plan::{PointRewrite, PruningPlan, plan_pruning, plan_shortening};
use super::rewrite::rewrite_point;
use crate::backup::node_disk::NodeDisk;
use crate::error::Result;
use crate::format::draft::{draft_target, lock_abandoned_draft};
use crate::observer::Observer;
use crate::random_id::random_u64;
use crate::retention::removal::{REMOVED, remove_if};
use crate::store::path::ignore_absence;
use crate::store::point_name::{DAMAGED, PointKey, PointName};
use shardctrler::BackupRetention;
use std::collections::HashMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::task::yield_now;

/// A link of the latest chain is verified again after one pass for each so many bytes,
const SCRUB_BYTES_PER_PASS: u64 = 1 << 20;
/// within these limits: a quarter of an hour and a day, at a point a minute.
pub(super) const SCRUB_PASSES: RangeInclusive<u64> = 15..=1_440;

/// The other points are verified in turn, and each is followed by one pass without any for so many of its bytes: 22 GiB a day, at a
/// point a minute.
const OLD_SCRUB_BYTES_PER_PASS: u64 = 16 << 20;

/// More than one, so that a round through small points ends while new ones come.
const OLD_SCRUBS_PER_PASS_MAX: usize = 4;

/// Each removal lists the folder, so a backlog is spread over several passes.
const REMOVALS_PER_PASS_MAX: usize = 256;

/// A rewrite may fail after it has read and written a whole copy, so the wait before the next doubles up to this many passes.
const RETRY_PASSES_MAX: u64 = 256;

/// When a rewrite that has failed is tried again.
#[derive(Default)]
struct RewriteBackoff {
    delay_passes: u64,
    due_pass: u64,
}

/// See the module.
pub(super) struct PointCompaction {
    pub(super) catalog: PointCatalog,
    rule: BackupRetention,
    observer: Arc<dyn Observer>,
    passes: u64,
    /// The pass in which each link of the latest chain is next verified.
    scrub_due: HashMap<PointName, u64>,
    /// The older point that was verified last, and the pass in which the next one is.
    old_scrub: Option<(PointKey, u64)>,
    /// By the rewrite's base, since the point to be made full changes as others expire.
    backoffs: HashMap<Option<PointKey>, RewriteBackoff>,
    pub(super) node_disk: NodeDisk,
}

impl PointCompaction {
    pub(super) fn new(catalog: PointCatalog, rule: BackupRetention, observer: Arc<dyn Observer>) -> Self {
        Self {
            catalog,
            rule,
            observer,
            passes: 0,
            scrub_due: HashMap::new(),
            old_scrub: None,
            backoffs: HashMap::new(),
            node_disk: NodeDisk::default(),
        }
    }

    /// Asks `may_prune` before each removal of a point, since a pause may begin during a long merge.
    pub(super) async fn run_pass(&mut self, may_prune: &dyn Fn() -> bool) -> Result<()> {
        self.passes += 1;
        self.catalog.refresh()?;
        self.backoffs.retain(|base, _| base.is_none_or(|key| self.catalog.find_point(key).is_some()));
        let cleaned = self.remove_leftovers();
        self.scrub_latest_chain().await?;
        for _ in 0..OLD_SCRUBS_PER_PASS_MAX {
            self.scrub_older_point().await?;
        }
        let plan =
            if may_prune() { plan_pruning(&self.catalog.points, &self.rule) } else { PruningPlan::default() };
        // A full destination fails the rewrites, and needs the removals all the more.
        let rebased = self.rewrite_points(&plan.rewrites).await;
        let shortened = self.shorten_chains().await;
        self.remove_superseded().await?;
        if !plan.removals.is_empty() {
            self.remove_points(may_prune).await?;
        }
        rebased.and(shortened).and(cleaned)
    }

    async fn scrub_latest_chain(&mut self) -> Result<()> {
        let Some(latest) = self.catalog.points.last().filter(|point| point.is_intact()) else {
            return Ok(());
        };
        let links = Vec::from_iter(
            self.catalog.chain_of(latest.name.key).map(|it| (it.name, it.summary.stored_bytes)),
        );
        self.scrub_due.retain(|name, _| links.iter().any(|(link, _)| link == name));
        for (name, bytes) in links {
            let is_due = self.scrub_due.get(&name).is_none_or(|due| *due <= self.passes);
            if is_due && self.catalog.verify_generation(name, &*self.observer).await? {
                let passes = (bytes / SCRUB_BYTES_PER_PASS).clamp(*SCRUB_PASSES.start(), *SCRUB_PASSES.end());
                self.scrub_due.insert(name, self.passes + passes);
            }
        }
        Ok(())
    }

    /// Verifies the next point that the latest does not build on. It goes back in time, or it would only follow the new points. A new
    /// recorder begins at any, so that one which runs only briefly does not always read the same.
    async fn scrub_older_point(&mut self) -> Result<()> {
        let is_older = |point: &&CatalogPoint| point.is_intact() && !self.scrub_due.contains_key(&point.name);
        let older = Vec::from_iter(self.catalog.points.iter().filter(is_older));
        let next = match self.old_scrub {
            Some((_, due_pass)) if self.passes < due_pass => return Ok(()),
            Some((last, _)) => {
                (older.len() + older.partition_point(|point| point.name.key < last)).saturating_sub(1)
            }
            None => random_u64() as usize,
        };
        let Some(point) = next.checked_rem(older.len()).map(|index| older[index]) else { return Ok(()) };
        let name = point.name;
        self.old_scrub =
            Some((name.key, self.passes + point.summary.stored_bytes / OLD_SCRUB_BYTES_PER_PASS));
        self.catalog.verify_generation(name, &*self.observer).await.map(drop)
    }

    /// Goes on after a failure: a disk that is too small for a new full point needs thinning all the more.
    async fn rewrite_points(&mut self, rewrites: &[PointRewrite]) -> Result<()> {
        let mut outcome = Ok(());
        for rewrite in rewrites {
            // Another compactor may have done it, or made the point full.
            let base = self.catalog.find_point(rewrite.point).and_then(|point| point.summary.base);
            if base.is_some() && base != rewrite.base && self.is_due(rewrite) {
                outcome = outcome.and(self.try_rewrite(*rewrite).await);
            }
        }
        outcome
    }

    fn is_due(&self, rewrite: &PointRewrite) -> bool {
        self.backoffs.get(&rewrite.base).is_none_or(|backoff| backoff.due_pass <= self.passes)
    }

    async fn try_rewrite(&mut self, rewrite: PointRewrite) -> Result<()> {
        let folder = self.catalog.folder.clone();
        let work = Box::pin(rewrite_point(&mut self.catalog, rewrite, &*self.observer));
        let outcome = self.node_disk.run_while_spare_room(&folder, work).await;
        let last = self.backoffs.remove(&rewrite.base).unwrap_or_default();
        if outcome.is_err() {
            let delay_passes = (2 * last.delay_passes).clamp(1, RETRY_PASSES_MAX);
            self.backoffs
                .insert(rewrite.base, RewriteBackoff { delay_passes, due_pass: self.passes + delay_passes });
        }
        outcome
    }

    async fn shorten_chains(&mut self) -> Result<()> {
        // Bounded, so that new points cannot keep the pass from its removals.
        for _ in 0..self.catalog.points.len() {
            let Some(rewrite) =
                plan_shortening(&self.catalog.points, &self.rule).filter(|it| self.is_due(it))
            else {
                break;
            };
            self.try_rewrite(rewrite).await?;
        }
        Ok(())
    }

    async fn remove_superseded(&mut self) -> Result<()> {
        let rewritten =
            self.catalog.points.iter().filter(|point| point.is_intact() && !point.superseded.is_empty());
        for CatalogPoint { name, superseded, .. } in Vec::from_iter(rewritten.cloned()) {
            // During a long restore, each pass would otherwise read the successor for nothing.
            if self.are_all_in_use(&superseded)?
                || !self.catalog.verify_generation(name, &*self.observer).await?
            {
                continue;
            }
            let Ok(successor) = self.catalog.open_generation(name)? else { continue };
            let _lock = successor.lock_shared()?;
            for old in superseded {
                self.remove_generation(old, &|_, point| point.name == name && point.is_intact()).await?;
            }
        }
        Ok(())
    }

    fn are_all_in_use(&self, names: &[PointName]) -> Result<bool> {
        let mut is_any_free = false;
        for name in names {
            match self.catalog.open_generation(*name)? {
                Ok(backup) => is_any_free |= !backup.is_in_use()?,
                Err(_) => is_any_free = true,
            }
        }
        Ok(!is_any_free)
    }

    async fn remove_points(&mut self, may_prune: &dyn Fn() -> bool) -> Result<()> {
        // Plans again, because the rewrites may have found damage in points that were to stay.
        self.catalog.refresh()?;
        let may_go = |catalog: &PointCatalog, point: &CatalogPoint| {
            may_prune() && !point.is_pinned && !catalog.is_base(point.name.key)
        };
        let mut attempts = 0;
        for key in plan_pruning(&self.catalog.points, &self.rule).removals {
            let Some(point) = self.catalog.find_point(key).filter(|it| may_go(&self.catalog, it)) else {
                continue;
            };
            // The current generation goes last, and so stays while any is being read.
            for name in [&point.superseded[..], &[point.name]].concat() {
                let is_removable = |catalog: &PointCatalog, point: &CatalogPoint| {
                    may_go(catalog, point) && (point.name != name || point.superseded.is_empty())
                };
                self.remove_generation(name, &is_removable).await?;
            }
            attempts += 1;
            if attempts == REMOVALS_PER_PASS_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Removes a folder that nothing reads, if its point `may_go` by a fresh listing.
    async fn remove_generation(
        &mut self,
        name: PointName,
        may_go: &dyn Fn(&PointCatalog, &CatalogPoint) -> bool,
    ) -> Result<()> {
        yield_now().await;
        let catalog = &mut self.catalog;
        let is_gone = match catalog.open_generation(name)? {
            Ok(backup) => remove_if(&backup, || {
                catalog.refresh()?;
                Ok(catalog.find_point(name.key).is_some_and(|point| may_go(catalog, point)))
            })?,
            Err(_) => true,
        };
        if is_gone {
            catalog.forget_manifest(name);
        }
        Ok(())
    }

    /// Removes what killed processes were writing or removing, and the markers of folders that are gone.
    pub(super) fn remove_leftovers(&self) -> Result<()> {
        let PointCatalog { folder, entries, unreadable, .. } = &self.catalog;
        let failure = |error| folder.io_failure("clean up", error);
        for remote in unreadable.iter().filter_map(|(name, _)| self.catalog.path_of(*name).s3_folder()) {
            remote.remove_if_abandoned().map_err(failure)?;
        }
        for entry in entries.iter().filter(|entry| entry.starts_with('.')) {
            let marked = PointName::parse_hidden(entry, DAMAGED);
            if marked.is_some_and(|name| !self.catalog.has_entry(&name.to_string())) {
                folder.join(entry).remove_plain_file()?;
            } else if !folder.is_remote() {
                ignore_absence(remove_local_leftover(&folder.address, entry)).map_err(failure)?;
            }
        }
        Ok(())
    }
}

fn remove_local_leftover(folder: &std::path::Path, entry: &str) -> io::Result<()> {
    let path = folder.join(entry);
    if PointName::parse_hidden(entry, REMOVED).is_some() {
        return std::fs::remove_dir_all(path);
    }
    let Some(name) = draft_target(entry).and_then(PointName::parse) else { return Ok(()) };
    let Some(_lock) = lock_abandoned_draft(&path)? else { return Ok(()) };
    // Where locks do not reach the writer's machine, it must fail rather than commit half of its files.
    let aside = folder.join(format!(".{name}{REMOVED}"));
    std::fs::rename(path, &aside)?;
    std::fs::remove_dir_all(aside)
}
