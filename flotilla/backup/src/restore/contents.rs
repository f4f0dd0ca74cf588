//! What one load takes from a backup, and the services' plans for it.

use super::checkpoint::PutGuard;
use super::clock::gap_until_now;
use super::selection::LoadSelection;
use crate::automation::rules::RestoredRules;
use crate::automation::tokens::BackupTokens;
use crate::error::{Error, Result};
use crate::format::excerpt::ChainExcerpt;
use crate::format::inventory::{BackupInventory, incomplete_tree_name};
use crate::format::manifest::StoredBackup;
use crate::format::merge::{EntryMerger, InspectedEntries};
use crate::format::parts::BackupPartReader;
use crate::format::stored_files::StoredFiles;
use crate::kinds::{blob_owners, is_bulk_space, is_merged_space, names_blobs, new_restore_plans};
use crate::node_keys::NodeKeyFilter;
use crate::observer::{Observer, Stage};
use client::Client;
use common::btree::CollectBTree;
use key_files::backup_entry::{BackupEntryOrTombstone, KeyOrSequenceValue};
use kvserver::service::SpaceJson;
use service_host::dataset::ViewTime;
use service_host::{RestoreGap, RestorePlan, RestoreStage, RestoreTarget, SETTINGS_RETENTION, chunks};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use trees::layout::TreeRoot;

/// How the keys of a space are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpaceHandling {
    /// Not one by one: they are the blobs' records, or a plan merges them.
    Separate,
    Staged,
    Trees,
    Ordinary,
}

/// A space that the restore writes.
pub(super) struct RestoredSpace {
    /// Its name in the cluster.
    pub(super) name: String,
    pub(super) handling: SpaceHandling,
    /// The indexes of the plans that cover it.
    plans: Vec<usize>,
}

/// The entries of the restored spaces that have steps of their own.
#[derive(Default)]
pub(super) struct RestoreExcerpts {
    pub(super) sequences: ChainExcerpt,
    pub(super) staged: ChainExcerpt,
    pub(super) trees: ChainExcerpt,
}

impl RestoreExcerpts {
    fn collect(
        &mut self,
        spaces: &BTreeMap<u32, RestoredSpace>,
        entry: &BackupEntryOrTombstone<KeyOrSequenceValue>,
    ) {
        let (Some(space), Some(held)) = (spaces.get(&entry.place.space), &entry.held) else { return };
        match (held, space.handling) {
            (KeyOrSequenceValue::Sequence(_), _) => self.sequences.add_entry(entry),
            (_, SpaceHandling::Staged) => self.staged.add_entry(entry),
            (_, SpaceHandling::Trees) => self.trees.add_entry(entry),
            (_, SpaceHandling::Separate | SpaceHandling::Ordinary) => {}
        }
    }
}

/// See the module.
pub(super) struct RestoreContents {
    /// By their ids in the backup.
    pub(super) spaces: BTreeMap<u32, RestoredSpace>,
    pub(super) excerpts: RestoreExcerpts,
    /// The stages that have keys.
    pub(super) stages: BTreeSet<RestoreStage>,
    /// `None` unless a space that names blobs has keys.
    pub(super) files: Option<StoredFiles>,
    /// `None` if the backup's cluster had no clock, and so stored no time by it.
    pub(super) moment: Option<ViewTime>,
    pub(super) sealed_signing_key: Option<String>,
    pub(super) node_keys: NodeKeyFilter,
    pub(super) rules: RestoredRules,
    pub(super) tokens: BackupTokens,
    /// The backup's trees, apart from those that were being imported or deleted.
    pub(super) complete_trees: BTreeSet<String>,
    pub(super) observer: Arc<dyn Observer>,
    plans: Vec<Box<dyn RestorePlan>>,
}

impl RestoreContents {
    /// The id of the trees' space in the backup, if it is restored.
    pub(super) fn tree_space(&self) -> Option<u32> {
        self.spaces.iter().find(|(_, space)| space.handling == SpaceHandling::Trees).map(|(id, _)| *id)
    }

