//! Restores a backup into a cluster of any layout: by a bulk load, or by the comparison in `parts`. `options` has the rule.
//!
//! A resumed load may repeat some puts; a checkpoint in its own space records the progress and which command may
//! continue. It must write nothing before all files are verified, and must not leave a restricted space unrestricted. The automations
//! whose rules it brings are paused from before its first key until after its last.

mod admin_fence;
mod automations;
mod blob_copy;
mod checkpoint;
mod clock;
mod contents;
mod files;
mod options;
mod origin;
mod parts;
mod point;
mod preflight;
mod puts;
mod rate_limits;
mod revisions;
mod selection;
mod sequences;
mod shortage;
mod signing_key;
mod spaces;
mod stages;
mod tree_loads;
mod tree_plan;

pub use options::{RestoreOptions, RestorePreviewReport, RestoreReport, RestoredData};
pub use point::fetch_scheduled_destination;
pub use revisions::REVISIONS_ABOVE_MAX;

use crate::automation::tokens::{BackupTokens, TOKENS, replace_retired_tokens};
use crate::check::verify_backups;
use crate::cluster::admin::fetch_cluster_id;
use crate::cluster::connector::Context;
use crate::cluster::space_list::fetch_latest_spaces;
use crate::error::Error;
use crate::format::manifest::{StoredBackup, merge_chain};
use crate::format::merge::SortedEntrySource;
use crate::kinds::find_space_id;
use crate::lost_shards::repair_lost_shards;
use crate::observer::{Question, Stage};
use checkpoint::{PreRestoreState, RestoreCheckpoint, RestoreOwnershipClaim};
use client::{Client, WritePrecondition};
use common::btree::CollectBTree;
use contents::{RestoreContents, SpaceHandling};
use futures_util::TryFutureExt;
use futures_util::future::LocalBoxFuture;
use key_files::backup_entry::{BackupEntryOrTombstone, BackupKeyExpiry, KeyOrSequenceValue};
use kvserver::RecoveryKey;
use kvserver::service::SpaceJson;
use origin::find_foreign_origin;
use parts::PartRestore;
use preflight::{BulkLoad, check_destination, require_empty};
use puts::{RestoreWriter, RestoredKey};
use service_host::RestoreGap;
use shortage::{add_shortage_advice, retry_while_full};
use spaces::{SpaceRuleLifter, try_record_restore_start};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::coop::consume_budget;

const BULK_PREVIEW_NOTE: &str = "This is a bulk load: it also rewrites unchanged keys. Tokens, registrations, logs and metrics that come with it \
                                 are not listed.\n";

/// One run of a restore. Its steps are separate because an interruption means something else in each.
///
/// ```text
///   write_data ─▶ finish ─▶ replace_retired_tokens
///       └─ failed or dropped ─▶ reinstate_space_rules
/// ```
#[derive(Default)]
pub struct Restore {
    /// Set once the cluster has a checkpoint. It outlives the future of `write_data`, which may be dropped while rules are lifted.
    spaces: Option<SpaceRuleLifter>,
    /// Set once the backup's tokens have become valid.
    token_client: Option<Client>,
}

