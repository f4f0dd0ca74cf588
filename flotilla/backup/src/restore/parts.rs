//! Restores datasets into a running cluster by applying their differences.
//!
//! ```text
//!   compare ─▶ check ─▶ confirm ─▶ checkpoint ─▶ pause ─▶ spaces, sequences ─▶ each kind's changes ─▶ rules ─▶ resume
//! ```
//!
//! Nothing is written before the checkpoint. That names the backup and the options, but holds no progress: a resumed run takes over,
//! which stops its predecessor, and then compares again.

mod applications;
mod automations;
mod checks;
mod plain_spaces;
mod undo_hint;
mod writer;

pub(super) use undo_hint::describe_undo;

use super::admin_fence::fence_admin_calls;
use super::checkpoint::{PreRestoreState, RestoreCounter, RestoreOwnershipClaim, read_checkpoint};
use super::options::{RestoreOptions, TREE_KIND};
use super::origin::find_foreign_origin;
use super::rate_limits::{connect_unlimited, restore_rate_limits};
use super::shortage::retry_while_full;
use super::spaces::{SpaceRuleLifter, try_record_restore_start};
use crate::automation::pauses::PauseClient;
use crate::cluster::connector::Context;
use crate::cluster::space_list::fetch_latest_spaces;
use crate::datasets::backup_view::BackupView;
use crate::datasets::cluster_view::ClusterView;
use crate::datasets::compare::{CompareOptions, Comparison, DatasetChanges, compare_datasets};
use crate::datasets::expansion::{DatasetPair, expand_selectors, find_datasets, require_items};
use crate::datasets::kinds::dataset_kinds;
use crate::datasets::selector::SelectorSet;
use crate::datasets::space_roles::SpaceRoles;
use crate::error::Error;
use crate::observer::{Question, Stage};
use crate::store::path::BackupPath;
use client::Client;
use plain_spaces::PlainSpaceChanges;
use service_host::dataset::{DataView, DatasetRestore};
use service_host::{PauseReason, RestoreGap};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;
use writer::PartWriter;

/// If the operator takes longer to answer, the comparison is repeated.
const ANSWER_DELAY_MAX: Duration = Duration::from_secs(1);

const KEPT_NOTE: &str = "These stay as they are: tokens and the list of applications, certificates, the cluster's settings and clock, \
                         registrations, sessions and held locks, logs and metrics.\n";

/// See the module.
pub(super) struct PartRestore<'a> {
    context: &'a Context,
    options: &'a RestoreOptions,
    client: Client,
    pub(super) backup: BackupView,
    cluster: ClusterView,
}

impl<'a> PartRestore<'a> {
    pub(super) async fn open(
        context: &'a Context,
        options: &'a RestoreOptions,
        folder: &BackupPath,
    ) -> Result<Self, Error> {
        let backup = BackupView::open(folder, &options.selectors, &*context.observer).await?;
        let client = connect_unlimited(context, options.timeout).await?;
        let cluster = open_cluster(&client, context).await?;
        Ok(Self { context, options, client, backup, cluster })
    }

    /// Refuses what [`write`](Self::write) would refuse, and returns what it would change.
    pub(super) async fn preview(&self) -> Result<Comparison, Error> {
        self.check_request().await?;
        let resumed = self.read_own_checkpoint().await?;
        self.compare_and_check(resumed.as_ref().map(|(_, run)| run)).await
    }

    /// Runs the restore except for the removal of its checkpoint, for which it fills `spaces`.
    pub(super) async fn write(&mut self, spaces: &mut Option<SpaceRuleLifter>) -> Result<Comparison, Error> {
        self.check_request().await?;
        let first = match self.read_own_checkpoint().await? {
            Some(_) => None,
            None => Some(self.begin().await?),
        };
        let ended = || Error::Failed("another restore has just come to its end here".to_owned());
        let (before, run) = self.read_own_checkpoint().await?.ok_or_else(ended)?;
        let existing = fetch_latest_spaces(&self.client, self.context).await?;
        let lifter = spaces.insert(SpaceRuleLifter::new(
            self.context,
            self.client.clone(),
            existing,
            before.clone(),
            run,
        ));
        let run = lifter.take_over_restore().await?;
        retry_while_full(self.options.timeout, || run.mark_as_compared()).await?;
        let comparison = match first {
            Some(comparison) => comparison,
            None => self.compare_and_confirm(Some(&run)).await?,
        };
        if let Err(error) = Box::pin(self.apply(&comparison, &before, lifter, &run)).await {
            // A kind sees only that its write was refused.
            return Err(run.explain_failure(error).await);
        }
        Ok(comparison)
    }

