//! The bulk load: writes whole spaces and trees into empty destinations, without comparing.
//!
//! It never replaces a key. Each write requires that its key is absent, so a resumed run may repeat some.

use super::active::ActiveRestore;
use super::checkpoint::RestoreProgress;
use super::contents::{RestoreContents, SpaceHandling};
use super::options::{LoadedData, RestoreOptions};
use super::puts::{RestoreWriter, RestoredKey};
use super::revisions::RevisionPlan;
use super::selection::LoadSelection;
use super::shortage::retry_while_full;
use super::{clock, files, rate_limits, sequences, signing_key, spaces, stages, tree_loads};
use crate::automation::schedules::WaitingBackupSchedules;
use crate::automation::tokens::{BackupTokens, TOKENS};
use crate::check::verify_backups;
use crate::cluster::connector::Context;
use crate::cluster::space_list::fetch_latest_spaces;
use crate::error::{Error, Result};
use crate::format::manifest::{StoredBackup, merge_chain};
use crate::format::merge::SortedEntrySource;
use crate::kinds::{check_features, find_space_id, names_blobs};
use crate::lost_shards::repair_lost_shards;
use crate::observer::Stage;
use client::Client;
use common::btree::CollectBTree;
use key_files::backup_entry::{BackupEntryOrTombstone, KeyOrSequenceValue};
use kvserver::service::SpaceJson;
use raftstore::{SystemClock, WallClockSource};
use service_catalog::{all_data_kinds, all_services};
use service_host::{ConsumerOffsets, LostShards, PartitionEndSource, RestoreGap};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::coop::consume_budget;

/// A verified backup, and what a load takes from it.
pub(super) struct BulkLoad<'a> {
    context: &'a Context,
    options: &'a RestoreOptions,
    client: Client,
    chain: Vec<StoredBackup>,
    pub(super) selection: LoadSelection,
    pub(super) contents: RestoreContents,
}

impl<'a> BulkLoad<'a> {
    /// Verifies and reads the backup. It writes nothing.
    pub(super) async fn prepare(
        context: &'a Context,
        options: &'a RestoreOptions,
        client: &Client,
        chain: Vec<StoredBackup>,
        selection: LoadSelection,
    ) -> Result<Self> {
        let manifest = &chain[0].manifest;
        if let Some(missing) = manifest.describe_missing_keys() {
            context.observer.warn(&missing);
        }
        check_features(&selection.spaces)?;
        let has_blobs = selection.spaces.iter().any(|space| names_blobs(&space.name));
        verify_backups(&chain, has_blobs && manifest.needs_packs(), &*context.observer).await?;
        let mut contents = RestoreContents::read(&chain, &selection, context.observer.clone()).await?;
        if let Some(name) = selection.trees.difference(&contents.complete_trees).next() {
            let available = Vec::from_iter(contents.complete_trees.iter().map(String::as_str)).join(", ");
            return Err(Error::Missing(format!(
                "the backup has no complete tree {name}; it has: {available}"
            )));
        }
        contents.compare_with_cluster(client).await?;
        Ok(Self { context, options, client: client.clone(), chain, selection, contents })
    }

    /// What the first run does before it records its checkpoint.
    pub(super) async fn prepare_cluster(&self) -> Result<()> {
        if let Some(files) = &self.contents.files {
            files::wait_for_remains(&self.client, files, &*self.context.observer).await?;
        }
        // Audit records are numbered, and this restore's must follow the backup's.
        let audited = self.selection.spaces.iter().find(|space| space.name == access::SPACE);
        if let Some(audited) = audited
            && find_space_id(&fetch_latest_spaces(&self.client, self.context).await?, access::SPACE).is_some()
        {
            sequences::raise_sequences(
                &self.chain,
                &self.contents,
                &self.client,
                std::slice::from_ref(audited),
            )
            .await?;
        }
        Ok(())
    }

    /// Writes everything, from the checkpoint on.
    pub(super) async fn write(
        &self,
        active: &ActiveRestore,
        progress: &mut RestoreProgress,
        revisions: &RevisionPlan,
    ) -> Result<LoadedData> {
        let ActiveRestore { client, run, .. } = active;
        let timeout = self.options.timeout;
        let manifest = &self.chain[0].manifest;
        let mut wanted = self.selection.spaces.clone();
        for name in self.contents.implied_spaces() {
            if find_space_id(&wanted, name).is_none() {
                wanted.push(SpaceJson { name: name.to_owned(), id: u32::MAX, ..SpaceJson::default() });
            }
        }
        spaces::create_missing_spaces(active, manifest, &wanted).await?;
        retry_while_full(timeout, || {
            sequences::raise_sequences(&self.chain, &self.contents, client, &wanted)
        })
        .await?;

        if let Some(files) = &self.contents.files {
            retry_while_full(timeout, || files::pin_chunk_order(&self.chain, run)).await?;
            retry_while_full(timeout, || files::restore_blobs(files, (client, self.context), run)).await?;
        }
        // After the chunks, which may take hours, and before any key that holds a time.
        if let Some(moment) = self.contents.moment.filter(|_| self.selection.is_whole) {
            clock::restore_cluster_time(
                moment,
                run.target(client, RestoreGap::default()),
                self.is_new_cluster(),
            )
            .await?;
        }
        let mut target = run.target(client, self.contents.gap_until_now(client).await?);
        target.is_new = self.is_new_cluster();
        retry_while_full(timeout, || self.contents.merge(&target)).await?;
        retry_while_full(timeout, || stages::restore_stages(&self.chain, &self.contents, &target.gap, run))
            .await?;
        let selected_keys = self.put_keys(active, &target.gap, progress).await?;
        // Last, because a loaded tree serves at once, and must have its users by then.
        retry_while_full(timeout, || {
            tree_loads::restore_trees(&self.chain, &self.contents, &self.selection, active, revisions)
        })
        .await?;

        let has_all_keys = self.selection.is_whole && !self.options.without_files;
        if manifest.is_partial() && has_all_keys && self.is_new_cluster() {
            let lost = LostShards::new(manifest.missing_shard_set(), manifest.shards);
            repair_lost_shards(client, &lost, &*self.context.observer).await?;
        } else {
            self.lower_offsets().await?;
        }
        if self.is_new_cluster() {
            self.restore_access(active).await?;
        }
        let keys = if has_all_keys && !manifest.has_estimated_totals { manifest.keys } else { selected_keys };
        Ok(LoadedData { keys, has_files: has_all_keys })
    }