impl Restore {
    /// Verifies the backup and writes it. The future may be dropped at any time: the next run resumes from the checkpoint.
    ///
    /// `load_key` yields the key that opens the backup's signing key, if any. It runs once the backup and the spaces are found.
    pub fn write_data<'a>(
        &'a mut self,
        context: &'a Context,
        options: &'a RestoreOptions,
        load_key: &'a dyn Fn() -> Result<Option<RecoveryKey>, Error>,
    ) -> LocalBoxFuture<'a, Result<RestoreReport, Error>> {
        let writing = Box::pin(restore_until_last_step(context, options, load_key, self));
        Box::pin(writing.map_err(add_shortage_advice))
    }

    /// Removes the checkpoint, after `write_data` has succeeded. From then on another run is refused, because the cluster holds keys.
    pub async fn finish(&self) -> Result<(), Error> {
        let Some(spaces) = &self.spaces else { return Ok(()) };
        spaces.remove_restore_space().await
    }

    /// Replaces the tokens that the backup's cluster had rotated or revoked. It comes last, because the run probably uses one.
    pub async fn replace_retired_tokens(&self) -> Result<(), Error> {
        let Some(client) = &self.token_client else { return Ok(()) };
        let state = "the data is restored, but `flotilla automation resume tokens` must follow: ";
        replace_retired_tokens(client).await.map_err(|error| error.into_unfinished(state, ""))
    }

    /// After a failure, says what waits for the restore and how to abandon it, if it has begun.
    pub fn warn_if_begun(&self, context: &Context) {
        if self.spaces.is_some() {
            spaces::warn_of_unfinished_restore(context);
        }
    }

    /// Gives spaces back the rules that were lifted for the restore, as far as the cluster allows.
    pub async fn reinstate_space_rules(&mut self) {
        if let Some(spaces) = self.spaces.as_mut().filter(|spaces| spaces.has_pending_spaces()) {
            spaces.reinstate_previous_rules().await;
        }
    }

    /// The spaces that may still lack their rules, each with those rules.
    pub fn spaces_with_lifted_rules(&self) -> &[SpaceJson] {
        self.spaces.as_ref().map(SpaceRuleLifter::spaces_with_lifted_rules).unwrap_or_default()
    }
}

/// Refuses what a restore would refuse, and returns what it would change. It writes nothing to the cluster.
pub fn preview_restore<'a>(
    context: &'a Context,
    options: &'a RestoreOptions,
) -> LocalBoxFuture<'a, Result<RestorePreviewReport, Error>> {
    Box::pin(async move {
        let folder = point::find_source(context, options).await?;
        if options.is_bulk_load() {
            BulkLoad::prepare(context, options, &folder, &|| Ok(None)).await?.check(context, options).await?;
            context.observer.note(BULK_PREVIEW_NOTE);
        }
        let parts = PartRestore::open(context, options, &folder).await?;
        let comparison =
            if options.is_bulk_load() { parts.preview_bulk_load().await? } else { parts.preview().await? };
        Ok(RestorePreviewReport {
            folder: folder.address,
            manifest: parts.backup.manifest().clone(),
            comparison,
            expiry_shift_ms: parts.backup_age_ms(),
        })
    })
}

/// Restores nothing but the key that S3 keys derive from. It can be repeated. A dry run only looks for the key in the backup.
pub async fn restore_only_signing_key(
    context: &Context,
    options: &RestoreOptions,
    recovery: &RecoveryKey,
    is_dry_run: bool,
) -> Result<(), Error> {
    let folder = &point::find_source(context, options).await?;
    let chain = StoredBackup::open_backup(folder)?.lock_with_ancestors()?;
    verify_backups(&chain, false, &*context.observer).await?;
    let sealed = RestoreContents::read(&chain, &[], context.observer.clone()).await?.sealed_signing_key;
    if is_dry_run {
        return sealed.map(drop).ok_or_else(|| Error::Failed("the backup has no signing key".to_owned()));
    }
    signing_key::restore_signing_key(context, sealed.as_deref(), recovery).await
}

/// Runs the restore except for its last step.
async fn restore_until_last_step(
    context: &Context,
    options: &RestoreOptions,
    load_key: &dyn Fn() -> Result<Option<RecoveryKey>, Error>,
    restore: &mut Restore,
) -> Result<RestoreReport, Error> {
    let folder = point::find_source(context, options).await?;
    if options.is_bulk_load() {
        let load = BulkLoad::prepare(context, options, &folder, load_key).await?;
        return Box::pin(load_in_bulk(context, options, load, restore)).await;
    }
    let mut parts = PartRestore::open(context, options, &folder).await?;
    let data = RestoredData::Compared(Box::pin(parts.write(&mut restore.spaces)).await?);
    Ok(RestoreReport { folder: folder.address, manifest: parts.backup.manifest().clone(), data })
}

