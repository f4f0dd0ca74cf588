//! Loads a backup into a cluster of any layout.
//!
//! A resumed restore may repeat some puts; a checkpoint in its own space records the progress and which command may
//! continue. It must write nothing before all files are verified, and must not leave a restricted space unrestricted. The automations
//! whose rules it brings are paused from before its first key until after its last.

mod automations;
mod checkpoint;
mod clock;
mod contents;
mod files;
mod node_keys;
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

pub use revisions::REVISIONS_ABOVE_MAX;

use crate::automation::pauses::PauseClient;
use crate::automation::tokens::{BackupTokens, TOKENS, replace_retired_tokens};
use crate::check::verify_backups;
use crate::cluster::admin::{AdminClient, DEFAULT_TIMEOUT, fetch_cluster_id};
use crate::cluster::connector::Context;
use crate::cluster::space_list::fetch_latest_spaces;
use crate::error::Error;
use crate::format::manifest::{BackupManifest, StoredBackup, merge_chain};
use crate::format::merge::SortedEntrySource;
use crate::kinds::{check_features, find_space_id, is_bulk_space, spaces_naming_blobs};
use crate::lost_shards::repair_lost_shards;
use crate::observer::{Question, Stage};
use crate::store::path::BackupPath;
use checkpoint::{PreRestoreState, RestoreCheckpoint, RestoreOwnershipClaim};
use client::{Client, WritePrecondition};
use common::btree::CollectBTree;
use contents::{RestoreContents, SpaceHandling};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryFutureExt, stream};
use key_files::backup_entry::{BackupEntryOrTombstone, KeyOrSequenceValue};
use kvserver::RecoveryKey;
use kvserver::service::SpaceJson;
use puts::RestoreWriter;
use selection::SpaceSelection;
use service_host::{PauseReason, RestoreGap};
use shortage::{add_shortage_advice, retry_while_full};
use spaces::SpaceRuleLifter;
use std::time::Duration;
use tokio::task::coop::consume_budget;

/// How many spaces are checked for keys at once.
const SCANS_IN_FLIGHT_MAX: usize = 16;

/// What to restore, and how.
#[derive(Debug)]
pub struct RestoreOptions {
    /// The backup.
    pub folder: BackupPath,
    /// The spaces to restore; none means the whole backup.
    pub spaces: Vec<String>,
    /// The trees to restore, if `spaces` has only their space; none means all.
    pub trees: Vec<String>,
    /// The name in the cluster of the only space in `spaces`.
    pub new_name: Option<String>,
    /// Whether the cluster, or the selected spaces, may hold keys.
    pub into_existing: bool,
    /// Whether all of the backup's automations stay paused afterwards.
    pub paused: bool,
    /// Whether to leave out buckets, files, topics, logs and metrics.
    pub without_files: bool,
    /// Revisions continue above this one too; at most [`REVISIONS_ABOVE_MAX`].
    pub revisions_above: Option<u64>,
    /// The same for the revisions of trees.
    pub tree_revisions_above: Option<u64>,
    /// The timeout for connecting and for one read or write of keys, including retries.
    pub timeout: Duration,
}

/// What a restore has written.
#[derive(Debug)]
pub struct RestoreReport {
    /// The backup's manifest.
    pub manifest: BackupManifest,
    /// The backup's key count in the restored spaces.
    pub keys: u64,
    /// Whether those include the spaces of files.
    pub has_files: bool,
}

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

/// Restores nothing but the key that S3 keys derive from. It can be repeated.
pub async fn restore_only_signing_key(
    context: &Context,
    folder: &BackupPath,
    recovery: &RecoveryKey,
) -> Result<(), Error> {
    let chain = StoredBackup::open_backup(folder)?.lock_with_ancestors()?;
    verify_backups(&chain, false, &*context.observer).await?;
    let sealed = RestoreContents::read(&chain, &[], context.observer.clone()).await?.sealed_signing_key;
    signing_key::restore_signing_key(context, sealed.as_deref(), recovery).await
}