    /// What a bulk load would change. It adds keys, but replaces each of the backup's trees whole, also if their space is selected.
    pub(super) async fn preview_bulk_load(&self) -> Result<Comparison, Error> {
        let is_tree = |pair: &DatasetPair| pair.kind.name() == TREE_KIND;
        let is_space_of_trees = |pair: &DatasetPair| {
            !is_tree(pair) && pair.source.dataset == trees::SPACE && pair.destination == pair.source
        };
        let (mut others, everything) = (self.expand().await?, SelectorSet::default());
        let selectors =
            if others.iter().any(is_space_of_trees) { &everything } else { &self.options.selectors };
        let mut trees = find_datasets(selectors, &[&self.backup]).await?;
        trees.retain(is_tree);
        others.retain(|pair| !is_tree(pair) && !is_space_of_trees(pair));
        let options = CompareOptions { overwrites_held: true, ..self.compare_options(0) };
        let mut comparison = self.compare_pairs(others, options).await?;
        let options = CompareOptions { deletes: true, ..CompareOptions::default() };
        comparison.datasets.extend(self.compare_pairs(trees, options).await?.datasets);
        Ok(comparison)
    }

    pub(super) fn backup_age_ms(&self) -> i64 {
        self.cluster.time().unix_ms.wrapping_sub(self.backup.time().unix_ms).cast_signed()
    }

    async fn expand(&self) -> Result<Vec<DatasetPair>, Error> {
        let observer = &*self.context.observer;
        let mut pairs =
            expand_selectors(&self.options.selectors, &self.backup, &self.cluster, observer).await?;
        pairs.retain(|pair| !(self.options.without_files && pair.has_blobs()));
        Ok(pairs)
    }

    fn compare_options(&self, expiry_shift_ms: i64) -> CompareOptions {
        CompareOptions {
            deletes: self.options.replaces,
            expiry_shift_ms,
            is_restore: true,
            overwrites_held: false,
        }
    }

    async fn compare_pairs(
        &self,
        pairs: Vec<DatasetPair>,
        options: CompareOptions,
    ) -> Result<Comparison, Error> {
        let progress = self.context.observer.begin_stage(Stage::CompareItems);
        compare_datasets(pairs, &self.backup, &self.cluster, options, &|| progress.advance(1)).await
    }

    async fn check_request(&self) -> Result<(), Error> {
        checks::require_level(self.cluster.level)?;
        if self.options.replaces {
            checks::require_complete_backup(self.options, &self.backup, &self.cluster).await?;
        }
        require_items(&self.options.selectors, &[&self.backup]).await?;
        if self.options.is_whole() {
            self.context.observer.note(KEPT_NOTE);
        }
        applications::warn_of_changed_applications(
            &self.options.selectors,
            &self.backup,
            &self.cluster,
            &*self.context.observer,
        )
        .await
    }