async fn load_in_bulk(
    context: &Context,
    options: &RestoreOptions,
    load: BulkLoad,
    restore: &mut Restore,
) -> Result<RestoreReport, Error> {
    let BulkLoad { chain, selection, id, recovery, wants_files, wanted, mut contents, client, pauses } = load;
    let (manifest, selection, mut wanted) = (&chain[0].manifest, selection.as_ref(), Vec::from_iter(&wanted));
    let sealed = contents.sealed_signing_key.take();
    let restore_signing_key = async || match &recovery {
        Some(recovery) => signing_key::restore_signing_key(context, sealed.as_deref(), recovery).await,
        None => Ok(()),
    };
    let mut there = fetch_latest_spaces(&client, context).await?;
    let mut noted = checkpoint::read_checkpoint(&client, &there).await?;
    let mut full = None;
    if let Some((note, before, _)) = &noted {
        if note.check_same_backup(&id, before).is_ok() {
            restore_signing_key().await?;
        }
    } else {
        check_destination(options, &mut contents, selection, (&client, context), &there).await?;
        if options.into_existing
            && let Some(hint) = parts::describe_undo(context, manifest.taken_ms).await?
        {
            context.observer.note(&hint);
        }
        if options.into_existing
            && let Some(origin) = find_foreign_origin(&chain[0], &client, context).await?
            && require_empty(&client, &contents, &there, selection).await.is_err()
        {
            context.observer.warn(&format!(
                "this is a backup of another cluster, {origin}: its keys replace this cluster's of the same name"
            ));
            context.observer.confirm(Question::ReplaceKeys).await?;
        }
        raise_audit_sequence(options, (&chain, &contents), &client, &there).await?;
        restore_signing_key().await?;
        let review = automations::find_automations_to_review(&contents, &client, &there).await?;
        let before = PreRestoreState {
            is_new: !options.into_existing,
            review,
            at: options.at.clone(),
            command: options.resume_command(&chain[0].folder),
            ..PreRestoreState::default()
        };
        let has_begun = try_record_restore_start(context, &id, &client, &before).await?;
        there = fetch_latest_spaces(&client, context).await?;
        noted = checkpoint::read_checkpoint(&client, &there).await?;
        if has_begun && !options.into_existing {
            // Another restore may have finished since the first check. None can from here on.
            full = require_empty(&client, &contents, &there, selection).await.err();
        }
    }
    let Some((mut note, before, run)) = noted else {
        return Err(Error::Failed("another restore has just come to its end here".to_owned()));
    };
    let (is_new, review) = (before.is_new && !options.into_existing, before.review.clone());
    if !is_new {
        // An existing cluster keeps its own tokens: the backup may hold revoked ones.
        wanted.retain(|space| space.name != access::SPACE);
        contents.spaces.retain(|_, space| space.name != access::SPACE);
        contents.rules.remove(&TOKENS);
    }
    let missing = contents.implied_spaces().filter(|name| wanted.iter().all(|space| space.name != *name));
    let missing = Vec::from_iter(missing.map(|name| SpaceJson {
        name: name.to_owned(),
        id: u32::MAX,
        ..SpaceJson::default()
    }));
    wanted.extend(&missing);
    let same_backup = note.check_same_backup(&id, &before);
    let spaces = restore.spaces.insert(SpaceRuleLifter::new(context, client.clone(), there, before, run));
    same_backup?;
    let run = spaces.take_over_restore().await?;
    if let Some(full) = full {
        spaces.remove_restore_space().await?;
        restore.spaces = None;
        return Err(full);
    }
    let fenced = admin_fence::fence_admin_calls(context, &run);
    let pauses = pauses.with_context(&fenced);
    pauses.pause(&contents.rules.names(), &review).await?;
    context.observer.note(&contents.rules.describe(pauses.is_supported));
    raise_floors(options, &chain[0], &mut contents, (&client, context)).await?;
    // The level that has pauses also exempts a restore from the rules of spaces.
    match pauses.is_supported {
        true => spaces.create_spaces(&wanted).await?,
        false => spaces.create_spaces_without_rules(&wanted).await?,
    }
    retry_while_full(options.timeout, || sequences::raise_sequences((&chain, &contents), &client, &wanted))
        .await?;
    let selected_keys =
        write_contents(context, options, (&chain, &contents), (&client, is_new), (&mut note, &run)).await?;
    if manifest.is_partial() && wants_files && is_new && selection.is_none() {
        let lost = service_host::LostShards::new(manifest.missing_shard_set(), manifest.shards);
        repair_lost_shards(&client, &lost, &*context.observer).await?;
    } else {
        automations::lower_offsets(&contents, &client).await?;
    }
    let has_s3_keys = find_space_id(&manifest.spaces, access::SIGNING_SPACE).is_some();
    if has_s3_keys && is_new && selection.is_none() && recovery.is_none() {
        signing_key::warn_of_invalid_s3_keys(sealed.is_some(), &*context.observer);
    }
    // All trees share the limits of their space.
    if options.trees().is_empty() {
        rate_limits::restore_rate_limits(&fenced, &chain[0], &wanted, selection.is_none()).await?;
        spaces.apply_backup_rules(&wanted).await?;
    }
    let has_tokens = retry_while_full(options.timeout, || {
        automations::resume_automations(&contents, (&client, &pauses), &run)
    })
    .await?;
    let keys = if selection.is_some() || options.without_files || manifest.has_estimated_totals {
        selected_keys
    } else {
        manifest.keys
    };
    restore.token_client = has_tokens.then_some(client);
    let data = RestoredData::Loaded { keys, has_files: wants_files };
    Ok(RestoreReport { folder: chain[0].folder.address.clone(), manifest: manifest.clone(), data })
}