/// Runs the restore except for its last step.
async fn restore_until_last_step(
    context: &Context,
    options: &RestoreOptions,
    load_key: &dyn Fn() -> Result<Option<RecoveryKey>, Error>,
    restore: &mut Restore,
) -> Result<RestoreReport, Error> {
    let chain = StoredBackup::open_backup(&options.folder)?.lock_with_ancestors()?;
    let manifest = &chain[0].manifest;
    if let Some(missing) = manifest.describe_missing_keys() {
        context.observer.warn(&missing);
    }
    let mut names = options.spaces.clone();
    if !options.trees.is_empty() && find_space_id(&manifest.spaces, access::ETCD_USERS_SPACE).is_some() {
        names.push(access::ETCD_USERS_SPACE.to_owned());
    }
    let selection =
        SpaceSelection::new(&manifest.spaces, &names, options.new_name.as_deref(), &*context.observer)?;
    let selection = selection.as_ref();
    let mut id = match selection {
        Some(selection) => format!("{} {}", manifest.id, selection.options),
        None if options.without_files => format!("{} --without-files", manifest.id),
        None => manifest.id.clone(),
    };
    let recovery = load_key()?;
    let wants_files = selection.map_or(!options.without_files, |selection| {
        spaces_naming_blobs().any(|name| selection.writes_to(name))
    });
    verify_backups(&chain, wants_files && manifest.needs_packs(), &*context.observer).await?;
    let is_wanted = |space: &&SpaceJson| match space.name.as_str() {
        // A backup has the space of the signing key, but never the key.
        checkpoint::SPACE | access::SIGNING_SPACE => false,
        name => wants_files || !is_bulk_space(&manifest.spaces, name),
    };
    let selected = selection.map_or(&manifest.spaces, |selection| &selection.spaces);
    let mut wanted: Vec<&SpaceJson> = selected.iter().filter(is_wanted).collect();
    check_features(&wanted)?;
    let mut contents = RestoreContents::read(&chain, &wanted, context.observer.clone()).await?;
    let client = rate_limits::connect_unlimited(context, options.timeout).await?;
    let pauses = PauseClient::connect(context, PauseReason::Restore, options.paused).await?;
    // The level that has pauses also has the floors of trees.
    id.push_str(&contents.tree_plan.select(&options.trees, pauses.is_supported)?);
    if options.tree_revisions_above > options.revisions_above && !pauses.is_supported {
        return Err(Error::Failed(
            "--tree-revisions-above needs `flotilla upgrade finish`: pass --revisions-above".to_owned(),
        ));
    }
    contents.compare_with_cluster(&client).await?;
    let sealed = contents.sealed_signing_key.take();
    let restore_signing_key = async || match &recovery {
        Some(recovery) => signing_key::restore_signing_key(context, sealed.as_deref(), recovery).await,
        None => Ok(()),
    };
    let mut there = fetch_latest_spaces(&client, context).await?;
    let mut noted = checkpoint::read_checkpoint(&client, &there).await?;
    let mut full = None;
    if let Some((note, ..)) = &noted {
        if note.check_same_backup(&id).is_ok() {
            restore_signing_key().await?;
        }
    } else {
        if !options.into_existing {
            require_empty(&client, &contents, &there, selection).await?;
        } else if let Some(origin) = find_foreign_origin(&chain[0], &client, context).await?
            && require_empty(&client, &contents, &there, selection).await.is_err()
        {
            context.observer.warn(&format!(
                "this is a backup of another cluster, {origin}: its keys replace this cluster's of the same name"
            ));
            context.observer.confirm(Question::ReplaceKeys).await?;
        }
        if options.into_existing {
            // The backup's tokens will be left out.
            contents.scoped_spaces.remove(access::SPACE);
        }
        files::check_cluster_takes_layouts(&contents, context).await?;
        files::check_cluster_takes_files(&contents, (&client, context), &there).await?;
        raise_audit_sequence(options, &chain, &client, &there).await?;
        restore_signing_key().await?;
        let review = automations::find_automations_to_review(&contents, &client, &there).await?;
        let before = PreRestoreState { is_new: !options.into_existing, review, spaces: Vec::new() };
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
    let spaces = restore.spaces.insert(SpaceRuleLifter::new(context, client.clone(), there, before, run));
    note.check_same_backup(&id)?;
    let run = spaces.take_over_restore().await?;
    if let Some(full) = full {
        spaces.remove_restore_space().await?;
        return Err(full);
    }
    pauses.pause(&contents.rules.names(), &review).await?;
    context.observer.note(&contents.rules.describe(pauses.is_supported));
    raise_floors(options, &chain[0], &mut contents, (&client, context)).await?;
    // The level that has pauses also exempts a restore from the rules of spaces.
    match pauses.is_supported {
        true => spaces.create_spaces(&wanted).await?,
        false => spaces.create_spaces_without_rules(&wanted).await?,
    }
    retry_while_full(options.timeout, || sequences::raise_sequences(&chain, &client, &wanted)).await?;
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
    if options.trees.is_empty() {
        rate_limits::restore_rate_limits(context, &chain[0], &wanted, selection.is_none()).await?;
        spaces.apply_backup_rules(&wanted).await?;
    }
    let has_tokens = retry_while_full(options.timeout, || {
        automations::resume_automations(&contents, (&client, &pauses), &run)
    })
    .await?;
    let keys = if selection.is_some() || options.without_files { selected_keys } else { manifest.keys };
    restore.token_client = has_tokens.then_some(client);
    Ok(RestoreReport { manifest: manifest.clone(), keys, has_files: wants_files })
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

/// The name and id of the backup's cluster, unless it is this one.
async fn find_foreign_origin(
    StoredBackup { manifest, .. }: &StoredBackup,
    client: &Client,
    context: &Context,
) -> Result<Option<String>, Error> {
    Ok(match manifest.cluster_id.as_ref().zip(fetch_cluster_id(context).await?) {
        Some((origin, own)) => (*origin != own).then(|| format!("{} with the id {origin}", manifest.cluster)),
        None => (manifest.cluster != client.cluster().await?.name).then(|| manifest.cluster.clone()),
    })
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
        retry_while_full(options.timeout, || files::restore_blobs(files, (client, context), run)).await?;
    }
    // After the chunks, which may take hours, and before any key that holds a time.
    if let Some(moment) = contents.moment.filter(|_| options.spaces.is_empty()) {
        moment.restore_cluster_time(run.target(client, RestoreGap::default()), is_new).await?;
    }
    let mut target = run.target(client, contents.gap_until_now(client).await?);
    target.is_new = is_new && options.spaces.is_empty();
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
    chain: &[StoredBackup],
    client: &Client,
    there: &[SpaceJson],
) -> Result<(), Error> {
    let has_audit = !options.into_existing
        && options.spaces.is_empty()
        && there.iter().any(|space| space.name == access::SPACE);
    let audited = chain[0].manifest.spaces.iter().filter(|space| has_audit && space.name == access::SPACE);
    sequences::raise_sequences(chain, client, &audited.collect::<Vec<_>>()).await
}

/// Records the start of a restore; returns false if another command did so first.
async fn try_record_restore_start(
    context: &Context,
    id: &str,
    client: &Client,
    before: &PreRestoreState,
) -> Result<bool, Error> {
    spaces::create_unrestricted_space(&AdminClient::new(context, DEFAULT_TIMEOUT), checkpoint::SPACE).await?;
    checkpoint::try_create_checkpoint(client, id, before).await
}

/// Fails if the cluster, or the `selection`, holds keys. Scans each space, because the nodes' key counts omit groups that do
/// not respond.
async fn require_empty(
    client: &Client,
    contents: &RestoreContents,
    spaces: &[SpaceJson],
    selection: Option<&SpaceSelection>,
) -> Result<(), Error> {
    if contents.tree_plan.is_selective() {
        return contents.tree_plan.require_empty(client).await;
    }
    let is_selected = |space: &&SpaceJson| match selection {
        // Every cluster records its own logs and metrics. Files and topics show in the spaces that name their chunks.
        _ if contents.is_merged(&space.name) => false,
        Some(selection) => selection.writes_to(&space.name),
        // A cluster has tokens from the start.
        None => ![access::SPACE, access::SIGNING_SPACE, checkpoint::SPACE].contains(&space.name.as_str()),
    };
    let scans = spaces.iter().filter(is_selected).map(|SpaceJson { name, .. }| async move {
        (name, contents.node_keys.has_only_node_keys(client, name).await)
    });
    let mut scans = stream::iter(scans).buffered(SCANS_IN_FLIGHT_MAX);
    while let Some((name, is_empty)) = scans.next().await {
        if !is_empty? {
            return Err(Error::Failed(match selection {
                Some(_) if name == trees::SPACE => {
                    "the cluster has trees: --into-existing replaces those that the backup has".to_owned()
                }
                Some(_) => format!(
                    "the space {name} holds keys: --into-existing writes the backup's keys among them, --as NAME into another space"
                ),
                None => format!(
                    "the cluster holds keys, as in the space {name}: --into-existing writes the backup's keys among them"
                ),
            }));
        }
    }
    Ok(())
}

/// Writes the ordinary keys from the checkpoint on, subject to `expect`. Updates `note` periodically and at the end, which
/// fails if another run has taken over. Returns the backup's key count in all restored spaces.
async fn put_keys(
    (chain, contents): (&[StoredBackup], &RestoreContents),
    client: &Client,
    (expect, gap): (WritePrecondition, &RestoreGap),
    (note, run): (&mut RestoreCheckpoint, &RestoreOwnershipClaim),
    timeout: Duration,
) -> Result<u64, Error> {
    let manifest = &chain[0].manifest;
    let homes =
        contents.spaces.iter().map(|(id, space)| (*id, (space, client.space(&space.name)))).collect_map();
    let (progress, mut puts) = (
        contents.observer.begin_stage(Stage::RestoreKeys(manifest.keys)),
        RestoreWriter::new(manifest.taken_ms, timeout),
    );
    let (after, mut entries) = (note.resume_position().cloned(), merge_chain(chain)?);
    let services = service_catalog::all_services();
    let numbered =
        Vec::from_iter(services.iter().filter_map(|it| Some((it.name(), it.version_numbered_prefix()?))));
    let mut keys = 0;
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
            run.delete_prefix(home, prefix).await?;
        }
        let value = contents.shifted(space, &place.key, value, gap);
        let is_numbered = numbered
            .iter()
            .any(|(name, prefix)| *name == space.name && place.key.starts_with(prefix.as_bytes()));
        let version = if is_numbered { version } else { 1 };
        // As with tokens, the backup may hold revoked users. A tree without any takes them, or it would be open to all.
        let is_users = space.name == access::ETCD_USERS_SPACE;
        if is_users && matches!(expect, WritePrecondition::Any) {
            contents.observer.warn(&format!(
                "the cluster keeps its own etcd users: the backup's return only if the space {} lacks the key {}",
                space.name,
                place.key.escape_ascii()
            ));
        }
        let expect = if is_users { WritePrecondition::Absent } else { expect };
        puts.start_put(home, place, ((value, stay), version), expect).await?;
        if let Some(place) = puts.flush_if_due().await? {
            note.save_checkpoint(run, Some(place), timeout).await?;
        }
    }
    let last = puts.flush().await?;
    note.save_checkpoint(run, last, timeout).await?;
    Ok(keys)
}