    /// Whether the cluster becomes the backup's successor, with its tokens, limits and clock.
    pub(super) fn is_new_cluster(&self) -> bool {
        self.selection.is_whole && !self.options.into_existing
    }

    /// The schedules of backups that the cluster inherits.
    pub(super) fn returning_schedules(&self) -> Option<&WaitingBackupSchedules> {
        self.chain[0].manifest.schedules.as_ref().filter(|_| self.is_new_cluster())
    }

    /// Gives a new cluster the backup's limits and rules, and stores its tokens and schedules for the take-over.
    async fn restore_access(&self, active: &ActiveRestore) -> Result<()> {
        let manifest = &self.chain[0].manifest;
        let observer = &*self.context.observer;
        if find_space_id(&manifest.spaces, access::SIGNING_SPACE).is_some()
            && self.options.recovery_key.is_none()
        {
            signing_key::warn_of_invalid_s3_keys(self.contents.sealed_signing_key.is_some(), observer);
        }
        rate_limits::restore_rate_limits(&active.fenced, manifest, &self.selection.spaces, true).await?;
        spaces::restrict_open_spaces(active, &self.selection.spaces).await?;
        let target = active.run.target(&active.client, RestoreGap::default());
        if let Some(schedules) = self.returning_schedules() {
            let space = SpaceJson { name: access::SPACE.to_owned(), id: u32::MAX, ..SpaceJson::default() };
            spaces::create_missing_spaces(active, manifest, &[space]).await?;
            retry_while_full(self.options.timeout, || schedules.store_waiting(&target)).await?;
        }
        if self.contents.rules.names().contains(TOKENS.name) {
            let store = || self.contents.tokens.store_inactive(&target, SystemClock.now_ms(), observer);
            retry_while_full(self.options.timeout, store).await?;
        }
        Ok(())
    }

    /// The offsets and the partitions of a backup from `flotilla recover` may come from different moments.
    async fn lower_offsets(&self) -> Result<()> {
        let offsets = ConsumerOffsets::new(&all_services(), &all_data_kinds());
        if self.selection.spaces.iter().any(|space| offsets.depend_on(&space.name)) {
            offsets.lower(&self.client, PartitionEndSource::Cluster).await?;
        }
        Ok(())
    }

    /// Writes the ordinary keys from the checkpoint on, and saves `checkpoint` periodically and at the end. Returns the backup's key
    /// count in all loaded spaces.
    async fn put_keys(
        &self,
        ActiveRestore { client, run, .. }: &ActiveRestore,
        gap: &RestoreGap,
        checkpoint: &mut RestoreProgress,
    ) -> Result<u64> {
        let contents = &self.contents;
        let timeout = self.options.timeout;
        let manifest = &self.chain[0].manifest;
        let homes = contents.spaces.iter();
        let homes =
            homes.map(|(id, space)| (*id, (space, Arc::<str>::from(space.name.as_str())))).collect_map();
        let services = all_services();
        let numbered =
            Vec::from_iter(services.iter().filter_map(|it| Some((it.name(), it.version_numbered_prefix()?))));
        let progress = contents.observer.begin_stage(Stage::RestoreKeys(manifest.keys));
        let after = checkpoint.place.clone();
        let mut puts = RestoreWriter::new(client, run, timeout);
        let mut entries = merge_chain(&self.chain)?;
        let mut keys = 0;
        let mut last = None;
        while let Some(BackupEntryOrTombstone { place, held }) = entries.next()? {
            consume_budget().await;
            let Some(KeyOrSequenceValue::Key { value, stay, version }) = held else { continue };
            progress.advance(1);
            let Some((space, home)) = homes.get(&place.space) else { continue };
            if !self.selection.includes_key(&space.name, &place.key) {
                continue;
            }
            keys += 1;
            if space.handling != SpaceHandling::Ordinary
                || after.as_ref().is_some_and(|after| place <= *after)
                || contents.node_keys.is_node_key(&space.name, &place.key)
                || BackupTokens::covers(&space.name, &place.key)
            {
                continue;
            }
            let ttl = stay.ttl_ms(manifest.taken_ms).map(Duration::from_millis);
            if ttl == Some(Duration::ZERO) {
                continue;
            }
            let value = contents.shifted(space, &place.key, value, gap);
            let is_numbered = numbered
                .iter()
                .any(|(name, prefix)| *name == space.name && place.key.starts_with(prefix.as_bytes()));
            let version_min = if is_numbered { version } else { 1 };
            puts.add_key(RestoredKey {
                space: home.clone(),
                key: place.key.clone(),
                value,
                ttl,
                version_min,
            })
            .await?;
            last = Some(place);
            if puts.is_checkpoint_due() {
                puts.flush().await?;
                checkpoint.save_checkpoint(run, last.take(), timeout).await?;
            }
        }
        puts.flush().await?;
        checkpoint.save_checkpoint(run, last, timeout).await?;
        Ok(keys)
    }
}