/// The backup's own cluster has never stopped counting, and single trees have their own floors. In both cases the shards keep
/// their watches, unless the operator names a revision.
async fn raise_floors(
    options: &RestoreOptions,
    backup: &StoredBackup,
    contents: &mut RestoreContents,
    (client, context): (&Client, &Context),
) -> Result<(), Error> {
    let (origin, plan) = (&backup.manifest.cluster_id, &mut contents.tree_plan);
    plan.is_own_backup = origin.is_some() && *origin == fetch_cluster_id(context).await?;
    let keeps_shards = plan.is_own_backup || plan.is_selective();
    if options.revisions_above.is_some() || !keeps_shards {
        revisions::raise_revisions(backup, context, options.revisions_above).await?;
    }
    if !plan.is_own_backup && options.tree_revisions_above.is_none() {
        tree_plan::warn_of_trees_ahead(&backup.manifest, &*context.observer);
    }
    match options.tree_revisions_above {
        Some(revision) => plan.raise_existing(client, revision).await,
        None => Ok(()),
    }
}

/// Writes everything but sequences, from the checkpoint on. Returns the backup's key count in the restored spaces.
async fn write_contents(
    context: &Context,
    options: &RestoreOptions,
    (chain, contents): (&[StoredBackup], &RestoreContents),
    (client, is_new): (&Client, bool),
    (note, run): (&mut RestoreCheckpoint, &RestoreOwnershipClaim),
) -> Result<u64, Error> {
    if let Some(files) = &contents.files {
        retry_while_full(options.timeout, || files::pin_chunk_order(chain, run)).await?;
        retry_while_full(options.timeout, || files::restore_blobs(files, (client, context), run)).await?;
    }
    // After the chunks, which may take hours, and before any key that holds a time.
    if let Some(moment) = contents.moment.filter(|_| options.is_whole()) {
        moment.restore_cluster_time(run.target(client, RestoreGap::default()), is_new).await?;
    }
    let mut target = run.target(client, contents.gap_until_now(client).await?);
    target.is_new = is_new && options.is_whole();
    retry_while_full(options.timeout, || contents.merge(&target)).await?;
    // Keep what clients have written to a new cluster meanwhile.
    let expect = if is_new { WritePrecondition::Absent } else { WritePrecondition::Any };
    retry_while_full(options.timeout, || {
        stages::restore_stages((chain, contents), (expect, &target.gap), run)
    })
    .await?;
    let keys =
        put_keys((chain, contents), client, (expect, &target.gap), (note, run), options.timeout).await?;
    // Last, because a loaded tree serves at once, and must have its users by then.
    retry_while_full(options.timeout, || {
        tree_loads::restore_trees((chain, contents), client, options.tree_revisions_above, run)
    })
    .await?;
    Ok(keys)
}