    /// The key that S3 keys derive from, if the backup has it.
    pub(super) async fn read_sealed_signing_key(
        chain: &[StoredBackup],
        observer: &dyn Observer,
    ) -> Result<Option<String>> {
        let entries = merge_with_read_ahead(chain)?;
        let inventory =
            BackupInventory::read(&chain[0].manifest.spaces, entries, observer, |_, _, _| ()).await?;
        Ok(inventory.sealed_signing_key)
    }

    /// Reads the backup's keys once, and warns of what the restore will lack.
    pub(super) async fn read(
        chain: &[StoredBackup],
        selection: &LoadSelection,
        observer: Arc<dyn Observer>,
    ) -> Result<Self> {
        let manifest = &chain[0].manifest;
        let (mut plans, node_keys) = (new_restore_plans(), NodeKeyFilter::new());
        let spaces = selection
            .spaces
            .iter()
            .map(|it| (it.id, RestoredSpace::new(&it.name, &manifest.spaces, &plans)))
            .collect_map();
        let mut stages = BTreeSet::new();
        let mut has_files = false;
        let mut rules = RestoredRules::new();
        let mut tokens = BackupTokens::default();
        let mut complete_trees = BTreeSet::new();
        let mut selected_blobs = BTreeSet::new();
        let progress = observer.begin_stage(Stage::ReadKeys(manifest.keys));
        let visit = |space: &SpaceJson, key: &[u8], value: &[u8]| {
            progress.advance(1);
            let restored = spaces.get(&space.id);
            let name = restored.map_or(&space.name, |it| &it.name);
            plans.iter_mut().for_each(|plan| plan.collect(name, restored.is_some(), key, value));
            if space.name == trees::SPACE && incomplete_tree_name(key, value).is_none() {
                complete_trees.extend(TreeRoot::parse(key).map(|root| root.name().to_owned()));
            }
            let Some(space) = restored.filter(|it| !node_keys.is_node_key(&it.name, key)) else { return };
            stages.extend((space.handling == SpaceHandling::Staged).then(|| space.stage(&plans, key)));
            has_files |= names_blobs(&space.name);
            rules.collect(name, key, value);
            tokens.collect(name, key, value);
            for kind in blob_owners(name) {
                if kind.expires_by_settings(name, key) {
                    rules.add(&SETTINGS_RETENTION, kind.name());
                }
                if !selection.is_whole {
                    // The inventory warns of an unreadable key.
                    selected_blobs.extend(kind.blobs_of(key, value).iter().flatten().map(|blob| blob.id));
                }
            }
        };
        let mut excerpts = RestoreExcerpts::default();
        let mut inspect =
            |entry: &BackupEntryOrTombstone<KeyOrSequenceValue>| excerpts.collect(&spaces, entry);
        let entries = InspectedEntries { entries: merge_with_read_ahead(chain)?, inspect: &mut inspect };
        let mut inventory = BackupInventory::read(&manifest.spaces, entries, &*observer, visit).await?;
        drop(progress);
        let moment = inventory.clock.as_deref().map(|clock| manifest.time_by(Some(clock)));
        let (sealed_signing_key, mut files) = (inventory.sealed_signing_key.take(), None);
        if has_files {
            inventory.blobs.retain(|blob, _| selection.is_whole || selected_blobs.contains(blob));
            let (stored, damage) = StoredFiles::from_chain(chain, inventory).await?;
            if let Some(damage) = damage {
                damage.to_string().lines().for_each(|line| observer.warn(line));
                observer
                    .warn("`flotilla damage list` shows these items once the cluster has counted its chunks");
            }
            files = Some(stored);
        }
        Ok(Self {
            spaces,
            excerpts,
            stages,
            files,
            moment,
            sealed_signing_key,
            node_keys,
            rules,
            tokens,
            complete_trees,
            observer,
            plans,
        })
    }