    /// The backup's id and the options. It differs from that of every bulk load.
    fn restore_id(&self) -> String {
        let RestoreOptions { selectors, into_existing, replaces, without_files, .. } = self.options;
        let flags = [
            (into_existing, " --into-existing"),
            (replaces, " --replace"),
            (without_files, " --without-files"),
        ];
        let flags = String::from_iter(flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)));
        format!("{} {}", self.backup.manifest().id, format!("{selectors}{flags}").trim_start())
    }

    /// Fails if the cluster has the checkpoint of another restore.
    async fn read_own_checkpoint(&self) -> Result<Option<(PreRestoreState, RestoreOwnershipClaim)>, Error> {
        let spaces = fetch_latest_spaces(&self.client, self.context).await?;
        let Some((note, before, run)) = read_checkpoint(&self.client, &spaces).await? else {
            return Ok(None);
        };
        note.check_same_backup(&self.restore_id(), &before).map(|()| Some((before, run)))
    }

    async fn begin(&mut self) -> Result<Comparison, Error> {
        let comparison = self.compare_and_confirm(None).await?;
        let rules = automations::find_rules_to_pause(self.options, &comparison, &self.backup).await?;
        let before = PreRestoreState {
            paused: rules.names(),
            at: self.options.at.clone(),
            command: self.options.resume_command(&self.backup.chain()[0].folder),
            ..PreRestoreState::default()
        };
        if !try_record_restore_start(self.context, &self.restore_id(), &self.client, &before).await? {
            return Err(Error::Failed("another restore has just begun here".to_owned()));
        }
        self.context.observer.note(&rules.describe(true));
        Ok(comparison)
    }

    async fn compare_and_confirm(
        &mut self,
        resumed: Option<&RestoreOwnershipClaim>,
    ) -> Result<Comparison, Error> {
        let (comparison, observer) = (self.compare_and_check(resumed).await?, &*self.context.observer);
        let totals = comparison.totals();
        let origin = find_foreign_origin(&self.backup.chain()[0], &self.client, self.context).await?;
        let loses_data = totals.changed.items + totals.deleted.items > 0;
        if loses_data {
            let hint = describe_undo(self.context, self.backup.manifest().taken_ms).await?;
            observer.note(hint.as_deref().unwrap_or(undo_hint::NO_POINT_NOTE));
        }
        let origin = origin.filter(|_| loses_data);
        if let Some(origin) = &origin {
            observer.warn(&format!(
                "this is a backup of another cluster, {origin}: its data replaces this cluster's"
            ));
        }
        let asked_at = Instant::now();
        if self.options.replaces {
            let preview =
                format!("{totals}, as of {}\n{}", self.backup.manifest().taken, comparison.describe_counts());
            observer.confirm(Question::ReplaceData { preview: &preview }).await?;
        } else if origin.is_some() {
            observer.confirm(Question::ReplaceKeys).await?;
        }
        if asked_at.elapsed() <= ANSWER_DELAY_MAX {
            return Ok(comparison);
        }
        self.cluster = open_cluster(&self.client, self.context).await?;
        self.compare_and_check(resumed).await
    }

    async fn compare_and_check(&self, resumed: Option<&RestoreOwnershipClaim>) -> Result<Comparison, Error> {
        let shift_ms = match resumed {
            Some(run) => run.read_count(RestoreCounter::ExpiryShiftMs).await?.unwrap_or(0).cast_signed(),
            None => 0,
        };
        let comparison = self.compare_pairs(self.expand().await?, self.compare_options(shift_ms)).await?;
        let observer = &*self.context.observer;
        if resumed.is_none() && !self.options.into_existing && !self.options.replaces {
            checks::require_empty_destinations(&comparison)?;
        }
        if resumed.is_none() && self.options.into_existing && !self.options.paused {
            automations::refuse_other_deleting_rules(&comparison, &self.backup, &self.cluster).await?;
        }
        for changes in &comparison.datasets {
            let restore = self.dataset_restore(changes);
            let warnings = changes.pair.kind.check_restore(&restore).await?;
            warnings.iter().chain(&changes.warning).for_each(|warning| observer.warn(warning));
        }
        checks::verify_chunks(&comparison, &self.backup, observer).await?;
        Ok(comparison)
    }

    fn dataset_restore<'b>(&'b self, changes: &'b DatasetChanges) -> DatasetRestore<'b> {
        DatasetRestore {
            backup: &self.backup,
            cluster: &self.cluster,
            client: &self.client,
            level: self.cluster.level,
            source: &changes.pair.source,
            destination: &changes.pair.destination,
            replaces: self.options.replaces,
            changes,
        }
    }

    async fn apply(
        &self,
        comparison: &Comparison,
        before: &PreRestoreState,
        lifter: &mut SpaceRuleLifter,
        run: &RestoreOwnershipClaim,
    ) -> Result<(), Error> {
        let (context, client, chain) = (self.context, &self.client, self.backup.chain());
        let fenced = fence_admin_calls(context, run);
        let pauses = PauseClient::connect(&fenced, PauseReason::Restore, self.options.paused).await?;
        let spaces =
            PlainSpaceChanges::new(comparison, self.backup.manifest(), &self.cluster, self.options.replaces);
        pauses.pause(&before.paused, &before.review).await?;
        lifter.create_spaces(&spaces.destinations()).await?;
        retry_while_full(self.options.timeout, || spaces.raise_sequences(chain, client)).await?;
        self.apply_changes(comparison, run).await?;
        spaces.delete_later_spaces(client, &fenced).await?;
        lifter.apply_backup_rules(&spaces.whole_destinations()).await?;
        restore_rate_limits(&fenced, &chain[0], &spaces.whole_destinations(), false).await?;
        pauses.report_held().await?;
        pauses.resume(&before.paused).await
    }

    async fn apply_changes(&self, comparison: &Comparison, run: &RestoreOwnershipClaim) -> Result<(), Error> {
        let (taken, now) = (self.backup.time(), self.client.fetch_uncached_time().await?);
        let gap = RestoreGap::new(taken.cluster_ms..now.latest_ms(), taken.unix_ms..now.agreed_unix_ms());
        let (shift_ms, timeout) = (gap.unix_ms.end.wrapping_sub(gap.unix_ms.start), self.options.timeout);
        retry_while_full(timeout, || run.save_count(RestoreCounter::ExpiryShiftMs, shift_ms)).await?;
        let progress = self.context.observer.begin_stage(Stage::ApplyChanges(comparison.totals().changes()));
        let writer =
            PartWriter::new(self.context, &self.backup, run, run.target(&self.client, gap), progress).await?;
        for changes in &comparison.datasets {
            let is_outdated = Cell::new(automations::has_automation(&changes.pair, &self.cluster).await?);
            retry_while_full(timeout, || {
                self.apply_dataset(changes, is_outdated.replace(true), &writer, shift_ms.cast_signed())
            })
            .await?;
        }
        Ok(())
    }

    /// The changes are outdated once an attempt has applied some, or if an automation has run since the comparison.
    async fn apply_dataset(
        &self,
        changes: &DatasetChanges,
        is_outdated: bool,
        writer: &PartWriter<'_>,
        shift_ms: i64,
    ) -> Result<(), Error> {
        let mut fresh = None;
        if is_outdated {
            // The writer's bar is showing already.
            let (pairs, options) = (vec![changes.pair.clone()], self.compare_options(shift_ms));
            fresh =
                compare_datasets(pairs, &self.backup, &self.cluster, options, &|| ()).await?.datasets.pop();
        }
        let restore = self.dataset_restore(fresh.as_ref().unwrap_or(changes));
        Ok(changes.pair.kind.restore(&restore, writer).await?)
    }
}

async fn open_cluster(client: &Client, context: &Context) -> Result<ClusterView, Error> {
    ClusterView::open(client, context, SpaceRoles::new(dataset_kinds())).await
}