/// Audit records are numbered, and this restore's must follow the backup's.
async fn raise_audit_sequence(
    options: &RestoreOptions,
    (chain, contents): (&[StoredBackup], &RestoreContents),
    client: &Client,
    there: &[SpaceJson],
) -> Result<(), Error> {
    let has_audit =
        !options.into_existing && options.is_whole() && there.iter().any(|space| space.name == access::SPACE);
    let audited = chain[0].manifest.spaces.iter().filter(|space| has_audit && space.name == access::SPACE);
    sequences::raise_sequences((chain, contents), client, &audited.collect::<Vec<_>>()).await
}

/// Writes the ordinary keys from the checkpoint on, subject to `expect`. Updates `note` periodically and at the end.
/// Fails if another run has taken over. Returns the backup's key count in all restored spaces.
async fn put_keys(
    (chain, contents): (&[StoredBackup], &RestoreContents),
    client: &Client,
    (expect, gap): (WritePrecondition, &RestoreGap),
    (note, run): (&mut RestoreCheckpoint, &RestoreOwnershipClaim),
    timeout: Duration,
) -> Result<u64, Error> {
    let manifest = &chain[0].manifest;
    let homes = contents
        .spaces
        .iter()
        .map(|(id, space)| (*id, (space, Arc::<str>::from(space.name.as_str()))))
        .collect_map();
    let (progress, mut puts) = (
        contents.observer.begin_stage(Stage::RestoreKeys(manifest.keys)),
        RestoreWriter::new(client, run, timeout),
    );
    let (after, mut entries) = (note.resume_position().cloned(), merge_chain(chain)?);
    let services = service_catalog::all_services();
    let numbered =
        Vec::from_iter(services.iter().filter_map(|it| Some((it.name(), it.version_numbered_prefix()?))));
    let (mut keys, mut last) = (0, None);
    while let Some(BackupEntryOrTombstone { place, held }) = entries.next()? {
        consume_budget().await;
        let Some(KeyOrSequenceValue::Key { value, stay, version }) = held else { continue };
        progress.advance(1);
        let Some((space, home)) = homes.get(&place.space).filter(|_| contents.tree_plan.includes(&place.key))
        else {
            continue;
        };
        keys += 1;
        if space.handling != SpaceHandling::Ordinary
            || after.as_ref().is_some_and(|after| place <= *after)
            || contents.node_keys.is_node_key(&space.name, &place.key)
            || BackupTokens::covers(&space.name, &place.key)
        {
            continue;
        }
        if let Some(prefix) = contents.replaced_prefix(space, &place.key) {
            run.delete_prefix(&client.space(home), prefix).await?;
        }
        let value = contents.shifted(space, &place.key, value, gap);
        let is_numbered = numbered
            .iter()
            .any(|(name, prefix)| *name == space.name && place.key.starts_with(prefix.as_bytes()));
        let version_min = if is_numbered { version } else { 1 };
        // As with tokens, the backup may hold revoked users. A tree without any takes them, or it would be open to all.
        let is_users = space.name == access::ETCD_USERS_SPACE;
        if is_users && matches!(expect, WritePrecondition::Any) {
            contents.observer.warn(&format!(
                "the cluster keeps its own etcd users: the backup's return only if the space {} lacks the key {}",
                space.name,
                place.key.escape_ascii()
            ));
        }
        let ttl = match stay {
            BackupKeyExpiry::Forever => None,
            BackupKeyExpiry::Until(until_ms) if until_ms <= manifest.taken_ms => continue,
            BackupKeyExpiry::Until(until_ms) => Some(Duration::from_millis(until_ms - manifest.taken_ms)),
            BackupKeyExpiry::Lease(ttl_ms) => Some(Duration::from_millis(ttl_ms)),
        };
        // A leased key stays with its current holder.
        let keeps_existing =
            is_users || expect == WritePrecondition::Absent || matches!(stay, BackupKeyExpiry::Lease(_));
        let (space, key) = (home.clone(), place.key.clone());
        puts.add_key(RestoredKey { space, key, value, ttl, keeps_existing, version_min }).await?;
        last = Some(place);
        if puts.is_checkpoint_due() {
            puts.flush().await?;
            note.save_checkpoint(run, last.take(), timeout).await?;
        }
    }
    puts.flush().await?;
    note.save_checkpoint(run, last, timeout).await?;
    Ok(keys)
}