    /// Leaves out what would repeat data of the cluster. It writes nothing.
    pub(super) async fn compare_with_cluster(&mut self, client: &Client) -> Result<()> {
        for plan in &mut self.plans {
            let preview = plan.prepare(client).await.map_err(Error::from_error)?;
            preview.warnings.iter().for_each(|warning| self.observer.warn(warning));
            self.files.iter_mut().for_each(|files| files.omit_blobs(&preview.omitted_blobs));
        }
        Ok(())
    }

    /// The spaces that the restore writes to even if the backup lacks them, as that of the blobs' records after its removal.
    pub(super) fn implied_spaces(&self) -> impl Iterator<Item = &'static str> {
        let merged = self.plans.iter().filter_map(|plan| plan.merged_space());
        merged.chain(self.files.is_some().then_some(chunks::SPACE))
    }

    /// The time since the backup; none if no plan covers a restored space, since reading the cluster's clock starts it.
    pub(super) async fn gap_until_now(&self, client: &Client) -> Result<RestoreGap> {
        match self.moment.filter(|_| self.spaces.values().any(|space| !space.plans.is_empty())) {
            Some(moment) => gap_until_now(moment, client).await,
            None => Ok(RestoreGap::default()),
        }
    }

    pub(super) async fn merge(&self, target: &RestoreTarget) -> Result<()> {
        for plan in &self.plans {
            plan.merge(target).await?;
        }
        Ok(())
    }

    pub(super) fn stage(&self, space: &RestoredSpace, key: &[u8]) -> RestoreStage {
        space.stage(&self.plans, key)
    }

    pub(super) fn guard(&self, space: &RestoredSpace, key: &[u8], value: &[u8]) -> Option<PutGuard<'_>> {
        let mut plans = space.plans.iter().map(|index| &*self.plans[*index]);
        plans.find_map(|plan| Some(PutGuard { key: plan.guard_key(&space.name, key, value)?, plan }))
    }

    /// The value to write for a key.
    pub(super) fn shifted(
        &self,
        space: &RestoredSpace,
        key: &[u8],
        mut value: Vec<u8>,
        gap: &RestoreGap,
    ) -> Vec<u8> {
        for plan in space.plans.iter().filter(|_| self.moment.is_some()) {
            if let Err(error) = self.plans[*plan].shift_times(&space.name, key, &mut value, gap) {
                let (space, key) = (&space.name, key.escape_ascii());
                self.observer.warn(&format!(
                    "an unreadable key is restored as it is space={space:?} key={key} error={error}"
                ));
            }
        }
        value
    }
}

impl RestoredSpace {
    fn new(name: &str, all: &[SpaceJson], plans: &[Box<dyn RestorePlan>]) -> Self {
        let handling = match is_bulk_space(all, name) {
            _ if is_merged_space(name) => SpaceHandling::Separate,
            _ if name == trees::SPACE => SpaceHandling::Trees,
            true => SpaceHandling::Staged,
            false => SpaceHandling::Ordinary,
        };
        let plans = (0..plans.len()).filter(|index| plans[*index].covers(name)).collect();
        Self { name: name.to_owned(), handling, plans }
    }

    fn stage(&self, plans: &[Box<dyn RestorePlan>], key: &[u8]) -> RestoreStage {
        self.plans.first().map_or(RestoreStage::Contents, |plan| plans[*plan].stage(&self.name, key))
    }
}

/// This pass mostly decompresses. Only the largest backup reads ahead, so that the buffers do not grow with the chain.
fn merge_with_read_ahead(chain: &[StoredBackup]) -> Result<EntryMerger<BackupPartReader>> {
    let mut readers = Vec::from_iter(chain.iter().map(StoredBackup::read_entries));
    if let Some((reader, _)) = readers.iter_mut().zip(chain).max_by_key(|(_, it)| it.manifest.parts.len()) {
        reader.enable_read_ahead();
    }
    EntryMerger::new(readers)
}
